//! English: comments and messages name their subject, and do not use a pronoun in its place.
//!
//! Units: words of a file's comments, without code in backticks. A few vague words are allowed in
//! comments, but none in messages (strings with a space, outside tests).

use super::{File, Finding};

/// Words that stand where a comment should name the client, the node or the caller.
const VAGUE: &[&str] = &[
    "who",
    "whom",
    "whoever",
    "whatever",
    "somebody",
    "someone",
    "nobody",
    "anybody",
    "everybody",
    "he",
    "him",
    "his",
];
/// Vague words allowed in 1,000 words of comments. Other Rust databases have 0.1 to 0.7.
const VAGUE_PER_1000: usize = 2;
/// Vague words allowed in a file with few comments.
const VAGUE_MIN: usize = 1;
/// Words after "is no" that make it correct English: "is no longer".
const COMPARISONS: &[&str] = &["longer", "more", "less", "older", "newer"];

pub(super) fn names_its_subjects(file: &File<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    for literal in &file.literals {
        if literal.text.contains(' ') && !file.is_test(literal.line) {
            found.extend(
                message_fault(&words(literal.text)).map(|fault| file.finding(literal.line, fault)),
            );
        }
    }

    let comments: Vec<_> = file
        .comments
        .iter()
        .flat_map(|text| words(text.text).into_iter().map(|word| (text.line, word)))
        .collect();
    let count = comments.len();
    let vague: Vec<_> = comments.into_iter().filter(|(_, word)| is_vague(word)).collect();
    let allowed = (count * VAGUE_PER_1000 / 1000).max(VAGUE_MIN);
    if vague.len() > allowed {
        let rule = |word| {
            format!(
                "`{word}` in a comment: name the node, client or caller ({allowed} allowed here)"
            )
        };
        found.extend(vague.into_iter().map(|(line, word)| file.finding(line, rule(word))));
    }
    found
}

/// Returns what is wrong with the words of an error or a log line.
fn message_fault(words: &[String]) -> Option<String> {
    if let Some(word) = words.iter().find(is_vague) {
        return Some(format!("`{word}` in a message: name the node, client or caller"));
    }
    let denies = |three: &[String]| {
        three[0] != "there" && three[1] == "is" && three[2] == "no" // "there is no room" is correct English
    };
    let is_comparison =
        |at: usize| words.get(at).is_some_and(|word| COMPARISONS.contains(&word.as_str()));
    let padded: Vec<_> = [String::new()].into_iter().chain(words.iter().cloned()).collect();
    let at = padded.windows(3).position(denies)?;
    (!is_comparison(at + 2))
        .then(|| "`is no ...` in a message: say \"invalid ...\" or \"is not a ...\"".into())
}

fn is_vague(word: &impl AsRef<str>) -> bool {
    VAGUE.contains(&word.as_ref())
}

/// Returns the words of a text in lower case, without code in backticks.
fn words(text: &str) -> Vec<String> {
    let prose: Vec<_> = text.split('`').step_by(2).collect();
    let words = prose.iter().flat_map(|part| part.split(|c: char| !c.is_alphabetic()));
    words.filter(|word| !word.is_empty()).map(str::to_lowercase).collect()
}

#[cfg(test)]
mod tests {
    use super::super::rules_broken;

    #[test]
    fn pronouns_without_a_noun_are_found_in_comments() {
        let found = rules_broken(
            "gossip/src/probe.rs",
            "//! Who asks.\n\n/// Whether he may.\nfn may() {}\n",
        );
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].starts_with("1: `who`") && found[1].starts_with("3: `he`"), "{found:?}");
    }

    #[test]
    fn few_pronouns_and_code_are_allowed_in_comments() {
        assert!(
            rules_broken("gossip/src/probe.rs", "//! An operator who asks, `who`.\n").is_empty()
        );
        let long = |count: usize| format!("{}//! who, who, who\n", "//! node\n".repeat(count));
        assert_eq!(rules_broken("gossip/src/probe.rs", &long(1000)).len(), 3);
        assert_eq!(rules_broken("gossip/src/probe.rs", &long(1500)), Vec::<String>::new());
    }

    #[test]
    fn messages_have_no_pronouns_and_no_translated_negation() {
        let broken = |message: &str| {
            let text = format!(
                "//! Ring.\nfn f() {{ error(\"{message}\") }}\n#[cfg(test)]\nmod tests {{\n\"who is no\"}}"
            );
            rules_broken("node/core/src/cluster/ring.rs", &text)
        };
        assert!(broken("nobody answered")[0].starts_with("2: `nobody`"));
        assert!(broken("{x} is no address")[0].starts_with("2: `is no ...`"));
        for good in
            ["who", "invalid address `who`", "there is no room", "the node is no longer a member"]
        {
            assert_eq!(broken(good), Vec::<String>::new(), "{good}");
        }
    }
}
