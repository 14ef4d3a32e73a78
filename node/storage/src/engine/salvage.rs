//! Salvage files: lines of text with the content that tombstone GC drops from a store.
//!
//! Shape: `salvage-NAME.ndjson` in the store's directory. A file is opened for each append, because an operator may move it
//! away at any time.
//! Source: docs/design/tombstone-gc.md#salvage.
//! Invariant: the engine never removes a file, or a complete line.

use std::collections::BTreeMap;
use std::io;

use redb::StorageBackend;

use super::Disk;
use crate::effect::{StoreDone, WalEffect};

#[derive(Debug, Default)]
pub(super) struct SalvageFiles {
    /// Their size when it was last measured; `None` if it must be measured.
    bytes: Option<u64>,
}

impl SalvageFiles {
    /// Makes the lines among `effects` durable, with one sync for each file.
    pub(super) fn append(&mut self, disk: &impl Disk, effects: &[WalEffect]) -> io::Result<Option<StoreDone>> {
        let mut files: BTreeMap<&str, Vec<u8>> = BTreeMap::new();
        for effect in effects {
            if let WalEffect::Salvage { name, lines } = effect {
                files.entry(name).or_default().extend_from_slice(lines);
            }
        }
        for (name, lines) in files {
            append(disk, &salvage_file(name), &lines)?;
            self.bytes = None;
        }
        if self.bytes.is_none() { self.measure(disk) } else { Ok(None) }
    }

    /// Reports the size of the files if it has changed.
    pub(super) fn measure(&mut self, disk: &impl Disk) -> io::Result<Option<StoreDone>> {
        if self.bytes == Some(0) {
            return Ok(None);
        }
        let names = disk.list()?.into_iter().filter(|name| name.starts_with(PREFIX) && name.ends_with(SUFFIX));
        let bytes = names.filter_map(|name| disk.len(&name).ok()).sum();
        Ok((self.bytes.replace(bytes).unwrap_or(0) != bytes).then_some(StoreDone::Salvage { bytes }))
    }
}

/// Returns the name of a salvage file in its store's directory.
#[must_use]
pub fn salvage_file(name: &str) -> String {
    format!("{PREFIX}{name}{SUFFIX}")
}

fn append(disk: &impl Disk, name: &str, lines: &[u8]) -> io::Result<()> {
    // Only a rename makes a new name durable.
    let is_new = !disk.exists(name)?;
    let file = disk.open(if is_new { NEW_FILE } else { name })?;
    let end = if is_new { 0 } else { end_of_last_line(&file)? };
    file.set_len(end)?;
    file.set_len(end + lines.len() as u64)?;
    file.write(end, lines)?;
    file.sync_data()?;
    drop(file);
    if is_new { disk.rename(NEW_FILE, name) } else { Ok(()) }
}

/// Finds where a line begins that a crash has torn. Its content was not dropped, and is saved again.
fn end_of_last_line(file: &impl StorageBackend) -> io::Result<u64> {
    let mut end = file.len()?;
    while end > 0 {
        let mut block = vec![0; end.min(4096) as usize];
        end -= block.len() as u64;
        file.read(end, &mut block)?;
        if let Some(at) = block.iter().rposition(|byte| *byte == b'\n') {
            return Ok(end + at as u64 + 1);
        }
    }
    Ok(0)
}

const PREFIX: &str = "salvage-";
const SUFFIX: &str = ".ndjson";
const NEW_FILE: &str = "salvage.new";
