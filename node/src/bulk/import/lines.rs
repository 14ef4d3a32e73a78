//! Splits a stream into numbered lines and tracks the position after each.
//!
//! Bounds: a line longer than `LINE_BYTES_MAX` is reported and skipped. When an import continues,
//! the hash of all bytes so far proves that the stream still begins with the same bytes.

use std::io::{BufRead, BufReader, Read, Write};

use super::ledger::ImportProgress;
use crate::terminal::failure::{CONFIG, Failure};

/// A stream that is read line by line.
pub(super) struct Lines<R> {
    input: BufReader<R>,
    hasher: blake3::Hasher,
    at: ImportProgress,
    /// The last line and the state before it, for `put_back`.
    last: Vec<u8>,
    before_last: (blake3::Hasher, ImportProgress),
    is_put_back: bool,
    bytes_max: usize,
}

/// A line that is not empty.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NumberedLine {
    /// Counted from 1.
    pub(super) number: u64,
    /// The text without its line end, or the reason why the line cannot be read.
    pub(super) text: Result<String, String>,
}

impl<R: Read> Lines<R> {
    pub(super) fn new(input: R) -> Self {
        let hasher = blake3::Hasher::new();
        let at = ImportProgress::default();
        let before_last = (hasher.clone(), at);
        Self {
            input: BufReader::new(input),
            hasher,
            at,
            last: Vec::new(),
            before_last,
            is_put_back: false,
            bytes_max: LINE_BYTES_MAX,
        }
    }

    /// Reads lines of any length.
    pub(super) fn unlimited(input: R) -> Self {
        Self { bytes_max: usize::MAX, ..Self::new(input) }
    }

    /// Skips the lines that an earlier import has processed.
    pub(super) fn skip(&mut self, progress: &ImportProgress) -> Result<(), Failure> {
        let mut settled = (&mut self.input).take(progress.offset);
        let skipped = std::io::copy(&mut settled, &mut Hashing(&mut self.hasher))?;
        if skipped < progress.offset || *self.hasher.finalize().as_bytes() != progress.prefix {
            return Err(Failure::new(
                CONFIG,
                "the input has changed since the import was interrupted",
            ));
        }
        self.at = ImportProgress {
            offset: progress.offset,
            line: progress.line,
            ..ImportProgress::default()
        };
        Ok(())
    }

    /// Returns the next line that is not empty; `None` at the end.
    pub(super) fn next(&mut self) -> Result<Option<NumberedLine>, Failure> {
        loop {
            if !std::mem::take(&mut self.is_put_back) {
                self.before_last = (self.hasher.clone(), self.at);
                self.last.clear();
                let limit = (self.bytes_max as u64).saturating_add(1);
                (&mut self.input).take(limit).read_until(b'\n', &mut self.last)?;
            }
            if self.last.is_empty() {
                return Ok(None);
            }

            self.hasher.update(&self.last);
            self.at.offset += self.last.len() as u64;
            self.at.line += 1;
            let number = self.at.line;

            if self.last.len() > self.bytes_max {
                self.skip_rest()?;
                let text = Err(format!("the line is longer than {LINE_BYTES_MAX} bytes"));
                return Ok(Some(NumberedLine { number, text }));
            }
            let text = match str::from_utf8(&self.last) {
                Ok(text) if bare(text).is_empty() => continue,
                Ok(text) => Ok(bare(text).to_owned()),
                Err(_) => Err("the line is not UTF-8".to_owned()),
            };
            return Ok(Some(NumberedLine { number, text }));
        }
    }

    /// Makes `next` return the last line again. This does not work for a line that was too long.
    pub(super) fn put_back(&mut self) {
        (self.hasher, self.at) = self.before_last.clone();
        self.is_put_back = true;
    }

    /// Returns the position after the last line.
    pub(super) fn progress(&self) -> ImportProgress {
        ImportProgress { prefix: *self.hasher.finalize().as_bytes(), ..self.at }
    }

    fn skip_rest(&mut self) -> Result<(), Failure> {
        while self.last.last() != Some(&b'\n') {
            self.last.clear();
            if (&mut self.input).take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut self.last)? == 0
            {
                return Ok(());
            }
            self.hasher.update(&self.last);
            self.at.offset += self.last.len() as u64;
        }
        Ok(())
    }
}

/// Numbers of lines, with one bit for each line of the input.
#[derive(Default)]
pub(super) struct LineSet(Vec<u64>);

impl LineSet {
    pub(super) fn insert(&mut self, number: u64) {
        let word = (number / 64) as usize;
        if word >= self.0.len() {
            self.0.resize(word + 1, 0);
        }
        self.0[word] |= 1 << (number % 64);
    }

    pub(super) fn contains(&self, number: u64) -> bool {
        self.0.get((number / 64) as usize).is_some_and(|word| word & (1 << (number % 64)) != 0)
    }

    pub(super) fn len(&self) -> u64 {
        self.0.iter().map(|word| u64::from(word.count_ones())).sum()
    }
}

impl FromIterator<u64> for LineSet {
    fn from_iter<I: IntoIterator<Item = u64>>(numbers: I) -> Self {
        let mut set = Self::default();
        for number in numbers {
            set.insert(number);
        }
        set
    }
}

/// Removes the line end, and the byte order mark that Windows programs write before the first line.
fn bare(line: &str) -> &str {
    line.trim_start_matches('\u{feff}').trim_end()
}

/// Feeds copied bytes to a hasher.
pub(super) struct Hashing<'a>(pub(super) &'a mut blake3::Hasher);

impl Write for Hashing<'_> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// An object of 4 MiB whose every byte takes six in JSON, with a margin.
pub(super) const LINE_BYTES_MAX: usize = 32 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    fn all(input: &[u8]) -> Vec<(u64, Result<String, String>)> {
        let mut lines = Lines::new(input);
        std::iter::from_fn(|| lines.next().unwrap().map(|line| (line.number, line.text))).collect()
    }

    #[test]
    fn empty_lines_are_numbered_but_skipped_and_the_last_line_needs_no_newline() {
        let lines = all(b"\xef\xbb\xbfa\r\n\n  \nb\r\n\xff\nc");
        let shown: Vec<_> =
            lines.iter().map(|(number, text)| (*number, text.as_deref().ok())).collect();
        assert_eq!(shown, [(1, Some("a")), (4, Some("b")), (5, None), (6, Some("c"))]);
    }

    #[test]
    fn a_line_that_is_too_long_is_reported_once() {
        let mut input = vec![b'x'; 3 * LINE_BYTES_MAX];
        input.extend_from_slice(b"\nnext\n");
        let lines = all(&input);
        assert!(lines[0].1.is_err());
        assert_eq!(lines[1..], [(2, Ok("next".to_owned()))]);
    }

    #[test]
    fn a_line_that_was_put_back_is_returned_again_at_the_same_position() {
        let mut lines = Lines::new(&b"a\nb\n"[..]);
        lines.next().unwrap();
        let behind_a = lines.progress();
        let b = lines.next().unwrap();
        let behind_b = lines.progress();
        lines.put_back();
        assert_eq!(lines.progress(), behind_a);
        assert_eq!(lines.next().unwrap(), b);
        assert_eq!(lines.progress(), behind_b);
        assert_eq!(lines.next().unwrap(), None);
    }

    #[test]
    fn a_changed_input_cannot_be_continued() {
        let mut lines = Lines::new(&b"a\nb\nc\n"[..]);
        lines.next().unwrap();
        let place = lines.progress();
        let mut again = Lines::new(&b"a\nB\n"[..]);
        again.skip(&place).unwrap();
        assert_eq!(again.next().unwrap(), Some(NumberedLine { number: 2, text: Ok("B".into()) }));
        for other in [&b"x\nb\nc\n"[..], b"a"] {
            assert_eq!(Lines::new(other).skip(&place).unwrap_err().code(), "config");
        }
    }
}
