//! The output of a command: data on standard output, notes on standard error.
//!
//! Invariant: a missing reader causes no panic. On standard output it is an error that ends the
//! command; on standard error it is ignored.

use std::fmt;
use std::io::{self, BufWriter, IsTerminal, Write};

use serde::Serialize;
use shoal_protocol::access::is_formatting;

use super::failure::Failure;
use super::log::escaped;
use super::queued;

/// Standard output.
pub(crate) struct Output {
    json: bool,
    is_terminal: bool,
    stdout: BufWriter<Box<dyn Write + Send>>,
}

impl Output {
    pub(crate) fn new(json: bool) -> Self {
        Self {
            json,
            is_terminal: io::stdout().is_terminal(),
            stdout: BufWriter::new(Box::new(io::stdout())),
        }
    }

    /// Puts queues before standard output and standard error, so that printing never waits for a
    /// reader.
    pub(crate) fn never_block(&mut self) {
        queued::queue_stderr();
        self.stdout = BufWriter::new(Box::new(queued::queue(io::stdout())));
    }

    /// Whether JSON was requested.
    pub(crate) const fn is_json(&self) -> bool {
        self.json
    }

    /// Whether the output goes to a terminal.
    pub(crate) const fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    /// Prints one or more lines. On a terminal, control characters are escaped: values can contain
    /// them to hide or fake other lines.
    pub(crate) fn line(&mut self, line: impl fmt::Display) -> Result<(), Failure> {
        if !self.is_terminal() {
            return Ok(writeln!(self.stdout, "{line}")?);
        }
        Ok(writeln!(self.stdout, "{}", escape_controls(&line.to_string()))?)
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        Ok(self.stdout.write_all(bytes)?)
    }

    /// Prints a JSON document on its own line. On a terminal, all control characters are escaped.
    pub(crate) fn document(&mut self, document: &impl Serialize) -> Result<(), Failure> {
        if self.is_terminal() {
            let text = serde_json::to_string(document).map_err(io::Error::from)?;
            return Ok(writeln!(self.stdout, "{}", escape_controls_in_json(&text))?);
        }
        serde_json::to_writer(&mut self.stdout, document).map_err(io::Error::from)?;
        Ok(self.stdout.write_all(b"\n")?)
    }

    /// Prints a table; the first row holds the column heads. Control characters in cells are
    /// escaped.
    pub(crate) fn table(&mut self, rows: &[Vec<String>]) -> Result<(), Failure> {
        let rows: Vec<Vec<String>> =
            rows.iter().map(|row| row.iter().map(|cell| escaped(cell)).collect()).collect();
        let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
        let width = |column: usize| {
            rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max()
        };
        let widths: Vec<usize> = (0..columns).map(|column| width(column).unwrap_or(0)).collect();
        for row in &rows {
            let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}"));
            self.line(cells.collect::<Vec<_>>().join("  ").trim_end())?;
        }
        Ok(())
    }

    /// Writes the buffered output, so that a reader sees it at once.
    pub(crate) fn flush(&mut self) -> Result<(), Failure> {
        Ok(self.stdout.flush()?)
    }

    pub(crate) fn finish(&mut self) -> Result<(), Failure> {
        self.flush()
    }
}

/// Escapes all control characters except line ends and tabs.
fn escape_controls(text: &str) -> String {
    text.split_inclusive(['\n', '\t'])
        .map(|part| {
            let end = part.len() - usize::from(part.ends_with(['\n', '\t']));
            escaped(&part[..end]) + &part[end..]
        })
        .collect()
}

/// Escapes the control characters that JSON allows in strings. Between the values of stored JSON,
/// white space stays.
fn escape_controls_in_json(text: &str) -> String {
    let is_harmful = |c: char| is_formatting(c) && !c.is_ascii_whitespace();
    text.chars()
        .map(|c| if is_harmful(c) { format!("\\u{:04x}", u32::from(c)) } else { c.into() })
        .collect()
}

/// Prints a note on standard error. Control characters are escaped, because a note can quote what a
/// client has stored.
pub(crate) fn note(remark: impl fmt::Display) {
    queued::write_stderr(&escape_controls(&format!("{remark}\n")));
}

/// Asks the user, and returns whether the response is yes. Without a terminal it is no.
pub(crate) fn confirms(question: impl fmt::Display) -> Result<bool, Failure> {
    let mut response = String::new();
    if io::stdin().is_terminal() {
        note(format_args!("{question} [y/N]"));
        io::stdin().read_line(&mut response)?;
    }
    Ok(matches!(response.trim(), "y" | "Y" | "yes"))
}

/// Formats a number with a noun whose plural ends in `s`: `1 key`, `2 keys`.
pub(crate) fn plural(count: impl fmt::Display, noun: &str) -> String {
    plural_as(count, noun, &format!("{noun}s"))
}

/// Formats a number with the words that agree with it: `1 key holds`, `2 keys hold`.
pub(crate) fn plural_as(count: impl fmt::Display, one: &str, several: &str) -> String {
    let count = count.to_string();
    format!("{count} {}", if count == "1" { one } else { several })
}

/// Shortens a text to at most `chars_max` characters on one line.
pub(crate) fn excerpt(text: &str, chars_max: usize) -> String {
    let line: String =
        text.chars().map(|c| if c.is_control() { ' ' } else { c }).take(chars_max).collect();
    if line.len() < text.len() { format!("{line}...") } else { line }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(
            escape_controls("a\tb\n\u{1b}[2J\u{9b}1m\r\n"),
            "a\tb\n\\u{1b}[2J\\u{9b}1m\\r\n"
        );
    }

    #[test]
    fn json_for_a_terminal_has_no_control_characters_and_the_same_value() {
        let text = "ö\u{9b}2J\u{202e}\u{7f}\n";
        let shown = escape_controls_in_json(&serde_json::to_string(text).unwrap());
        assert!(!shown.contains(is_formatting), "{shown:?}");
        assert_eq!(serde_json::from_str::<String>(&shown).unwrap(), text);
    }

    #[test]
    fn only_one_is_singular() {
        assert_eq!(
            [0, 1, 2, 11].map(|count| plural(count, "key")),
            ["0 keys", "1 key", "2 keys", "11 keys"]
        );
    }

    #[test]
    fn an_excerpt_is_one_short_line() {
        assert_eq!(excerpt("a\nb", 9), "a b");
        assert_eq!(excerpt("äöü", 2), "äö...");
    }
}
