//! The table in docs/reference/api.md names only calls that exist, and all that Python has. The
//! shared cases keep Node.js equal to Python.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::program::Place;

/// Returns the text of each file under `path` whose name has this ending.
fn sources(path: &Path, ending: &str) -> Vec<String> {
    if path.is_dir() {
        let entries = fs::read_dir(path).unwrap();
        return entries.flat_map(|entry| sources(&entry.unwrap().path(), ending)).collect();
    }
    let is_wanted = path.to_string_lossy().ends_with(ending);
    is_wanted.then(|| fs::read_to_string(path).unwrap()).into_iter().collect()
}

/// Returns the names in one column of the table.
fn names(table: &str, column: usize) -> BTreeSet<&str> {
    let rows = table.lines().filter(|line| line.starts_with("| ") && !line.starts_with("| to |"));
    let cells = rows.map(|row| row.split('|').nth(column + 1).unwrap());
    cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect()
}

fn has_any(sources: &[String], forms: &[String]) -> bool {
    sources.iter().any(|source| forms.iter().any(|form| source.contains(form)))
}

#[test]
fn the_table_of_clients_is_true() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let page = fs::read_to_string(root.join("docs/reference/api.md")).unwrap();

    let (_, page) = page.split_once("## Side by side").unwrap();

    let rust = sources(&root.join("client-rs/src"), ".rs");
    for name in names(page, 1) {
        let Some((owner, method)) = name.split_once("::") else {
            assert!(has_any(&rust, &[format!("pub struct {name}<")]), "Rust has no {name}");
            continue;
        };
        let blocks = rust.iter().flat_map(|source| source.split("\nimpl"));
        let is_of_owner = |block: &&str| {
            block.lines().next().unwrap().split([' ', '<']).any(|word| word == owner)
        };
        let blocks: Vec<String> = blocks.filter(is_of_owner).map(String::from).collect();
        let forms = ["(", "<"].map(|open| format!(" fn {method}{open}"));
        assert!(has_any(&blocks, &forms), "Rust has no {name}");
    }

    // Files have calls with the same names as keys.
    let (of_files, of_keys): (Vec<_>, Vec<_>) =
        page.lines().partition(|row| row.contains("`Files::"));
    for (rows, javascript, python) in
        [(of_keys, "server.d.ts", ""), (of_files, "files/remote.d.ts", "shoal_client/_files.py")]
    {
        let rows = rows.join("\n");
        let types = sources(&root.join("client-wasm/npm/src").join(javascript), "");
        for name in names(&rows, 2) {
            let forms = ["(", "<", ","].map(|next| format!(" {name}{next}"));
            assert!(has_any(&types, &forms), "Node.js has no {name}");
        }
        let code = sources(&root.join("client-py/src").join(python), ".py");
        for name in names(&rows, 3) {
            assert!(has_any(&code, &[format!("def {name}(")]), "Python has no {name}");
        }
    }

    let python = sources(&root.join("client-py/src"), ".py");
    let listed = names(page, 3);
    for source in &python {
        for marker in ["@method\n    def ", "@generator\n    def "] {
            for rest in source.split(marker).skip(1) {
                let (name, _) = rest.split_once('(').unwrap();
                assert!(listed.contains(name), "the table lacks Python's {name}");
            }
        }
    }

    let place = Place::new();
    for command in names(page, 4) {
        place.run(&command.split(' ').chain(["--help"]).collect::<Vec<_>>()).ok();
    }
}
