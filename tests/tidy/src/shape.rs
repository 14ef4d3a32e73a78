//! The shape of a file: it begins with a header that explains it, and is short enough to be
//! understood at once.
//!
//! Units: lines of code before the unit tests. Blank lines and comments are free, so that
//! paragraphs cost nothing.
//! Source: in small systems that are easy to read, the median file has 130 to 220 lines. The limit
//! is far above that, so that it catches only a file with several topics, and never rewards
//! compressed code.

use super::{File, Finding};

const LINES_MAX: usize = 800;
/// The width of the formatters.
const COLUMNS_MAX: usize = 100;

pub(super) fn opens_with_header(file: &File<'_>) -> Vec<Finding> {
    if file.text.starts_with("//! ") {
        return Vec::new();
    }
    vec![file.finding(
        1,
        "has no `//!` header: say what the file is for, its shape, units, source, invariants",
    )]
}

pub(super) fn is_short(file: &File<'_>) -> Vec<Finding> {
    let before_tests = file.text.lines().take(file.tests_line - 1).map(str::trim);
    let lines = before_tests.filter(|line| !line.is_empty() && !line.starts_with("//")).count();
    if lines <= LINES_MAX {
        return Vec::new();
    }
    vec![file.finding(
        1,
        format!("has {lines} lines of code before its tests, over {LINES_MAX}: split the file"),
    )]
}

/// Finds comments that are too wide. The formatters leave comments as they are.
pub(super) fn wraps_its_comments(file: &File<'_>) -> Vec<Finding> {
    let extension = file.path.rsplit('.').next().unwrap_or_default();
    let markers: &[&str] = match extension {
        "rs" => &["//"],
        "js" | "mjs" | "ts" | "tsx" => &["//", "/*", "* "],
        "py" => &["#"],
        _ => return Vec::new(),
    };

    let mut found = Vec::new();
    for (index, line) in file.text.lines().enumerate() {
        let is_comment = markers.iter().any(|marker| line.trim_start().starts_with(marker));
        // The row of a table cannot be wrapped.
        let is_table_row = line.ends_with('|');
        if is_comment && !is_table_row && line.chars().count() > COLUMNS_MAX {
            found.push(
                file.finding(index + 1, format!("wrap the comment at {COLUMNS_MAX} columns")),
            );
        }
    }
    found
}

/// Finds parameters such as `(a, b): (A, B)`, which hide arguments from clippy's limit.
pub(super) fn has_no_tuple_parameters(file: &File<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut is_signature = false;
    // For each open bracket, whether a name stands before it, as in `State(state): State<Web>`.
    let mut named = Vec::new();
    for three in file.tokens.windows(3) {
        match [three[0].text, three[1].text, three[2].text] {
            ["fn", name, _] if name != "(" => is_signature = true,
            [before, "(", _] => named.push(!matches!(before, "(" | "," | "&")),
            [_, ")", after] => {
                let is_tuple = named.pop() == Some(false);
                if is_signature && is_tuple && after == ":" {
                    found.push(file.finding(
                        three[1].line,
                        "a tuple of parameters: pass them singly or as a struct",
                    ));
                }
            }
            [_, "{" | ";", _] if named.is_empty() => is_signature = false,
            _ => {}
        }
    }
    found
}

/// Finds `.for_each`, which hides whether a side effect is repeated or conditional.
pub(super) fn has_no_for_each(file: &File<'_>) -> Vec<Finding> {
    let calls = file
        .tokens
        .windows(2)
        .filter(|pair| matches!([pair[0].text, pair[1].text], ["." | "::", "for_each"]));
    calls
        .map(|pair| {
            file.finding(pair[1].line, "`for_each`: use `for`, or `if let` for an `Option`")
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::rules_broken;

    #[test]
    fn a_file_without_a_header_is_found() {
        let found = rules_broken("gossip/src/probe.rs", "use std::fmt;\n");
        assert_eq!(found.len(), 1);
        assert!(found[0].starts_with("1: has no"), "{found:?}");
    }

    #[test]
    fn only_lines_of_code_before_the_unit_tests_count() {
        let long = |before: usize, after: usize| {
            let paragraphs = |count| "\n// Why.\nuse a;\n".repeat(count);
            format!(
                "//! x\n{}#[cfg(test)]\nmod tests {{\n{}}}",
                paragraphs(before),
                paragraphs(after)
            )
        };
        assert_eq!(rules_broken("gossip/src/probe.rs", &long(800, 800)), Vec::<String>::new());
        assert!(rules_broken("gossip/src/probe.rs", &long(801, 0))[0].contains("has 801 lines"));
    }

    #[test]
    fn a_comment_beyond_100_columns_is_found_unless_it_is_a_table() {
        let broken =
            |path: &str, line: String| rules_broken(path, &format!("//! x\n{line}\n")).len();
        assert_eq!(broken("gossip/src/probe.rs", format!("  // {}", "é".repeat(95))), 0);
        assert_eq!(broken("gossip/src/probe.rs", format!("  // {}", "a".repeat(96))), 1);
        assert_eq!(broken("gossip/src/probe.rs", format!("// | {} |", "a".repeat(100))), 0);
        assert_eq!(broken("examples/a.ts", format!(" * {}", "a".repeat(100))), 1);
        assert_eq!(broken("examples/a.py", format!("# {}", "a".repeat(100))), 1);
    }

    #[test]
    fn tuples_of_parameters_are_found_in_functions_but_not_in_closures() {
        let broken =
            |code: &str| rules_broken("gossip/src/probe.rs", &format!("//! x\n{code}\n")).len();
        assert_eq!(broken("fn f((a, b): (A, B), C { c }: C, &(d, e): &(D, E)) {}"), 2);
        assert_eq!(
            broken("fn f(State(a): State<A>, pair: (B, C)) { g(|x, (a, b): (A, B)| a); }"),
            0
        );
    }

    #[test]
    fn for_each_is_found_but_not_try_for_each() {
        let broken =
            |code: &str| rules_broken("gossip/src/probe.rs", &format!("//! x\n{code}\n")).len();
        assert_eq!(broken("fn f() { a.iter().for_each(g); Iterator::for_each(b, g); }"), 2);
        assert_eq!(broken("fn f() -> R { a.iter().try_for_each(g) }"), 0);
    }
}
