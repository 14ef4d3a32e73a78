//! Tables as people, spreadsheets, cqlsh and `shoal export` save them.

use super::*;

#[test]
fn a_table_as_people_save_it_gives_the_documents_of_the_clean_one() {
    let expected =
        r#"{"id":"a","n":-1234.5,"ok":true,"say":"x, y"}{"id":"b","n":7,"ok":false,"say":"z"}"#;
    let clean = "id,n,ok,say\na,-1234.5,true,\"x, y\"\nb,7,false,z\n";
    let semicolons = "id;n;ok;say\na;-1234.5;true;x, y\nb;7;false;z\n";
    let above = |lines: &str| format!("{lines}\n{clean}");
    for (text, options) in [
        (clean.replace("true", "TRUE").replace("false", "False"), ""),
        (clean.replace('\n', "\r"), ""),
        (above("\"title").replace('\n', "\r"), "--skip-lines 1"),
        (clean.replacen('\n', "\r", 1).replacen('\n', "\r\n", 1), ""),
        ("id, n, ok, say\na, -1234.5, true, \"x, y\"\nb, 7, false, z\n".into(), ""),
        ("id,n,ok,say\na, -1234.5, true,\"x, y\"\nb, 7, false, z\n".into(), ""),
        (clean.replace(",7", ", 7 "), ""),
        (clean.replace("id,n", "ID,N"), "--type n=number"),
        (above("Orders; 12\" pipes"), ""),
        (above("Orders,,,\n,,,"), ""),
        (above("Who,,What,"), ""),
        (above("# Exported: 2027-01-05\n#TYPE System.Object"), ""),
        (above("sep=,"), ""),
        (above("ID,,,"), ""),
        (above("Bank,Any\nId,12345"), ""),
        (clean.replace("y\"", "y\" "), ""),
        (clean.replace("b,7", " b ,7"), ""),
        (above("Details,,Values,"), ""),
        (format!("\n\n{}", clean.replace('\n', ",\n,,,,\n")), ""),
        (format!("sep=;\r\nOrders, 2027\r\n{semicolons}"), ""),
        (format!("sep=:\n{}", semicolons.replace(';', ":")), ""),
        (clean.replace("b,7", "\u{feff}\"id\",n,ok,say\nb,7"), ""),
        (clean.replace('-', "\u{2212}"), ""),
        (semicolons.replace("1234", "1,234"), ""),
        (semicolons.replace("1234", "1'234"), ""),
        (semicolons.replace("1234.5", "1234,5"), "--decimal comma"),
        (semicolons.replace("1234.5", "1.234,5"), "--decimal comma --type n=number"),
        (semicolons.replace("1234.5", "1\u{a0}234,5"), "--decimal comma"),
    ] {
        assert_eq!(values(&text, options), expected, "{text}");
    }
}

#[test]
fn a_cell_is_a_number_a_boolean_or_null_only_if_it_can_be_little_else() {
    for (cell, options, json) in [
        ("1.500", "", "1.500"),
        ("1.500", "--decimal comma", "1500"),
        ("1.500", "--decimal comma --type a=text", r#""1.500""#),
        ("1,500", "--decimal point", "1500"),
        ("1,500", "--decimal comma", "1.500"),
        ("12,50", "--decimal point --type a=text", r#""12,50""#),
        ("12,50 €", "", r#""12,50 €""#),
        ("12,50", "--type a=text", r#""12,50""#),
        ("31.01.2024", "--decimal comma", r#""31.01.2024""#),
        ("$1,500", "", r#""$1,500""#),
        ("12,50 €", "--decimal comma", r#""12,50 €""#),
        ("1,2,3", "", r#""1,2,3""#),
        ("1.25E+01", "", "1.25E+01"),
        ("1,25E+01", "--decimal comma", "1.25E+01"),
        ("2e-05", "", "2e-05"),
        ("12e34", "", r#""12e34""#),
        ("1234567890123456", "", r#""1234567890123456""#),
        ("555 123", "", r#""555 123""#),
        ("True", "--type a=text", r#""True""#),
        ("FALSCH", "--type a=bool", "false"),
        ("NULL", "", "null"),
        ("NULL", "--type a=number", "null"),
        ("NULL", "--type a=text", r#""NULL""#),
        ("NULL", "--null unquoted", r#""NULL""#),
        (r#""NULL""#, "", r#""NULL""#),
        (r#"="01067""#, "", r#""01067""#),
        (r#""=""10115""""#, "", r#""10115""#),
        ("a\rb", "", r#""a\rb""#),
        ("a\rb", "--escape backslash", r#""a\rb""#),
    ] {
        assert_eq!(column(&[cell], options), [json], "{cell} {options}");
    }
    assert_eq!(column(&["1.500", "$1,500", "[1,2]"], ""), ["1.500", r#""$1,500""#, r#""[1,2]""#]);
    assert_eq!(values("id,a,b\n1,,\"\"", "--null missing"), r#"{"id":1,"b":""}"#);
    assert!(converted("id\nTrue", "").unwrap().concat().starts_with(r#"{"key":"True""#));
}

#[test]
fn the_first_lines_decide_about_spaces_line_ends_and_the_header_for_all_rows() {
    for (text, options, expected) in [
        (
            "id,a,b\n1, Ada, \"X, y\"\n2, Bob, Z\n3, Cy,",
            "",
            r#"{"id":1,"a":"Ada","b":"X, y"}{"id":2,"a":"Bob","b":"Z"}{"id":3,"a":"Cy","b":null}"#,
        ),
        ("id,a,b\n1, \"Ada\" , x", "", r#"{"id":1,"a":"Ada","b":"x"}"#),
        ("id,a,b\n1, x, y\n2,x,y", "", r#"{"id":1,"a":" x","b":" y"}{"id":2,"a":"x","b":"y"}"#),
        ("id,a\r\n1,x\ry\r\n2,z\r\n", "", r#"{"id":1,"a":"x\ry"}{"id":2,"a":"z"}"#),
        ("1,x\ry\n2,z\n", "--columns id,a", r#"{"id":1,"a":"x\ry"}{"id":2,"a":"z"}"#),
        (",id\n0,a\n1,id", "", r#"{"1":0,"id":"a"}{"1":1,"id":"id"}"#),
    ] {
        assert_eq!(values(text, options), expected, "{text}");
    }
    assert!(converted("a,id,b\nAda, 1,x", "").unwrap().concat().starts_with(r#"{"key":"1""#));
    assert!(values("id,a\n1,x\ry,z\n", "").starts_with("!3 columns"));
    assert!(values("id,a\n1,x\nid,a,b\n2,y,z", "").starts_with(r#"{"id":1,"a":"x"}!3 columns"#));
}

#[test]
fn an_ambiguous_table_is_refused_with_the_place_and_the_option() {
    for (text, options, parts) in [
        ("id;n;price\na;1.500;3\nb;2;12,50", "", ["line 3, column `price`", "--decimal comma"]),
        ("id;n\na;1.250,75", "--type n=number", ["column `n`", "--decimal comma"]),
        ("id,n\na,\"1,500\"", "", ["column `n`", "--decimal point"]),
        ("id;n;fee\na;1.500;12,50\u{a0}€", "", ["column `fee`", "--decimal comma"]),
        ("id;n;load\na;1.500;0,5 kg", "", ["column `load`", "--decimal comma"]),
        ("id;p;n\na;12,50;1.500", "--type p=text", ["column `n`", "--decimal comma"]),
        ("id;p;n\na;;1.500\nb;EUR 12,50;2", "", ["line 2, column `n`", "line 3, column `p`"]),
        ("id;p;n\na;12,5kg;1\nb;;1.500", "", ["line 3, column `n`", "--decimal comma"]),
        ("id;p;n\na;12,50 Euro;1.500", "--type n=number", ["column `n`", "--decimal comma"]),
        ("id;n;list\na;1,234.5;101,102,103", "", ["column `list`", "--type list=text"]),
        ("id;n\na;1.250.000\nb;1.500", "", ["line 3, column `n`", "`1.250.000`"]),
        ("id;n\na;12,50", "--decimal point", ["column `n`", "another decimal separator"]),
        ("id;n\na;12.50", "--decimal comma", ["column `n`", "another decimal separator"]),
        ("key,written_at,value,a\nk,,,", "--key key --null missing", ["`value`", "records"]),
        ("id;n\na;1,234.5\nb;12,50", "", ["line 3, column `n`", "--decimal comma"]),
        ("// 2027\n\n[{\"id\":1}]", "", ["line 3 begins as JSON", "--skip-lines 2"]),
        ("key,written_at,\"\"\nk,,1", "--key key", ["column `3`", "--columns"]),
        ("Id,ID\n1,2", "", ["no column `id`", "--columns"]),
        ("name,kind\nAda,x\nserial,id\na,b", "", ["no column `id`", "--skip-lines"]),
        ("id,a\n1,\"C:\\\\new\"", "--format cqlsh", ["line 2, column 2", "--escape backslash"]),
        ("id,a\n1,\"a,\\nb\"", "--format cqlsh", ["line 2, column 2", "Python 3.10"]),
        ("key,written_at,a\nk,,", "--key key", ["line 2, column `a`", "--null missing"]),
        ("key,written_at,to.city\nk,,x", "--key key", ["column `to.city`", "--columns"]),
        ("key,written_at,value\nk,,3", "--key key", ["column `value`", "--type value="]),
        ("key,written_at,base64,content_type\nk,,AA==,a/b", "--key key", ["`base64`", "records"]),
        ("collection,key,written_at\nc,k,", "--key key", ["column `collection`", "omit --key"]),
        ("\"key\",written_at,a\nk,,[1]", "--key key", ["column `a`", "--type a=json"]),
    ] {
        let error = converted(text, options).unwrap_err();
        assert!(parts.iter().all(|part| error.contains(part)), "{text}: {error}");
    }
}

#[test]
fn lines_that_are_left_out_or_doubtful_are_noted() {
    for (text, note) in [
        ("Orders\n\n2027\nid,n\na,1", "row 1, and 1 more: this line above the header"),
        ("id,n\na,1\nid,n\nb,2", "row 3: this repetition of the header"),
        ("id,n\na,1\nTotal,1", "row 3: this row looks like a total"),
        ("id,n\na,x\\\\ny", "--format cqlsh"),
        ("id,n\na,'=1", "row 2: the apostrophe"),
        ("id;n\na;250\nb;1.500\nc;2.000", "row 3: three digits follow each point"),
    ] {
        assert!(notes_of(text, "--key id").contains(note), "{text}");
    }
    assert_eq!(notes_of("id;n;ip\na;1.500;192.168.100.200\nb;2.5;", "--key id"), "");
    let long = "id,n\na,1234567890123456";
    assert!(notes_of(long, "--key id --format cqlsh").contains("--type COLUMN=number"));
    assert_eq!(values("id\nid\n", ""), r#"{"id":"id"}"#);
}

/// The cells are what cqlsh 6.2.2 writes with Python 3.11.
#[test]
fn the_values_of_cqlsh_arrive_as_they_were_in_cassandra() {
    for (cell, options, json) in [
        (r"one\\ntwo\\t\\r", "", r#""one\ntwo\t\r""#),
        (r"C:\\\\new", "", r#""C:\\new""#),
        (r"10\\xa0km\\x00", "", "\"10\u{a0}km\\u0000\""),
        (r#""say \"hi\", \\\\N""#, "", r#""say \"hi\", \\N""#),
        (r#" \"a\""#, "", r#"" \"a\"""#),
        (r#""12,5""#, "", r#""12,5""#),
        ("NULL", "", r#""NULL""#),
        ("False", "", "false"),
        ("2.5e+05", "", "2.5e+05"),
        (r#""{'it''s', 'a\\nb'}""#, "--type a=json", r#"["it's","a\nb"]"#),
    ] {
        let read = values(&format!("id,a\r\n1,{cell}\r\n"), &format!("--format cqlsh {options}"));
        assert_eq!(read, format!(r#"{{"id":1,"a":{json}}}"#));
    }
    let like_export = values("key,written_at\r\na,1", "--format cqlsh --key key");
    assert_eq!(like_export, r#"{"key":"a","written_at":1}"#);
}

#[test]
fn an_export_that_a_spreadsheet_has_saved_again_keeps_its_values() {
    let text = "key;written_at;n;ok;say;value.key\n'-1;;1.234,5;TRUE;'=1;[1]\n";
    let record = r#"{"key":"-1","value":{"json":{"n":1234.5,"ok":true,"say":"=1","key":[1]}}}"#;
    assert_eq!(converted(text, "--key key --decimal comma").unwrap().concat(), record);
    assert!(converted(text, "--key key").unwrap_err().contains("column `n`"));

    let quoted = format!("\"{}\"", text.trim().replace(';', "\";\"").replace('\n', "\"\n\""));
    for text in [quoted, text.replace('\n', ";\n")] {
        assert_eq!(converted(&text, "--key key --decimal comma").unwrap().concat(), record);
    }
}

#[test]
fn the_strings_of_an_export_do_not_make_its_numbers_ambiguous() {
    let text = "key,written_at,n,say\nk,,1.500,\"12,50\"";
    assert_eq!(values(text, "--key key"), r#"{"n":1.500,"say":"12,50"}"#);
}

#[test]
fn an_export_of_0_3_0_keeps_its_strings_with_quotes_around_the_first_name() {
    let text = "\"key\",written_at,a,b\nk,,'=x;'=y,[1]";
    assert_eq!(values(text, "--key key --type b=text"), r#"{"a":"'=x;'=y","b":"[1]"}"#);
}

#[test]
fn the_widest_table_is_read_and_a_wider_one_is_refused() {
    let table = |count: usize| {
        let names: String = (1..count).map(|number| format!(",c{number}")).collect();
        format!("id{names}\n1{}", ",1".repeat(count - 1))
    };
    assert!(converted(&table(100_000), "").unwrap().concat().ends_with(r#""c99999":1}}}"#));
    assert!(converted(&table(100_001), "").unwrap_err().contains("at most 100000 columns"));
}
