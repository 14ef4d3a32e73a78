//! Citations: all files, sections and tests that comments and pages refer to must exist.
//!
//! Shape: in Markdown, a citation is a link. In all other files it is a path from the root, such as
//! `docs/design/layouts.md#placement`; in Rust only comments are searched. The pages in docs/design
//! also name the tests of their rules. Source for the names of sections: the anchors that GitHub
//! makes from headings.

use std::collections::{BTreeMap, BTreeSet};

use super::{File, Finding};

/// Returns the citations of things that do not exist. `files` are all files of the repository.
pub(super) fn unresolved(files: &[File<'_>]) -> Vec<Finding> {
    let repository = Repository::of(files);
    let mut found = Vec::new();
    for file in files {
        let dead = citations(file).into_iter().filter(|(_, citation)| !repository.has(citation));
        found.extend(dead.map(|(line, citation)| {
            file.finding(line, format!("`{citation}` is not a file or section"))
        }));
        if file.path.starts_with("docs/design/") {
            let missing =
                tests_named(file.text).filter(|(_, name)| !repository.names.contains(name));
            found.extend(
                missing
                    .map(|(line, name)| file.finding(line, format!("there is no test `{name}`"))),
            );
        }
    }
    found
}

/// Everything that can be cited.
struct Repository<'a> {
    /// Every file, with the names of its sections.
    files: BTreeMap<&'a str, BTreeSet<String>>,
    /// Every word in Rust code, which includes the names of all tests.
    names: BTreeSet<&'a str>,
}

impl<'a> Repository<'a> {
    fn of(files: &[File<'a>]) -> Self {
        Self {
            files: files.iter().map(|file| (file.path, sections(file.path, file.text))).collect(),
            names: files.iter().flat_map(|file| &file.tokens).map(|token| token.text).collect(),
        }
    }

    fn has(&self, citation: &str) -> bool {
        let (path, section) = citation.split_once('#').unwrap_or((citation, ""));
        let is_inside =
            |file: &str| file.strip_prefix(path).is_some_and(|rest| rest.starts_with('/'));
        match self.files.get(path) {
            Some(sections) => section.is_empty() || sections.contains(section),
            None => section.is_empty() && self.files.keys().any(|file| is_inside(file)),
        }
    }
}

/// Returns the citations in a file as paths from the root, with their lines.
fn citations(File { path, text, comments, .. }: &File<'_>) -> Vec<(usize, String)> {
    if path.ends_with(".md") {
        return links(text).map(|(line, target)| (line, from_root(path, target))).collect();
    }
    if path.ends_with(".rs") {
        return comments.iter().flat_map(|comment| paths(comment.text, comment.line)).collect();
    }
    paths(text, 1).collect()
}

/// Returns the words that are paths in the folder `docs`, or names of pages in capitals, such as
/// ARCHITECTURE.md.
fn paths(text: &str, first_line: usize) -> impl Iterator<Item = (usize, String)> {
    let is_part = |c: char| c.is_alphanumeric() || matches!(c, '/' | '.' | '_' | '-' | '#');
    let is_citation = |word: &&str| {
        let name = word.rsplit_once('/').map_or(*word, |(_, name)| name);
        let is_page = name.starts_with(char::is_uppercase) && name.contains(".md");
        // Other words that begin like this are addresses in the keyspace `docs`.
        let is_in_docs = word.starts_with("docs/") && name.contains('.');
        let is_from_root = !["/", "./", "../"].iter().any(|start| word.starts_with(start));
        is_in_docs || (is_page && is_from_root)
    };
    text.lines().enumerate().flat_map(move |(index, line)| {
        let words = line
            .split(move |c| !is_part(c))
            .map(|word| word.trim_end_matches('.'))
            .filter(is_citation);
        words.map(move |word| (first_line + index, word.to_owned()))
    })
}

/// Returns the targets of links to files of the repository.
fn links(text: &str) -> impl Iterator<Item = (usize, &str)> {
    prose(text).flat_map(|(line, words)| {
        let targets = words.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
        targets.filter(|target| !target.contains(':')).map(move |target| (line, target))
    })
}

/// Returns the names in backquotes that have as many words as the name of a test.
fn tests_named(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let is_test = |name: &&str| {
        let is_name =
            name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
        is_name && name.matches('_').count() >= TEST_UNDERSCORES_MIN
    };
    prose(text).flat_map(move |(line, words)| {
        words.split('`').skip(1).step_by(2).filter(is_test).map(move |name| (line, name))
    })
}

/// Returns the lines outside of code blocks, with their numbers from 1.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_code = false;
    text.lines().enumerate().filter_map(move |(index, line)| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        (!is_code && !is_fence).then_some((index + 1, line))
    })
}

/// Returns the names of a page's sections. `## A server's settings` is `a-servers-settings`.
fn sections(path: &str, text: &str) -> BTreeSet<String> {
    if !path.ends_with(".md") {
        return BTreeSet::new();
    }
    let titles = prose(text).filter(|(_, line)| line.starts_with('#'));
    let kept = |c: &char| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_');
    let name = |title: &str| {
        title.to_lowercase().chars().filter(kept).map(|c| if c == ' ' { '-' } else { c }).collect()
    };
    titles.map(|(_, line)| name(line.trim_start_matches('#').trim())).collect()
}

/// Returns the path from the root for a link in the page `from`.
fn from_root(from: &str, target: &str) -> String {
    if target.starts_with('#') {
        return format!("{from}{target}");
    }
    let mut parts: Vec<&str> = from.split('/').collect();
    parts.pop();
    for part in target.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}

/// Smallest number of words in the name of a test. Functions and settings, which pages mention too,
/// have shorter names.
const TEST_UNDERSCORES_MIN: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;

    fn found(path: &str, text: &str) -> Vec<String> {
        let page = "# Rings\n## What's a ring?\n```\n# no heading\n```\n";
        let files = [
            ("docs/design/rings.md", page),
            ("tests/ring.rs", "fn a_ring_has_no_end() {}"),
            (path, text),
        ];
        let files = files.map(|(path, text)| File::new(path, text));
        unresolved(&files).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_comment_that_cites_a_missing_file_or_section_is_found() {
        let code = "//! Source: docs/design/rings.md#whats-a-ring.\n// See docs/design/rings.md.\n";
        assert_eq!(found("node/core/src/cluster/ring.rs", code), Vec::<String>::new());
        for dead in ["docs/design/rings.md#no-heading", "docs/design/squares.md", "RINGS.md"] {
            let expected =
                format!("node/core/src/cluster/ring.rs:2: `{dead}` is not a file or section");
            assert_eq!(
                found("node/core/src/cluster/ring.rs", &format!("//! x\n// See {dead}.\n")),
                [expected]
            );
        }
        assert!(
            found(
                "node/core/src/cluster/ring.rs",
                "let x = \"docs/none.md\"; // https://example.org/docs/none.md"
            )
            .is_empty()
        );
        assert_eq!(found("scripts/a", "# See .github/RINGS.md, not ../RINGS.md.").len(), 1);
        assert!(found("examples/a.py", "shoal.get('docs/todos/7')").is_empty());
        assert_eq!(found("deploy/alerts.yml", "runbook: docs/none.md").len(), 1);
    }

    #[test]
    fn a_link_to_a_missing_file_or_section_is_found() {
        let good =
            "# A\n[a](#a) [b](design/rings.md#rings) [c](design) [d](https://example.org/x.md)\n";
        assert_eq!(found("docs/a.md", good), Vec::<String>::new());
        for dead in ["#b", "rings.md", "../design/rings.md", "design/rings.md#squares"] {
            assert_eq!(found("docs/a.md", &format!("# A\n[a]({dead})\n")).len(), 1, "{dead}");
        }
    }

    #[test]
    fn a_page_that_names_a_missing_test_is_found() {
        assert!(found("docs/design/a.md", "Test: `a_ring_has_no_end`, not `a_ring`.").is_empty());
        assert_eq!(found("docs/design/a.md", "Test: `a_ring_has_an_end`.").len(), 1);
        assert!(found("docs/other.md", "The setting `a_ring_has_an_end`.").is_empty());
    }
}
