//! Sorts the lines of an import by key, however many they are.
//!
//! Shape: an external merge sort. Lines are sorted in memory, and written as compressed *runs* to
//! temporary files, which vanish with this process. `FAN_IN` runs of one level are merged into one
//! run of the next level.
//! Bounds: `RUN_BYTES` of memory, and `FAN_IN` open files for each level.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::mem::take;
use std::path::PathBuf;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shoal_protocol::codec;

/// A line with its key. The order of the fields is that of the sort.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct KeyedLine {
    pub(super) collection: Bytes,
    pub(super) key: Bytes,
    pub(super) number: u64,
    pub(super) text: String,
}

impl KeyedLine {
    pub(super) fn has_key_of(&self, other: &Self) -> bool {
        self.key == other.key && self.collection == other.collection
    }
}

pub(super) struct Sorter {
    /// The directory for the temporary files.
    scratch: PathBuf,
    unsorted: Vec<KeyedLine>,
    unsorted_bytes: usize,
    /// The runs of each level.
    levels: Vec<Vec<File>>,
}

impl Sorter {
    pub(super) const fn new(scratch: PathBuf) -> Self {
        Self { scratch, unsorted: Vec::new(), unsorted_bytes: 0, levels: Vec::new() }
    }

    pub(super) fn add(&mut self, line: KeyedLine) -> io::Result<()> {
        self.unsorted_bytes +=
            LINE_OVERHEAD_BYTES + line.collection.len() + line.key.len() + line.text.len();
        self.unsorted.push(line);
        if self.unsorted_bytes >= RUN_BYTES { self.spill() } else { Ok(()) }
    }

    /// Returns all lines in order.
    pub(super) fn finish(mut self) -> io::Result<SortedLines> {
        self.spill()?;
        SortedLines::of(self.levels.into_iter().flatten().collect())
    }

    /// Writes the lines in memory as a run, and merges each level that becomes full.
    fn spill(&mut self) -> io::Result<()> {
        let mut lines = take(&mut self.unsorted);
        self.unsorted_bytes = 0;
        lines.sort_unstable();
        let mut run = self.write_run(lines.into_iter().map(Ok))?;

        for level in 0..self.levels.len() {
            self.levels[level].push(run);
            if self.levels[level].len() < FAN_IN {
                return Ok(());
            }
            let mut merged = SortedLines::of(take(&mut self.levels[level]))?;
            run = self.write_run(std::iter::from_fn(|| merged.next().transpose()))?;
        }
        self.levels.push(vec![run]);
        Ok(())
    }

    /// Writes each line as a length and MessagePack.
    fn write_run(&self, lines: impl Iterator<Item = io::Result<KeyedLine>>) -> io::Result<File> {
        let file = tempfile::tempfile_in(&self.scratch)?;
        let mut out = BufWriter::new(zstd::Encoder::new(file, ZSTD_LEVEL)?);
        for line in lines {
            let bytes = codec::encode(&line?);
            out.write_all(&(bytes.len() as u64).to_be_bytes())?;
            out.write_all(&bytes)?;
        }
        let mut file = out.into_inner()?.finish()?;
        file.rewind()?;
        Ok(file)
    }
}

/// The merge of some runs.
pub(super) struct SortedLines {
    runs: Vec<Box<dyn BufRead>>,
    /// The next line of each run that has one, with the index of the run.
    heads: BinaryHeap<Reverse<(KeyedLine, usize)>>,
}

impl SortedLines {
    fn of(files: Vec<File>) -> io::Result<Self> {
        let mut merged = Self { runs: Vec::new(), heads: BinaryHeap::new() };
        for (index, file) in files.into_iter().enumerate() {
            merged.runs.push(Box::new(BufReader::new(zstd::Decoder::new(file)?)));
            merged.read_head(index)?;
        }
        Ok(merged)
    }

    pub(super) fn peek(&self) -> Option<&KeyedLine> {
        self.heads.peek().map(|Reverse((line, _))| line)
    }

    pub(super) fn next(&mut self) -> io::Result<Option<KeyedLine>> {
        let Some(Reverse((line, index))) = self.heads.pop() else { return Ok(None) };
        self.read_head(index)?;
        Ok(Some(line))
    }

    fn read_head(&mut self, index: usize) -> io::Result<()> {
        let run = &mut self.runs[index];
        if run.fill_buf()?.is_empty() {
            return Ok(());
        }
        let mut length = [0; 8];
        run.read_exact(&mut length)?;
        let mut bytes = Vec::new();
        run.take(u64::from_be_bytes(length)).read_to_end(&mut bytes)?;

        let line = codec::decode(&bytes).map_err(io::Error::other)?;
        self.heads.push(Reverse((line, index)));
        Ok(())
    }
}

/// Memory for the lines of one run. With 64 runs to a level, three levels sort 16 TiB.
const RUN_BYTES: usize = if cfg!(test) { 500 } else { 64 << 20 };
const FAN_IN: usize = if cfg!(test) { 3 } else { 64 };
/// About the memory of a `KeyedLine` and of its three allocations.
const LINE_OVERHEAD_BYTES: usize = 160;
/// The fastest regular level, because a run is read only once.
const ZSTD_LEVEL: i32 = 1;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_come_back_by_key_and_then_by_number_through_any_number_of_levels() {
        let scratch = tempfile::tempdir().unwrap();
        for count in [0, 1, 9, 10, 200] {
            let line = |number: u64| KeyedLine {
                collection: (number % 3).to_string().into(),
                key: (number * 7_919 % 50).to_string().into(),
                number,
                text: format!("line {number}"),
            };
            let mut expected: Vec<KeyedLine> = (0..count).map(line).collect();
            let mut sorter = Sorter::new(scratch.path().to_owned());
            for line in expected.iter().cloned() {
                sorter.add(line).unwrap();
            }
            assert!(sorter.levels.iter().all(|runs| runs.len() < FAN_IN));

            let mut sorted = sorter.finish().unwrap();
            expected.sort();
            assert_eq!(std::iter::from_fn(|| sorted.next().unwrap()).collect::<Vec<_>>(), expected);
        }
    }
}
