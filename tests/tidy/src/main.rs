//! The rules of this repository that the compiler does not check.
//!
//! Run `cargo run -p shoal-tidy` in the root. This crate uses no other crate of Shoal, so it builds
//! in seconds.
//! Shape: a rule is a function that gets one file, or all of them, and returns findings. Its unit
//! tests give it files that break it. Most rules read tokens without comments and literals
//! (`code`), so they ignore words in sentences. Exceptions to a rule are in a table beside it, each
//! with its reason.

mod bindings;
mod citations;
mod code;
mod layers;
mod manifests;
mod names;
mod omissions;
mod places;
mod repository;
mod shape;
mod traces;

use std::process::ExitCode;
use std::{fmt, fs, io};

use self::code::{Code, Token};

fn main() -> ExitCode {
    match check_repository() {
        Ok(found) if found.is_empty() => return ExitCode::SUCCESS,
        Ok(found) => {
            for finding in found.iter() {
                println!("{finding}");
            }
        }
        Err(error) => {
            eprintln!("tidy: cannot read the repository in the current directory: {error}")
        }
    }
    ExitCode::FAILURE
}

fn check_repository() -> io::Result<Vec<Finding>> {
    let workspace = fs::read_to_string("Cargo.toml")?;
    let texts = repository::files()?;
    let files: Vec<_> = texts.iter().map(|(path, text)| File::new(path, text)).collect();

    let mut found: Vec<_> = files.iter().flat_map(check).collect();
    found.extend(citations::unresolved(&files));
    found.extend(layers::exports_are_imported_from_below(&files));
    found.extend(names::doubled_types(&files));
    found.extend(manifests::unlisted(&workspace, files.iter().map(|file| file.path)));
    found.extend(manifests::untested(&workspace, &files));
    Ok(found)
}

/// A line that breaks a rule.
#[derive(Debug, PartialEq, Eq)]
struct Finding {
    /// Path of the file from the root, with `/`.
    path: String,
    /// Number of the line, counted from 1.
    line: usize,
    /// The broken rule, and what to do instead.
    rule: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.path, self.line, self.rule)
    }
}

/// Returns all findings in one file.
fn check(file: &File<'_>) -> Vec<Finding> {
    let File { path, text, .. } = file;
    let mut found = traces::machine_traces(path, text);
    found.extend(shape::wraps_its_comments(file));
    if path.ends_with("Cargo.toml") {
        found.extend(manifests::inherits_from_workspace(path, text));
        found.extend(manifests::cores_have_no_io(path, text));
    }
    if path.ends_with(".rs") {
        let rules = [
            shape::opens_with_header,
            shape::is_short,
            shape::has_no_tuple_parameters,
            shape::has_no_for_each,
            bindings::each_let_binds_one_value,
            names::file_is_named_for_a_noun,
            names::uses_the_fields_words,
            names::types_and_getters_are_plain,
            omissions::only_listed_last_fields_are_omitted,
            layers::imports_point_downward,
            places::touches_the_machine_only_in_the_host,
            places::selects_in_one_place,
            places::makes_files_in_one_place,
            places::no_test_sleeps_or_is_skipped,
        ];
        found.extend(rules.iter().flat_map(|rule| rule(file)));
    }
    found
}

/// A text file, prepared for the rules. Only Rust files have tokens and comments.
struct File<'a> {
    /// The path from the root.
    path: &'a str,
    text: &'a str,
    tokens: Vec<Token<'a>>,
    comments: Vec<Token<'a>>,
    /// The line on which its unit tests begin; `usize::MAX` if it has none.
    tests_line: usize,
}

impl<'a> File<'a> {
    /// # Panics
    /// If a Rust file has a bracket, comment or literal that is not closed.
    fn new(path: &'a str, text: &'a str) -> Self {
        let code = Code::read(if path.ends_with(".rs") { text } else { "" });
        let Code { tokens, comments } = code.unwrap_or_else(|| panic!("{path}: invalid Rust code"));
        Self { path, text, tokens, comments, tests_line: code::tests_line(text) }
    }

    fn finding(&self, line: usize, rule: impl Into<String>) -> Finding {
        Finding { path: self.path.into(), line, rule: rule.into() }
    }

    /// Returns whether `line` is test code: in a test crate, folder or file, or in the unit tests.
    fn is_test(&self, line: usize) -> bool {
        let whole = self.path.starts_with("tests/")
            || self.path.contains("/tests/")
            || self.path.ends_with("/tests.rs");
        whole || line >= self.tests_line
    }
}

/// Returns all findings in a file with this path and text, as text.
#[cfg(test)]
fn rules_broken(path: &str, text: &str) -> Vec<String> {
    check(&File::new(path, text))
        .into_iter()
        .map(|finding| format!("{}: {}", finding.line, finding.rule))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tidy_file_breaks_no_rule() {
        let text = "//! The ring.\n//! Never a leader; see `thread::sleep`.\n\nuse crate::cluster::ring::placement;\n";
        assert_eq!(rules_broken("node/core/src/cluster/ring.rs", text), Vec::<String>::new());
    }

    #[test]
    fn a_finding_names_file_line_and_rule() {
        let found = check(&File::new(
            "node/core/src/cluster/ring.rs",
            "//! The ring.\nuse crate::node::Input;\n",
        ));
        assert_eq!(found.len(), 1);
        assert!(
            found[0].to_string().starts_with("node/core/src/cluster/ring.rs:2: "),
            "{}",
            found[0]
        );
    }
}
