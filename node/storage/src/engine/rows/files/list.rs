//! The list of a store's rows files, as the meta file has it, and their names.
//!
//! Shape: the next number (8), then for each file its number, the start and end of its run, and its
//! commits (8 each). Big-endian. A store that was never split has no list.

use crate::engine::open::ROWS_FILE;
use crate::engine::rows::transaction::split_numbers;

use super::{ALL_PARTITIONS, Run};

#[derive(Clone, Debug)]
pub(in crate::engine) struct FileList {
    pub(super) next_number: u64,
    pub(super) files: Vec<ListedFile>,
}

#[derive(Clone, Debug)]
pub(super) struct ListedFile {
    pub(super) number: u64,
    pub(super) run: Run,
    /// The file has had at least so many commits.
    pub(super) commits: u64,
}

impl Default for FileList {
    fn default() -> Self {
        Self {
            next_number: 1,
            files: vec![ListedFile { number: 0, run: ALL_PARTITIONS, commits: 0 }],
        }
    }
}

impl FileList {
    pub(in crate::engine) fn encode(&self) -> Vec<u8> {
        let files = self
            .files
            .iter()
            .flat_map(|file| [file.number, file.run.start, file.run.end, file.commits]);
        std::iter::once(self.next_number).chain(files).flat_map(u64::to_be_bytes).collect()
    }

    /// Decodes a list; `None` unless its runs cover all partitions.
    pub(in crate::engine) fn decode(body: &[u8]) -> Option<Self> {
        let ([next_number], mut rest) = split_numbers(body)?;
        let mut files = Vec::new();
        while let Some(([number, start, end, commits], after)) = split_numbers(rest) {
            files.push(ListedFile { number, run: start..end, commits });
            rest = after;
        }
        covers(files.iter().map(|file| &file.run), &ALL_PARTITIONS)
            .then_some(Self { next_number, files })
    }
}

/// Returns whether `parts` follow each other from the start of `whole` to its end.
pub(super) fn covers<'a>(mut parts: impl Iterator<Item = &'a Run>, whole: &Run) -> bool {
    parts.try_fold(whole.start, |end, part| (part.start == end).then_some(part.end))
        == Some(whole.end)
}

pub(in crate::engine) fn file_name(number: u64) -> String {
    if number == 0 { ROWS_FILE.into() } else { format!("rows-{number:06}.redb") }
}

/// Returns the number of the rows file with this name.
pub(in crate::engine) fn file_number(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("rows-").and_then(|rest| rest.strip_suffix(".redb"));
    Some(digits.and_then(|digits| digits.parse().ok()).unwrap_or(0))
        .filter(|number| file_name(*number) == name)
}

/// The names of unfinished copies. Only a split needs the second.
pub(super) const COPY_FILES: [&str; 2] = ["compaction-1.redb", "compaction-2.redb"];
