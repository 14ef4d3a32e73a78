//! Refuses a table in which text follows a closing quote (RFC 4180 §2).
//!
//! Why: the reader of tables accepts such text. After one stray quote, it would take the following rows for a part of that cell.

use std::io::{self, Read};

use super::decoding::invalid;

/// Passes a table on, and checks its quotes.
pub(super) struct CheckedQuotes<R> {
    text: R,
    delimiter: u8,
    part: CellPart,
    line: u64,
    /// The line on which the latest cell has begun.
    cell_line: u64,
}

#[derive(Clone, Copy)]
enum CellPart {
    Start,
    Plain,
    Quoted,
    /// After a quote that closes the cell, unless a second one follows.
    AfterQuote,
}

impl<R> CheckedQuotes<R> {
    pub(super) const fn new(text: R, delimiter: u8) -> Self {
        Self { text, delimiter, part: CellPart::Start, line: 1, cell_line: 1 }
    }

    fn check(&mut self, byte: u8) -> io::Result<()> {
        self.line += u64::from(byte == b'\n');
        self.part = match (self.part, byte) {
            (CellPart::Quoted, b'"') | (CellPart::AfterQuote, b'\r') => CellPart::AfterQuote,
            (CellPart::Quoted, _) | (CellPart::Start | CellPart::AfterQuote, b'"') => CellPart::Quoted,
            _ if byte == self.delimiter || byte == b'\n' => {
                self.cell_line = self.line;
                CellPart::Start
            }
            (CellPart::Start | CellPart::Plain, _) => CellPart::Plain,
            (CellPart::AfterQuote, _) => {
                let remedy = "put quotes around the whole cell, and write a quote inside it twice";
                return Err(invalid(format!("line {}: text follows the quotes of a cell; {remedy}", self.cell_line)));
            }
        };
        Ok(())
    }
}

impl<R: Read> Read for CheckedQuotes<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.text.read(buffer)?;
        buffer[..count].iter().try_for_each(|byte| self.check(*byte))?;
        Ok(count)
    }
}
