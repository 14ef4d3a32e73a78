//! The output of a command: data on standard output, notes on standard error.
//!
//! A terminal gets JSON that is indented and coloured. A pipe or a file gets the data as it is.
//!
//! Invariants:
//! - A missing reader causes no panic. On standard output it is an error that ends the command; on
//!   standard error it is ignored.
//! - The only escape sequences that reach a terminal are the colours that this module adds. Stored
//!   data can contain others, to hide or fake lines or to set the clipboard. So every method
//!   escapes control characters first, and adds colours afterwards.

use std::fmt;
use std::io::{self, BufWriter, IsTerminal, Write};

use clap::builder::styling::Style;
use console::{Term, measure_text_width};
use serde::Serialize;

use super::environment::allows_colour;
use super::failure::Failure;
use super::json::JsonLayout;
use super::log::escaped;
use super::{queued, table};

/// Standard output.
pub(crate) struct Output {
    json: bool,
    is_terminal: bool,
    is_coloured: bool,
    stdout: BufWriter<Box<dyn Write + Send>>,
}

impl Output {
    pub(crate) fn new(json: bool) -> Self {
        let is_terminal = io::stdout().is_terminal();
        Self {
            json,
            is_terminal,
            is_coloured: is_terminal && allows_colour(),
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

    /// Prints one or more lines.
    pub(crate) fn line(&mut self, line: impl fmt::Display) -> Result<(), Failure> {
        if !self.is_terminal() {
            return Ok(writeln!(self.stdout, "{line}")?);
        }
        Ok(writeln!(self.stdout, "{}", escape_controls(&line.to_string()))?)
    }

    /// Prints bytes without a line end. A terminal gets them as text.
    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        if !self.is_terminal() {
            return Ok(self.stdout.write_all(bytes)?);
        }
        Ok(self.stdout.write_all(escape_controls(&String::from_utf8_lossy(bytes)).as_bytes())?)
    }

    /// Prints a JSON document: on its own line, or indented on a terminal.
    pub(crate) fn document(&mut self, document: &impl Serialize) -> Result<(), Failure> {
        if self.is_terminal() {
            return self.json(&serde_json::to_string(document).map_err(io::Error::from)?);
        }
        serde_json::to_writer(&mut self.stdout, document).map_err(io::Error::from)?;
        Ok(self.stdout.write_all(b"\n")?)
    }

    /// Prints the text of a JSON document in the same way. Text that is not JSON is a plain line.
    pub(crate) fn json(&mut self, text: &str) -> Result<(), Failure> {
        match self.laid_out(text, true) {
            Some(shown) => Ok(writeln!(self.stdout, "{shown}")?),
            None => self.line(text),
        }
    }

    /// Prints the name of a row, a tab, and its value. On a terminal, JSON stays on that line if it
    /// fits, so that a list of small values is still a list.
    pub(crate) fn row(&mut self, name: &str, value: &str) -> Result<(), Failure> {
        let is_too_wide = self.is_terminal()
            && (measure_text_width(name) + 1).next_multiple_of(TAB_WIDTH)
                + measure_text_width(value)
                > screen_width();
        match self.laid_out(value, is_too_wide) {
            Some(shown) => Ok(writeln!(self.stdout, "{}\t{shown}", escaped(name))?),
            None => self.line(format_args!("{name}\t{value}")),
        }
    }

    /// Returns JSON as a terminal shows it; `None` for other text, and without a terminal.
    fn laid_out(&self, text: &str, is_indented: bool) -> Option<String> {
        let layout = JsonLayout { is_indented, is_coloured: self.is_coloured };
        if self.is_terminal() { layout.apply(text) } else { None }
    }

    /// Prints a table; the first row holds the column heads. Control characters in cells are
    /// escaped.
    pub(crate) fn table(&mut self, rows: &[Vec<String>]) -> Result<(), Failure> {
        self.escaped_table(&escape_cells(rows))
    }

    /// Prints a table that is cut to the width of the terminal, if there is one. Returns the number
    /// of columns that had no room.
    pub(crate) fn fitted_table(&mut self, rows: &[Vec<String>]) -> Result<usize, Failure> {
        let mut rows = escape_cells(rows);
        let left_out = if self.is_terminal() { table::fit(&mut rows, screen_width()) } else { 0 };
        self.escaped_table(&rows)?;
        Ok(left_out)
    }

    fn escaped_table(&mut self, rows: &[Vec<String>]) -> Result<(), Failure> {
        // A script that cuts columns out of the lines counts characters, whatever their width.
        let width_of: fn(&str) -> usize =
            if self.is_terminal() { measure_text_width } else { |cell| cell.chars().count() };
        for (index, line) in table::lines(rows, width_of).iter().enumerate() {
            let is_bold = index == 0 && self.is_coloured;
            let style = if is_bold { Style::new().bold() } else { Style::new() };
            writeln!(self.stdout, "{style}{line}{style:#}")?;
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
pub(crate) fn escape_controls(text: &str) -> String {
    text.split_inclusive(['\n', '\t'])
        .map(|part| {
            let end = part.len() - usize::from(part.ends_with(['\n', '\t']));
            escaped(&part[..end]) + &part[end..]
        })
        .collect()
}

fn escape_cells(rows: &[Vec<String>]) -> Vec<Vec<String>> {
    rows.iter().map(|row| row.iter().map(|cell| escaped(cell)).collect()).collect()
}

/// Returns the columns of the terminal at this moment, or 80 if it does not tell.
fn screen_width() -> usize {
    let (_, columns) = Term::stdout().size();
    columns.into()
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

/// The columns between the tab stops of a terminal.
const TAB_WIDTH: usize = 8;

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
