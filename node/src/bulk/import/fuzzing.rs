//! Reads the records of an import without a file or a cluster, for tests/fuzz.

use std::io::Read;

use clap::Parser;
use shoal_server::json::record::JsonRecord;

use super::decoding;
use super::formats::{self, FormatOptions};
use super::lines::Lines;
use super::notes::InputNotes;

/// A reader with some options of `shoal import`.
#[derive(Parser)]
#[command(no_binary_name = true)]
pub struct ImportReader {
    #[command(flatten)]
    options: FormatOptions,
}

impl ImportReader {
    /// Parses options such as `--key id`, and panics if they are invalid.
    pub fn new(options: &str) -> Self {
        Self::try_parse_from(options.split_whitespace()).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Returns the valid records at the beginning of a file; `None` if the file is refused.
    pub fn records(&self, file: Box<dyn Read>) -> Option<Vec<JsonRecord>> {
        let text = decoding::text(file, self.options.encoding).ok()?.take(TEXT_BYTES_MAX);
        let notes = InputNotes::default();
        let (lines, form) = formats::lines(Box::new(text), &self.options, &notes).ok()?;
        let mut lines = Lines::new(lines);
        let mut records = Vec::new();
        while let Some(line) = lines.next().ok()? {
            records.extend(line.text.and_then(|text| (form.parse)(&text)).ok().flatten());
        }
        Some(records)
    }
}

/// A small archive can hold a text that takes minutes to read.
const TEXT_BYTES_MAX: u64 = 16 << 10;
