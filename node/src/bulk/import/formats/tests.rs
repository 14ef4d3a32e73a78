//! Small files in each format, and the records that they give.

use clap::{Args, Command, FromArgMatches};

use super::columns::member;
use super::*;

mod saved_tables;

fn open(text: impl Read + 'static, options: &str) -> io::Result<Box<dyn Read>> {
    let key = if options.contains("--key") { "" } else { "--key id" };
    open_with(text, &format!("{options} {key}"), &InputNotes::default())
}

fn open_with(
    text: impl Read + 'static,
    options: &str,
    notes: &InputNotes,
) -> io::Result<Box<dyn Read>> {
    let words = format!("import {options}");
    let matches = FormatOptions::augment_args(Command::new("import"))
        .try_get_matches_from(words.split_whitespace());
    Ok(lines(Box::new(text), &FormatOptions::from_arg_matches(&matches.unwrap()).unwrap(), notes)?
        .0)
}

/// Returns the notes about a text.
fn notes_of(text: &str, options: &str) -> String {
    let notes = InputNotes::default();
    io::read_to_string(open_with(Cursor::new(text.to_owned()), options, &notes).unwrap()).unwrap();
    notes.texts("row").concat()
}

/// Converts a text, by default with the key `id`. Returns the lines, or the error of the read.
fn converted(text: &str, options: &str) -> Result<Vec<String>, String> {
    let text = open(Cursor::new(text.to_owned()), options).and_then(io::read_to_string);
    Ok(text.map_err(|error| error.to_string())?.lines().map(str::to_owned).collect())
}

/// Returns the value of each record, and the other lines as they are.
fn values(text: &str, options: &str) -> String {
    let value = |line: &String| {
        member(line, "value").and_then(|value| member(value, "json")).unwrap_or(line).to_owned()
    };
    converted(text, options).unwrap().iter().map(value).collect()
}

#[test]
fn every_format_gives_the_same_record() {
    let record = r#"{"key":"7","value":{"json":{"id":7,"zip":"01067","say":"a,\"b\"","n":1.50,"ok":true,"no":null}}}"#;
    let object = r#"{"id": 7, "zip":"01067", "say":"a,\"b\"", "n":1.50, "ok":true, "no":null}"#;
    let csv = "id,zip,say,n,ok,no\r\n7,01067,\"a,\"\"b\"\"\",1.50,true,\"\"\r\n";
    let separated = |by: &str| "id zip say n ok no\n7 01067 a,\"b\" 1.50 true ".replace(' ', by);
    let pretty = object.replace('{', "{\n");
    for text in
        [object, &format!("[\n{pretty}\n]"), &pretty, csv, &separated("\t"), &separated(";")]
    {
        assert_eq!(converted(text, "").unwrap().concat(), record, "{text}");
    }
}

#[test]
fn a_row_keeps_the_number_of_its_first_line_and_its_error_names_the_column() {
    for end in ["\n", "\r\n", "\r"] {
        let text = ["id,n,say", "", "a,1,\"two", "lines\"", "b,x,", "c", ",1,"].join(end);
        let lines = converted(&text, "--type n=number").unwrap();
        assert!(lines[2].starts_with(r#"{"key":"a""#), "{lines:?}");
        assert!(lines[4].starts_with("!column `n`: `x` is not a number"), "{lines:?}");
        assert!(lines[5].starts_with("!1 column, but the table has 3"), "{lines:?}");
        assert!(lines[6].starts_with("!column `id`: a key must"), "{lines:?}");
    }
}

#[test]
fn counters_sets_and_flags_make_a_row_a_map() {
    let types = "--type n=counter --type tags=set --type on=flag";
    let record = |text| JsonRecord::parse(&converted(text, types).unwrap().concat()).unwrap();
    let expected = r#"{"key":"a","type":"map","value":{"id":{"value":{"json":"a"}},"n":{"type":"counter","value":-3},
            "tags":{"type":"set","value":["x","y"]},"on":{"type":"flag","value":true}}}"#;
    assert_eq!(record("id,n,tags,on\na,-3,x; y,Yes"), JsonRecord::parse(expected).unwrap());
    assert_eq!(
        record(r#"{"id":"a","n":-3,"tags":["x","y"],"on":true}"#),
        JsonRecord::parse(expected).unwrap()
    );
}

#[test]
fn input_whose_rows_cannot_be_told_apart_is_refused_with_its_position() {
    for (text, reason) in [
        ("id,say\na,ok\nb,\"open\nc,swallowed\n", "line 3, column 2: the quote is never closed"),
        ("id,n\n1,\"a\n2,b\n3,\"c\"\n", "line 2, column 2: text follows the quotes"),
        ("name,age\nAda,3", "the table has no column `id`, but `name`, `age`"),
        ("id,a,a\n1,2,3", "column 3 of the header repeats `a`"),
        ("[{\"id\":1},\n {\"id\" 2}]", "line 2, column 8: expected `:`"),
        ("[{\"id\":1}, 2]", "line 1, column 12: expected a JSON object"),
        ("[{\"id\":1},", "the array has no end"),
    ] {
        let error = converted(text, "").unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn tables_are_read_with_any_delimiter_and_without_a_header() {
    for (text, options) in [
        ("id|a\n1|x,y", ""),
        ("id::a\n1::x,y", "--delimiter ::"),
        ("id§a\n1§\"x,y\"", "--delimiter §"),
        ("id;a;;\r\n1;x,y;;\r\n;;;\r\n", ""),
        ("1,'x,y'", "--columns id,a --quote single"),
        ("id\ta\n1\tx,y", "--columns id,a"),
        ("A \"title\nb,b\n1,\"x,y\"", "--skip-lines 2 --columns id,a"),
        ("id,a\n1,x\\,y", "--escape backslash"),
    ] {
        assert_eq!(values(text, options), r#"{"id":1,"a":"x,y"}"#, "{text}");
    }
    assert_eq!(values("1,2\n3,", "--no-header --key 1"), r#"{"1":1,"2":2}{"1":3,"2":null}"#);
    assert_eq!(values(",id,\n0,1,", ""), r#"{"1":0,"id":1}"#);
}

#[test]
fn escapes_and_collection_literals_are_read() {
    for (cell, options, json) in [
        (r#""a\"b\\""#, "--escape backslash", r#""a\"b\\""#),
        ("a\\\"\\n\\\n\\d", "--escape backslash", r#""a\"\n\n\\d""#),
        (r"\N", "--escape backslash --type a=text", "null"),
        ("t\n\\.", "--escape backslash --type a=bool", "true"),
        (r"\N", "--escape none", r#""\\N""#),
        (r#""C:\new\""#, "", r#""C:\\new\\""#),
        (r#""a" b"#, "--quote none", r#""\"a\" b""#),
        (
            "{'it''s': [1.50, True], 2: {x: (null, 'a}')}}",
            "--type a=json",
            r#"{"it's":[1.50,true],"2":{"x":[null,"a}"]}}"#,
        ),
    ] {
        assert_eq!(
            values(&format!("id|a\n1|{cell}"), options),
            format!(r#"{{"id":1,"a":{json}}}"#)
        );
    }
    for (cell, elements) in [
        ("{'a, b', ''}", r#"["a, b",""]"#),
        (r#"{"a",b,1,0.10}"#, r#"["a","b",1,"0.10"]"#),
        ("{}", "[]"),
        ("('a','b')", r#"["a","b"]"#),
    ] {
        let record = values(&format!("id|a\n1|{cell}"), "--type a=set");
        assert!(record.contains(elements), "{record}");
    }
    for cell in ["{'a'", "{'a' 'b'}", "{'a': 1}", "{a,,b}", "{a}b", "{NULL}", &"{".repeat(100_000)]
    {
        assert!(values(&format!("id|a\n1|{cell}"), "--type a=set").starts_with(REFUSED), "{cell}");
    }
}

#[test]
fn paths_lead_to_the_rows_and_to_the_key() {
    let text = r#"{"n":-1e3,"x":{"a":[]},"a":[{"b.c":{"u":{"ids":[7]}},"z":1},{"b.c":[{"u":{"ids":[8]}}]}],"m":2}"#;
    let lines = converted(&text.repeat(2), "--rows /a/b.c --key u.ids.0").unwrap();
    assert_eq!(
        lines.iter().filter_map(|line| member(line, "key")).collect::<String>(),
        r#""7""8""7""8""#
    );
    for end in 1..text.len() {
        assert!(converted(&text[..end], "--rows /a/b.c").is_err(), "{}", &text[..end]);
    }
}

#[test]
fn the_rows_of_a_document_come_before_its_end() {
    let endless = pieces(|| Ok(Some(br#"{"id":{"N":"1"}},"#.repeat(1_000))));
    let lines = open(Cursor::new(r#"{"Items":["#).chain(endless), "").unwrap();
    assert_eq!(
        BufReader::new(lines).lines().next().unwrap().unwrap(),
        r#"{"key":"1","value":{"json":{"id":1}}}"#
    );
}

#[test]
fn items_of_dynamodb_lose_their_types_and_no_digit() {
    let item = r#"{"id":{"N":"12345678901234567890.123456789012345678"},"m":{"M":{"S":{"L":[{"NULL":true},{"BOOL":false},{"B":"AA=="}]}}},"n":{"NS":["1"]},"s":{"SS":["1"]}}"#;
    let plain = r#"{"id":12345678901234567890.123456789012345678,"m":{"S":[null,false,"AA=="]},"n":[1],"s":["1"]}"#;
    for text in [
        "{\n\"Count\": 2, \"Items\": [@,@], \"ScannedCount\": 2}",
        "{\"Item\":@}\n{\"Item\":@}",
        "{\"Items\":[]}{\"Items\":[@,@]}",
        "@\n@",
    ] {
        assert_eq!(values(&text.replace('@', item), ""), plain.repeat(2), "{text}");
    }
    assert_eq!(values(item, "--format json --key id.N"), item);
}

#[test]
fn only_the_winning_revisions_of_live_documents_are_read_from_couchdb() {
    let winner = r#"{"_id":"a","_rev":"10-a"}"#;
    let all_docs = r#"{"total_rows":1,"offset":0,"rows":[
        {"id":"b","key":"b","value":{"rev":"2-b","deleted":true},"doc":null},
        {"id":"a","key":"a","value":{"rev":"10-a"},"doc":WINNER}]}"#;
    let backup = r#"{"name":"@cloudant/couchbackup","version":"2.0.0","mode":"full"}
        [WINNER,{"_id":"a","_rev":"11-a","_deleted":true},{"_id":"a","_rev":"9-z"}]
        {"marker":"@cloudant/couchbackup:resume"}
        [{"_id":"b","_rev":"2-b","_deleted":true}]"#;
    for options in ["--key _id", "--key _id --format couchdb"] {
        assert_eq!(values(&all_docs.replace("WINNER", winner), options), format!("-{winner}"));
        assert_eq!(values(&backup.replace("WINNER", winner), options), format!("--{winner}-"));
    }
}

#[test]
fn deleted_documents_of_a_pouchdb_dump_stay_deleted() {
    let live = r#"{"_id":"a","_rev":"1-a"}"#;
    let dump = r#"{"version":"0.1.0","db_type":"http","start_time":"2014","db_info":{"doc_count":1}}
        {"docs":[{"_id":"b","_rev":"2-b","_deleted":true},LIVE]}
        {"seq":2}
        {"docs":[{"_id":"c","_rev":"2-c","_deleted":true}]}
        {"seq":3}"#;
    for options in ["--key _id", "--key _id --rows docs"] {
        assert_eq!(values(&dump.replace("LIVE", live), options), format!("-{live}-"));
    }
}

#[test]
fn a_deletion_wins_over_its_ancestor() {
    let revisions = r#"[{"_id":"a","_rev":"1-x"},{"_id":"a","_rev":"2-y","_deleted":true,"_revisions":{"ids":["y","x"]}}]"#;
    assert_eq!(values(revisions, "--key _id"), "--");
}

#[test]
fn rows_that_only_resemble_a_dump_stay_as_they_are() {
    for (row, options) in [
        (r#"{"id":1,"doc":{"_id":"a","_rev":"1-x","id":"z"}}"#, ""),
        (r#"{"_id":"a","_rev":"1-x","id":1}"#, ""),
        (r#"{"_id":"a","_rev":"1-x","_deleted":true,"id":1}"#, "--format ndjson"),
        (r#"{"_id":"a","_rev":"1-x","_deleted":true,"id":1}"#, "--format json"),
        (r#"{"_id":"a","_rev":"1-x","_deleted":true,"id":1}"#, "--format mongodb"),
        (r#"{"db_type":"a","db_info":{},"id":1}"#, "--format ndjson"),
        (r#"{"Item":"apple","Count":3}"#, "--key Item"),
        (r#"{"offset":1,"rows":3}"#, "--key offset"),
    ] {
        assert_eq!(values(&format!("{row}\n{row}"), options), row.repeat(2));
    }
}

#[test]
fn a_refusal_names_the_option_that_reads_the_file() {
    for (text, options, remedy) in [
        ("id:a\n1:2", "", "--delimiter"),
        ("1;2,5", "--no-header --key 1", "--delimiter"),
        ("id\ta\n1\t\"open\n2\t12\"", "--escape backslash", "--quote none"),
        ("id|a\n1|{10:30,11:45}", "--type a=json", "collection literal"),
        ("1,2\n3,4", "", "--columns"),
        ("id,a\n1,\"a\\\"b\"", "", "--escape backslash"),
        ("id,a\n1,a\\\"b", "", "--escape backslash"),
        ("id,a\n1,\\N", "", "--escape backslash"),
        (r#"{"data":[{"id":1}]}"#, "", "--rows"),
        (r#"{"data":[{"id":1}]}"#, "--rows items", "no `items` for --rows"),
        (r#"{"id":{"N":"x"}}"#, "--format dynamodb", "--format json"),
        (r#"{"rows":[{"id":"a","key":"a","value":{"rev":"1-a"}}]}"#, "", "include_docs=true"),
    ] {
        let said = converted(text, options).map_or_else(|error| error, |lines| lines.concat());
        assert!(said.contains(remedy), "{text}: {said}");
    }
}

#[test]
fn different_parts_give_different_keys() {
    let lines = converted("x,y\na:b,c\na,b:c\na\\,b:c\n", "--key x --key y").unwrap();
    let keys = lines.iter().filter_map(|line| member(line, "key"));
    let keys: Vec<String> = keys.map(|key| serde_json::from_str(key).unwrap()).collect();
    assert_eq!(keys, [r"a\:b:c", "a:b:c", r"a\\:b:c"]);
}

/// Returns the JSON of each cell in a column.
fn column(cells: &[&str], options: &str) -> Vec<String> {
    let lines = converted(&format!("id|a|\n1|{}|", cells.join("|\n1|")), options).unwrap();
    let cell = |line: &String| {
        ["value", "json", "a"].into_iter().try_fold(line.as_str(), member).map(str::to_owned)
    };
    lines.iter().filter_map(cell).collect()
}

#[test]
fn an_empty_cell_is_read_by_the_other_rows_in_any_order() {
    const TEXT: &str = "\"\"";
    for (mut cells, options, mut expected) in [
        ([TEXT, "1", ""], "", [TEXT, "1", "null"]),
        ([TEXT, "1", TEXT], "", ["null", "1", "null"]),
        ([TEXT, "1", TEXT], "--null unquoted", [TEXT, "1", TEXT]),
        ([TEXT, "1", ""], "--null quoted", ["null", "1", "null"]),
        ([TEXT, "1", ""], "--type a=number", ["null", "1", "null"]),
        ([TEXT, "", ""], "--type a=text", [TEXT, "null", "null"]),
        (["", "", ""], "--type a=text", [TEXT, TEXT, TEXT]),
        ([TEXT, "", r"\N"], "--escape backslash", [TEXT, TEXT, "null"]),
        ([TEXT, "", "1"], "--escape backslash", [TEXT, "null", "1"]),
        (["{}", "", "{1,2}"], "--type a=json", ["[]", "null", "[1,2]"]),
        (["{}", "[1]", "{a: 1}"], "--type a=json", ["{}", "[1]", r#"{"a":1}"#]),
        (["{}", "", "{}"], "--type a=array", ["[]", "null", "[]"]),
    ] {
        for _ in 0..3 {
            assert_eq!(column(&cells, options), expected, "{cells:?} {options}");
            cells.rotate_left(1);
            expected.rotate_left(1);
        }
    }
}

#[test]
fn extended_json_of_mongodb_becomes_plain_in_any_row_and_at_any_depth() {
    let date = r#""2023-11-14T22:13:20.500Z""#;
    let rows =
        |value: &str| format!("{{\"id\":1}}\n{{\"id\":2,\"_id\":2,\"a\":[{{\"b\":{value}}}]}}");
    let kept = [
        r#"{"$numberDouble":"NaN"}"#,
        r#"{"$minKey":1}"#,
        r#"{"$date":9223372036854775807}"#,
        r#"{"$oid":"a","b":1}"#,
    ];
    let changed = [
        (r#"{ "$numberInt" : "-5" }"#, "-5"),
        (r#"{"$numberLong":"9223372036854775807"}"#, "9223372036854775807"),
        (r#"{"$numberDouble":"-0.0"}"#, "-0.0"),
        (r#"{"$numberDecimal":"1.10E+6000"}"#, "1.10E+6000"),
        (r#"{"$date":{"$numberLong":"1700000000500"}}"#, date),
        (r#"{"$date":"2023-11-14T22:13:20.5Z"}"#, date),
        (r#"{"$date":"2023-11-14T18:43:20.500-0330"}"#, date),
        (r#"{"$date":"2023-11-14t22:13:20.5009z"}"#, date),
        (r#"{"$date":"1970-01-01T01:00:00+01:00"}"#, r#""1970-01-01T00:00:00.000Z""#),
        (r#"{"$date":"1970-01-01T01:00:00+0100"}"#, r#""1970-01-01T00:00:00.000Z""#),
        (r#"{"$date":-1}"#, r#""1969-12-31T23:59:59.999Z""#),
        (r#"{"$binary":"AA==","$type":"00"}"#, r#""AA==""#),
        (
            r#"{"$binary":{"base64":"c//SZESzTGmQ6OfR38A11A==","subType":"04"}}"#,
            r#""73ffd264-44b3-4c69-90e8-e7d1dfc035d4""#,
        ),
        (r#"{"$timestamp":{"t":1,"i":2}}"#, r#"{"t":1,"i":2}"#),
        (r#"{"$ref":"c","$id":{"$oid":"ab"}}"#, r#"{"$ref":"c","$id":"ab"}"#),
        (r#"{"$undefined":true}"#, "null"),
    ];
    for (typed, plain) in changed.into_iter().chain(kept.map(|json| (json, json))) {
        for (options, value) in [("", plain), ("--format mongodb", plain), ("--format json", typed)]
        {
            assert_eq!(values(&rows(typed), options), rows(value).replace(['\n', ' '], ""));
        }
    }
    for invalid in
        [r#"{"$numberInt":"1,2"}"#, r#"{"$date":"2023-02-30T00:00:00Z"}"#, r#"{"$oid":1}"#]
    {
        assert!(values(&rows(invalid), "").contains("--format json"), "{invalid}");
    }
    let own = r#"{"id":1,"a":{"$code":"b"}}"#;
    assert_eq!([values(own, ""), values(own, "--format mongodb")], [own, r#"{"id":1,"a":"b"}"#]);
    for options in ["--key _id", "--key _id.$oid"] {
        assert_eq!(
            values(r#"[{"_id":7},{"_id":{"$oid":"ab"}}]"#, options),
            r#"{"_id":7}{"_id":"ab"}"#
        );
    }
}

#[test]
fn a_dump_that_lacks_attachments_or_pages_says_so() {
    let document = |id: &str, attachment: &str| {
        format!(r#"{{"_id":"{id}","_rev":"1-a","_attachments":{{"a":{attachment}}}}}"#)
    };
    let notes = |text: String| notes_of(&text, "--key _id");
    assert!(notes(document("a", r#"{"stub":true}"#)).contains("row 1: the content"));
    assert!(notes(document("_design/a", r#"{"data":""}"#)).contains("design document"));
    assert_eq!(notes(document("a", r#"{"data":"AA=="}"#)), "");

    let page = |more: &str| format!(r#"{{"Items":[{{"_id":{{"S":"a"}}}}]{more}}}"#);
    let continued = page(r#","LastEvaluatedKey":{"_id":{"S":"a"}}"#);
    for text in [continued.clone(), page("") + &page(r#","NextToken":"x""#)] {
        assert!(notes(text).contains("further pages"));
    }
    for text in [continued + &page(""), page(r#","LastEvaluatedKey":null"#)] {
        assert_eq!(notes(text), "");
    }
}

#[test]
fn json_can_have_any_line_ends() {
    assert_eq!(values("{\"id\":1}\r{\"id\":2}\r", ""), r#"{"id":1}{"id":2}"#);
}

#[test]
fn plain_rows_of_an_export_are_refused_by_name() {
    let row = r#"{"key":"a","value":{},"written_at":"2027-01-04T09:30:12.345Z"}"#;
    let error = open_with(row.as_bytes(), "", &InputNotes::default()).err().unwrap();
    assert!(error.to_string().contains("--plain"), "{error}");
}
