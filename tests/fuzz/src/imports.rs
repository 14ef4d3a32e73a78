//! The files that `shoal import` reads: tables, JSON, and the dumps of other databases.
//!
//! Input: a letter that chooses the options (`a` is the first of `EXAMPLES`), and a file.

use std::io::{Cursor, Read};
use std::sync::LazyLock;

use flate2::Compression;
use flate2::read::GzEncoder;
use shoal::ImportReader;
use shoal_server::json::record::{JsonRecord, saved_lines};

pub fn check(input: &[u8]) -> bool {
    static READERS: LazyLock<Vec<ImportReader>> =
        LazyLock::new(|| EXAMPLES.iter().map(|(options, _)| ImportReader::new(options)).collect());

    let [letter, file @ ..] = input else { return false };
    let Some(reader) = READERS.get(usize::from(letter.wrapping_sub(b'a'))) else { return false };
    let read = |at| {
        reader.records(Box::new(
            Cursor::new(file[..at].to_vec()).chain(Cursor::new(file[at..].to_vec())),
        ))
    };
    let Some(records) = read(0).filter(|records| !records.is_empty()) else { return false };
    if let Some(again) = read(file.len() / 2) {
        assert_eq!(records, again, "records depend on how their bytes arrive");
    }

    for record in records {
        let collection = record.collection.unwrap_or_default();
        let exported = saved_lines(&collection, &record.key, &record.view, record.lifetime);
        let imported = JsonRecord::parse(&exported[0]).map(|again| (again.key, again.view));
        assert_eq!(imported, Ok((record.key, record.view)), "an export changes the record");
    }
    true
}

pub fn seeds() -> Vec<Vec<u8>> {
    let (_, table) = EXAMPLES[0];
    let utf16 = format!("\u{feff}{table}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let zstd = zstd::encode_all(table.as_bytes(), 1).expect("memory does not fail");
    let mut gzip = Vec::new();
    GzEncoder::new(table.as_bytes(), Compression::fast())
        .read_to_end(&mut gzip)
        .expect("memory does not fail");

    let plain =
        (b'a'..).zip(EXAMPLES).map(|(letter, (_, file))| (letter, file.as_bytes().to_vec()));
    let encoded = [utf16, zstd, gzip].map(|file| (b'a', file));
    plain.chain(encoded).map(|(letter, file)| [vec![letter], file].concat()).collect()
}

/// Options, each with a file for them. Add new ones at the end, because the corpus names them by
/// their position.
const EXAMPLES: &[(&str, &str)] = &[
    ("--key id", "id,zip,say,n,ok\r\n7,01067,\"é,\n\"\"b\"\"\",1.50,true\r\n"),
    ("--key 1 --key 2 --format tsv --no-header --escape backslash", "a:b\tc\\td\t\\N\n"),
    ("--key a --columns a,b --delimiter :: --quote single --skip-lines 1", "title\n1::'it''s'\n"),
    (
        "--key id --type n=counter --type s=set --type f=flag",
        "id;n;s;f\na;-3;[1,2];true\nb;1;{x,\"y\"};f\nc;2;['x'];0\n",
    ),
    (
        "--key id --type j=json --type n=number --type b=bool --type id=text",
        "id|j|n|b\n1|[]|1e3|true\n2|{'a': None}|+.5|t\n",
    ),
    ("--key user.id", "{\"user\":{\"id\":1},\"a\":[null]}\n{\"user\":{\"id\":\"\\u00e9\"}}\n"),
    ("--key id --rows data.items", r#"{"n":1,"data":[{"items":[{"id":1},{"id":"b"}]}]}"#),
    (
        "--key id",
        r#"{"Items":[{"id":{"S":"a"},"m":{"M":{"l":{"L":[{"N":"1"},{"NULL":true}]}}},"s":{"NS":["1"]}}]}"#,
    ),
    (
        "--key _id",
        r#"{"total_rows":1,"offset":0,"rows":[{"id":"a","key":"a","value":{"rev":"1-a"},"doc":{"_id":"a","_rev":"1-a"}}]}"#,
    ),
    (
        "--key _id --format couchdb",
        r#"[{"_id":"a","_rev":"2-b"},{"_id":"a","_rev":"1-a","_deleted":true}]"#,
    ),
    (
        "",
        r#"{"collection":"c","key":{"base64":"/w=="},"values":[{"json":1,"expires_at":1800000000000},{"base64":"AA==","content_type":"a/b"}]}"#,
    ),
    (
        "",
        r#"{"key":"k","type":"map","value":{"n":[{"type":"counter","value":-3}]},"document":{"expires_at":1800000000000}}"#,
    ),
    ("", r#"{"key":"k","type":"set","value":{"json":["a",1,{"base64":"AA=="}]}}"#),
    (
        "--key _id",
        r#"{"_id":{"$oid":"ab"},"a":[{"$numberInt":"1"},{"$date":"2023-11-14T22:13:20.5+01:00"}]}"#,
    ),
    ("--key id --decimal comma --encoding latin1", "sep=;\rOrders\rID; n; ok\ra; 1.234,5; TRUE\r"),
    (
        "--key id --format cqlsh",
        r#"id,a
1,"C:\\\\new,\\n\\xa0\"""#,
    ),
    ("--null missing", "collection,key,written_at,n,value.key\nc,'=1,,\"7\",[1]\nc,k,,,\n"),
];
