//! Splits Rust code into tokens (words and punctuation) and comments, and leaves out literals.
//!
//! Shape: `proc_macro2` reads the code, and its trees become flat lists. That is enough to find a
//! path (`crate::ring::Ring`), a definition or a macro call. Comments are the text between two
//! tokens.
//! Invariant: a token's text is a slice of the file, and its line is the line in the file.

use proc_macro2::{Span, TokenStream, TokenTree};

/// The pieces of a file, each list in order.
#[derive(Debug, Default)]
pub(super) struct Code<'a> {
    /// Words, `::`, and other single characters.
    pub(super) tokens: Vec<Token<'a>>,
    /// One piece for each line of a comment.
    pub(super) comments: Vec<Token<'a>>,
}

/// A piece of a file, and the line on which it begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Token<'a> {
    pub(super) text: &'a str,
    pub(super) line: usize,
}

impl<'a> Code<'a> {
    /// Returns `None` if a bracket, comment or literal is not closed.
    pub(super) fn read(text: &'a str) -> Option<Self> {
        let mut spans = Vec::new();
        flatten(text.parse().ok()?, text, &mut spans);

        let mut code = Self::default();
        let mut end = 0;
        let mut line = 1;
        for (span, is_literal) in spans {
            let range = span.byte_range();
            code.add_comments(&text[end..range.start], line);
            end = range.end;
            line = span.end().line;
            if !is_literal {
                code.tokens.push(Token { text: &text[range], line: span.start().line });
            }
        }
        code.add_comments(&text[end..], line);
        Some(code)
    }

    fn add_comments(&mut self, gap: &'a str, first_line: usize) {
        let lines =
            gap.lines().zip(first_line..).map(|(text, line)| Token { text: text.trim(), line });
        self.comments.extend(lines.filter(|comment| !comment.text.is_empty()));
    }
}

/// Appends the place of each token in `text`, and whether the token is a literal.
fn flatten(stream: TokenStream, text: &str, spans: &mut Vec<(Span, bool)>) {
    let mut trees = stream.into_iter();
    while let Some(tree) = trees.next() {
        let span = tree.span();
        let rest = &text[span.byte_range().start..];
        match tree {
            // The library makes attributes of doc comments.
            _ if rest.starts_with("//") || rest.starts_with("/*") => {}
            TokenTree::Group(group) => {
                spans.push((group.span_open(), false));
                flatten(group.stream(), text, spans);
                spans.push((group.span_close(), false));
            }
            TokenTree::Punct(_) if rest.starts_with("::") => {
                spans.extend(
                    trees
                        .next()
                        .and_then(|second| span.join(second.span()))
                        .map(|both| (both, false)),
                );
            }
            TokenTree::Ident(_) | TokenTree::Punct(_) => spans.push((span, false)),
            TokenTree::Literal(_) => spans.push((span, true)),
        }
    }
}

/// Returns the line of the `#[cfg(test)]` before the unit tests in this file; `usize::MAX` if there
/// are none.
pub(super) fn tests_line(text: &str) -> usize {
    let mut lines = text.lines().zip(text.lines().skip(1));
    let before = lines.position(|(this, next)| {
        this == "#[cfg(test)]" && next.starts_with("mod ") && next.ends_with('{')
    });
    before.map_or(usize::MAX, |index| index + 1)
}

/// Returns the first names after `tokens[at]`: the name itself, or every name at the top level of a
/// `{...}` group.
pub(super) fn names_at<'a>(tokens: &'a [Token<'a>], at: usize) -> Vec<Token<'a>> {
    match tokens.get(at) {
        Some(first) if first.text != "{" => vec![*first],
        _ => group_names(tokens, at),
    }
}

fn group_names<'a>(tokens: &'a [Token<'a>], at: usize) -> Vec<Token<'a>> {
    let mut names = Vec::new();
    let mut depth = 0_usize;
    for pair in tokens[at.min(tokens.len())..].windows(2) {
        match pair[0].text {
            "{" => depth += 1,
            "}" if depth == 1 => break,
            "}" => depth -= 1,
            _ => {}
        }
        if depth == 1 && matches!(pair[0].text, "{" | ",") && pair[1].text != "}" {
            names.push(pair[1]);
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tokens(text: &str) -> Vec<Token<'_>> {
        Code::read(text).unwrap().tokens
    }

    fn words(text: &str) -> Vec<&str> {
        tokens(text).into_iter().map(|token| token.text).collect()
    }

    #[test]
    fn comments_and_literals_are_not_tokens() {
        assert_eq!(words("a /* b /* c */ d */ e // f\n//! g\nh"), ["a", "e", "h"]);
        assert_eq!(words(r#"a("b \" c", 'd', '\'', "e")"#), ["a", "(", ",", ",", ",", ")"]);
        assert_eq!(words(r##"r#"a " b"# c br"\" d"##), ["c", "d"]);
    }

    #[test]
    fn comments_are_found_with_their_lines_and_not_in_literals() {
        let found = Code::read("//! a\nlet x = \"// b\";\n/* c\n */ // d\n").unwrap().comments;
        assert_eq!(
            found.iter().map(|c| (c.text, c.line)).collect::<Vec<_>>(),
            [("//! a", 1), ("/* c", 3), ("*/ // d", 4)]
        );
    }

    #[test]
    fn lifetimes_are_not_literals() {
        assert_eq!(
            words("fn f<'a>(x: &'a str) {}").join(" "),
            "fn f < ' a > ( x : & ' a str ) { }"
        );
    }

    #[test]
    fn tokens_know_their_line() {
        assert_eq!(
            tokens("a\n\"x\ny\"\nb::c").iter().map(|t| (t.text, t.line)).collect::<Vec<_>>(),
            [("a", 1), ("b", 4), ("::", 4), ("c", 4)]
        );
    }

    #[test]
    fn a_group_gives_its_top_names() {
        let tokens = tokens("use crate::{ring::{A, b::C}, storage::Row, node};");
        let names: Vec<_> = names_at(&tokens, 3).iter().map(|t| t.text).collect();
        assert_eq!(names, ["ring", "storage", "node"]);
    }

    #[test]
    fn unit_tests_begin_at_their_attribute() {
        assert_eq!(tests_line("//! x\n#[cfg(test)]\nfn f() {}\n#[cfg(test)]\nmod tests {\n"), 4);
        assert_eq!(tests_line("//! x\n#[cfg(test)]\nmod tests;\nfn f() {}\n"), usize::MAX);
        assert_eq!(tests_line("//! x\n"), usize::MAX);
    }
}
