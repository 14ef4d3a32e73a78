//! A user's own files and keys: import, `ls` and `clear`.

use serde_json::Value;

use super::program::Dev;

const USERS: &str =
    "id,name,visits\r\nada,\"Lovelace, Ada\",3\r\nalan,Turing,many\r\nbob,Bob,1\r\n";

#[test]
fn a_table_is_previewed_and_imported_and_counts_once_in_any_encoding() {
    let dev = Dev::start_one();
    let file = dev.place.write("users.csv", USERS);
    let without_key = dev.run(&["import", "app", &file]);
    without_key.fails("input", 1);
    assert!(without_key.err.contains("--key, from `id`, `name`, `visits`"), "{without_key:?}");
    dev.run(&["import", "app", &file, "--key", "id"]).fails("usage", 2);

    let import =
        ["import", "app", "--collection", "users", "--key", "id", "--type", "visits=counter"];
    let preview = dev.run(&[&import[..], &[&file, "--dry-run"]].concat());
    assert_eq!((preview.code, preview.out.lines().count()), (Some(1), 2), "{preview:?}");
    assert_eq!(dev.run(&["count", "app"]).ok(), "0\n");

    let utf16: Vec<u8> =
        format!("\u{feff}{USERS}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [USERS.as_bytes(), &utf16] {
        let done = dev.place.run_with(&import, bytes);
        done.fails("import", 1);
        assert!(
            done.err.contains("line 3: column `visits`: `many` is not a whole number"),
            "{done:?}"
        );
        assert_eq!(
            dev.run(&["get", "app/users/ada"]).ok(),
            "{\"id\":\"ada\",\"name\":\"Lovelace, Ada\",\"visits\":3}\n"
        );
    }
}

#[test]
fn an_import_and_its_preview_report_repeated_keys_and_mixed_columns() {
    let dev = Dev::start_one();
    let file =
        dev.place.write("places.csv", "id,zip,size,n\na,10115,1,1\nb,01067,,1\na,80331,2.5,1\n");
    let import = |more: &[&str]| {
        let done = dev.run(&[&["import", "cache", &file, "--key", "id"], more].concat());
        assert_eq!(done.code, Some(0), "{done:?}");
        done.err
    };
    for more in [&["--dry-run"][..], &["--dry-run", "--type", "n=counter"], &[]] {
        let notes = import(more);
        assert!(
            notes.contains("note: 1 record repeats an earlier key, first in line 4"),
            "{notes}"
        );
        assert!(
            notes.contains("column `zip` has mixed types: number (line 2), text (line 3)"),
            "{notes}"
        );
        assert!(!notes.contains("`size`"), "an empty cell has no type: {notes}");
    }
    assert!(!import(&["--type", "zip=text"]).contains("mixed"));
}

#[test]
fn a_consistent_keyspace_is_called_so_and_takes_no_setting_of_a_merging_one() {
    let dev = Dev::start_one();
    let flag = "--quorum=sloppy";
    assert!(
        dev.run(&["keyspace", "create", "k", "--consistent", flag])
            .err
            .contains("cannot be used with")
    );
    assert!(dev.run(&["keyspace", "set", "core", flag]).err.contains("error[bad_request]"));
    assert!(dev.run(&["keyspace", "create", "k", "--consistent"]).ok().contains(" consistent "));
    assert!(dev.run(&["ls", "--json"]).ok().contains(r#""consistent":true"#));
}

#[test]
fn a_broken_array_imports_nothing() {
    let dev = Dev::start_one();
    let rows: String = (0..1_000).map(|n| format!("{{\"id\":{n}}},\n")).collect();
    let import =
        |text: String| dev.place.run_with(&["import", "cache", "--key", "id"], text.as_bytes());
    import(format!("[{rows}")).fails("input", 1);
    assert_eq!(dev.run(&["ls", "cache"]).ok(), "");
    import(format!("[{rows}{{\"id\":\"last\"}}]")).ok();
    assert_eq!(dev.run(&["ls", "cache"]).ok().lines().count(), 1_001);
}

#[test]
fn ls_counts_each_collection_and_clear_deletes_only_the_prefix_and_only_when_told() {
    let dev = Dev::start_one();
    let record = |n| {
        format!(
            "{{\"collection\":\"c{}\",\"key\":\"k{n}\",\"value\":{{\"json\":{n}}}}}\n",
            n / 2_100
        )
    };
    dev.place
        .run_with(&["import", "app"], (0..2_103).map(record).collect::<String>().as_bytes())
        .ok();
    let listed = |prefix: &str| -> Vec<String> {
        let sizes = dev.run(&["ls", "app", "--json", "--prefix", prefix]).ok();
        let size = |line| serde_json::from_str::<Value>(line).unwrap();
        sizes
            .lines()
            .map(size)
            .map(|size| format!("{} {}", size["collection"], size["keys"]))
            .collect()
    };
    assert!(dev.run(&["ls"]).ok().contains("cache"));
    assert_eq!(listed(""), ["\"c0\" 2100", "\"c1\" 3"]);
    assert_eq!(listed("c1"), ["\"c1\" 3"]);
    assert_eq!(dev.run(&["ls", "app/c1/"]).ok(), "k2100\nk2101\nk2102\n");

    let clear = |more: &[&str]| dev.run(&[&["clear", "app/c0", "--prefix", "k1"], more].concat());
    assert_eq!(clear(&["--dry-run"]).ok(), "would delete 1111 keys\n");
    clear(&[]).fails("usage", 2);
    assert_eq!(clear(&["--yes"]).ok(), "deleted 1111 keys\n");
    dev.run(&["clear", "app", "--prefix", "k21", "--yes"]).ok();
    assert_eq!(listed(""), ["\"c0\" 978"]);
}

#[test]
fn a_write_succeeds_without_a_directory_for_sessions() {
    let dev = Dev::start_one();
    dev.place.write("state", "a file is in the way");
    let done = dev.run(&["put", "app/users/ada", "1"]);
    assert!(done.err.contains("XDG_STATE_HOME"), "{done:?}");
    done.ok();
    assert_eq!(dev.run(&["get", "app/users/ada"]).ok(), "1\n");
}
