//! Bindings: each `let` names one value.
//!
//! Why: in `let (a, b) = (x, y);` the reader must pair names and values by counting.
//! A `let` may still take apart a value that exists, choose several values by one `if` or `match`,
//! or test several with `else`. What it may not do is build a tuple or an array only to take it
//! apart.

use super::code::Token;
use super::{File, Finding};

/// Finds `let (a, b) = (x, y);`, `let [a, b] = [x, y];` and `let [a, b] = [x, y].map(f);`.
pub(super) fn each_let_binds_one_value(file: &File<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    for (at, token) in file.tokens.iter().enumerate() {
        if token.text == "let" && binds_several_values(&file.tokens[at + 1..]) {
            found.push(
                file.finding(token.line, "several bindings in one `let`: write one `let` for each"),
            );
        }
    }
    found
}

/// Checks the tokens that follow a `let`.
fn binds_several_values(tokens: &[Token<'_>]) -> bool {
    let parts = top_level(tokens);
    let (pattern, value) = match parts[..] {
        [pattern, "=", ref value @ ..] | [pattern, ":", _, "=", ref value @ ..] => (pattern, value),
        _ => return false,
    };
    matches!((pattern, value), ("(", ["(", ";"]) | ("[", ["[", ";"] | ["[", ".", "map", "(", ";"]))
}

/// Returns the tokens up to the end of the statement. A pair of brackets with all its content
/// counts as the first bracket.
fn top_level<'a>(tokens: &[Token<'a>]) -> Vec<&'a str> {
    let mut parts = Vec::new();
    let mut depth = 0_usize;
    for token in tokens {
        if depth == 0 {
            parts.push(token.text);
        }
        match token.text {
            "(" | "[" | "{" => depth += 1,
            ")" | "]" | "}" | ";" if depth == 0 => break,
            ")" | "]" | "}" => depth -= 1,
            _ => {}
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::super::rules_broken;

    fn broken(statement: &str) -> usize {
        rules_broken("gossip/src/probe.rs", &format!("//! x\nfn f() {{ {statement} }}\n")).len()
    }

    #[test]
    fn a_value_that_is_built_only_to_be_taken_apart_is_found() {
        for statement in [
            "let (a, mut b) = (x, y.len());",
            "let (a, b): (u8, Vec<u8>) = (1, { g(); Vec::new() });",
            "let [a, b] = [1, 2];",
            "let [a, b] = [1, 2].map(|id| { g(); NodeId(id) });",
        ] {
            assert_eq!(broken(statement), 1, "{statement}");
        }
    }

    #[test]
    fn a_let_may_take_apart_choose_or_test_several_values() {
        for statement in [
            "let (a, b) = pair;",
            "let (a, b) = (0..9).partition(is_even);",
            "let [a, b] = nodes.map(name);",
            "let (a, b) = if is_first { (x, y) } else { (y, x) };",
            "let (Some(a), Some(b)) = (x, y) else { return };",
            "if let (Some(a), Some(b)) = (x, y) {};",
            "let pair = (x, y);",
        ] {
            assert_eq!(broken(statement), 0, "{statement}");
        }
    }
}
