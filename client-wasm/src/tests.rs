//! Compares the sources of the JavaScript package with the data types and operations of `protocol`.
//!
//! The compiler does not see JavaScript, so these tests name the places that a new type or
//! operation needs there.

use std::collections::BTreeSet;

use shoal_protocol::object::{OperationKind, TypeTag};

const COLLECTION: &str = include_str!("../npm/src/page/collection.js");
const DECLARATIONS: &str = include_str!("../npm/src/index.d.ts");
const HANDLES: &str = include_str!("../npm/src/page/handles.js");
const PREVIEW: &str = include_str!("../npm/src/page/preview.js");
const VIEWS: &str = include_str!("../npm/src/values/object.js");

/// Returns the text between the first `start` and the next `end`.
fn between<'a>(source: &'a str, start: &str, end: &str) -> &'a str {
    let found = source.split_once(start).and_then(|(_, rest)| rest.split_once(end));
    found.unwrap_or_else(|| panic!("`{start}` is missing")).0
}

/// Returns the names of the members of the object, class or interface that begins with `start`.
fn members<'a>(source: &'a str, start: &str) -> BTreeSet<&'a str> {
    let lines = between(source, start, "\n}").lines().filter_map(|line| line.strip_prefix("  "));
    lines.map(first_word).filter(|name| !name.is_empty()).collect()
}

fn first_word(text: &str) -> &str {
    text.split(|character: char| !character.is_alphanumeric()).next().unwrap()
}

#[test]
fn every_operation_is_sent_by_a_handle_and_has_a_preview() {
    let names: BTreeSet<&str> =
        OperationKind::ALL.iter().filter_map(|kind| kind.browser_name()).collect();
    assert_eq!(members(PREVIEW, "const CHANGES"), names, "`CHANGES` in preview.js");
    for name in names.into_iter().filter(|name| *name != "patch") {
        assert!(HANDLES.contains(&format!("['{name}'")), "handles.js never sends `{name}`");
    }
}

#[test]
fn every_data_type_has_a_view_and_a_handle_in_collections_and_maps() {
    for name in TypeTag::ALL.map(|tag| tag.to_string()) {
        for (source, start) in [
            (VIEWS, "const VALUES"),
            (COLLECTION, "class Collection"),
            (DECLARATIONS, "interface Collection<"),
            (DECLARATIONS, "interface MapHandle"),
        ] {
            assert!(members(source, start).contains(&*name), "`{start}` lacks `{name}`");
        }

        let constant = name.to_uppercase();
        for entry in [format!("{name}: {constant}"), format!("{name}: field({constant})")] {
            assert!(HANDLES.contains(&entry), "handles.js lacks `{entry}`");
        }
    }
}

#[test]
fn every_operation_of_a_handle_is_declared() {
    let collection = between(DECLARATIONS, "interface Collection<", "\n}");
    for name in TypeTag::ALL.map(|tag| tag.to_string()) {
        let signature = between(collection, &format!("\n  {name}"), ";");
        let interface = format!("interface {}", first_word(signature.rsplit(": ").next().unwrap()));
        let declared = members(DECLARATIONS, &interface);

        // Each operation but a register's `put` has the form `method: (arguments) => [...]`.
        let handle = between(HANDLES, &format!("const {} = ", name.to_uppercase()), ";");
        for operation in between(handle, "operations: {", "}").split("],") {
            let method = first_word(operation.trim_start());
            assert!(
                method.is_empty() || declared.contains(method),
                "`{interface}` lacks `{method}`"
            );
        }
    }
}
