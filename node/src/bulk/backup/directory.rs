//! The directory of a backup: a manifest and files of records.
//!
//! Shape: `manifest.json`, and for each keyspace `NAME.NNNN.ndjson.gz`. Invariants: a file is durable before
//! the manifest names it, and is not written again afterwards; a lock on the directory allows one writing
//! process.

use std::fs::{File, TryLockError};
use std::io::{self, Read, Write};
use std::path::PathBuf;

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use indicatif::ProgressBar;
use shoal_server::os::private_files;

use super::manifest::{Manifest, Part, Saved};
use crate::terminal::failure::{BACKUP, DAMAGED, Failure};

/// A directory that contains a backup or will contain one.
pub(super) struct BackupDirectory {
    path: PathBuf,
}

impl BackupDirectory {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path }
    }

    /// Creates the directory if missing and locks it. The lock lasts as long as the returned file.
    pub(super) fn lock(&self) -> Result<File, Failure> {
        let fail = |error: io::Error| Failure::file(&self.path, &error);
        private_files::make_directory(&self.path).map_err(fail)?;
        let directory = File::open(&self.path).map_err(fail)?;
        match directory.try_lock() {
            Ok(()) => Ok(directory),
            Err(TryLockError::WouldBlock) => Err(fail(io::Error::other("another process is writing a backup here"))),
            Err(TryLockError::Error(error)) => Err(fail(error)),
        }
    }

    /// Reads the manifest; `None` if the directory has none.
    pub(super) fn manifest(&self) -> Result<Option<Manifest>, Failure> {
        let path = self.path.join(MANIFEST);
        let bytes = match std::fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(Failure::file(&path, &error)),
        };
        let manifest = Manifest::decode(&bytes);
        manifest.map(Some).map_err(|why| Failure::new(DAMAGED, format!("{}: {why}", path.display())))
    }

    /// Reads the manifest and fails unless the backup is complete.
    pub(super) fn whole(&self) -> Result<Manifest, Failure> {
        let place = self.path.display();
        match self.manifest()? {
            None => Err(Failure::new(BACKUP, format!("{place} does not contain a backup"))),
            Some(manifest) if manifest.next().is_some() => {
                let failure = Failure::new(BACKUP, format!("the backup in {place} is unfinished"));
                Err(failure.hint(format_args!("continue it with `shoal backup create {place}`")))
            }
            Some(manifest) => Ok(manifest),
        }
    }

    /// Replaces the manifest durably.
    pub(super) fn keep(&self, manifest: &Manifest) -> Result<(), Failure> {
        let kept = manifest.encode().and_then(|bytes| private_files::replace(&self.path.join(MANIFEST), &bytes));
        let kept = kept.and_then(|()| File::open(&self.path)?.sync_all());
        kept.map_err(|error| Failure::file(&self.path, &error))
    }

    /// Starts the next file of a keyspace, and overwrites an unfinished one.
    pub(super) fn begin(&self, saved: &Saved) -> Result<PartWriter, Failure> {
        let path = self.path.join(saved.file(saved.parts.len()));
        let file = private_files::options().truncate(true).write(true).open(&path);
        let file = file.map_err(|error| Failure::file(&path, &error))?;
        Ok(PartWriter {
            path,
            lines: GzEncoder::new(HashingWriter::new(file), Compression::fast()),
            part: Part::default(),
        })
    }

    /// Opens the decompressed lines of one file.
    pub(super) fn lines(&self, saved: &Saved, part: usize) -> Result<impl Read + use<>, Failure> {
        let path = self.path.join(saved.file(part));
        File::open(&path).map(GzDecoder::new).map_err(|error| Failure::file(&path, &error))
    }

    /// Reads every file of a keyspace and compares it with its digest.
    pub(super) fn verify(&self, saved: &Saved, bar: &ProgressBar) -> Result<(), Failure> {
        for (number, part) in saved.parts.iter().enumerate() {
            let path = self.path.join(saved.file(number));
            let mut found = HashingWriter::new(io::sink());
            let read = File::open(&path).and_then(|mut file| io::copy(&mut file, &mut found));
            read.map_err(|error| Failure::file(&path, &error))?;
            if found.bytes != part.stored_bytes || found.digest() != part.blake3 {
                return Err(Failure::new(DAMAGED, format!("{} does not match its digest", path.display())));
            }
            bar.inc(part.stored_bytes);
        }
        Ok(())
    }
}

/// A file of records that is being written.
pub(super) struct PartWriter {
    path: PathBuf,
    lines: GzEncoder<HashingWriter<File>>,
    part: Part,
}

impl PartWriter {
    /// Appends the records of one key.
    pub(super) fn add(&mut self, records: &[String]) -> Result<(), Failure> {
        self.part.conflicts += u64::from(records.len() > 1);
        for record in records {
            let written = self.lines.write_all(record.as_bytes()).and_then(|()| self.lines.write_all(b"\n"));
            written.map_err(|error| Failure::file(&self.path, &error))?;
            self.part.records += 1;
            self.part.bytes += record.len() as u64 + 1;
        }
        Ok(())
    }

    /// Returns the counts so far.
    pub(super) const fn part(&self) -> &Part {
        &self.part
    }

    /// Counts a key that is too large to be read.
    pub(super) const fn leave_out(&mut self) {
        self.part.left_out += 1;
    }

    /// Makes the file durable and returns its size and digest.
    pub(super) fn finish(self) -> Result<Part, Failure> {
        let fail = |error: io::Error| Failure::file(&self.path, &error);
        let written = self.lines.finish().map_err(fail)?;
        written.to.sync_data().map_err(fail)?;
        Ok(Part { stored_bytes: written.bytes, blake3: written.digest(), ..self.part })
    }
}

/// Counts and hashes the bytes that pass through to another writer.
struct HashingWriter<W> {
    to: W,
    hasher: blake3::Hasher,
    bytes: u64,
}

impl<W> HashingWriter<W> {
    fn new(to: W) -> Self {
        Self { to, hasher: blake3::Hasher::new(), bytes: 0 }
    }

    fn digest(&self) -> String {
        self.hasher.finalize().to_string()
    }
}

impl<W: Write> Write for HashingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.to.write(bytes)?;
        self.hasher.update(&bytes[..count]);
        self.bytes += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

const MANIFEST: &str = "manifest.json";

#[cfg(test)]
mod tests {
    use std::path::Path;

    use shoal_protocol::address::KeyspaceName;
    use shoal_protocol::client::{KeyspaceInfo, KeyspaceLayout, KeyspaceSpec, QuorumMode};
    use shoal_protocol::id::{KeyspaceId, ReplicationClass};
    use shoal_protocol::object::Conflict;
    use shoal_protocol::time::WallTime;

    use super::*;

    /// Writes a complete backup of one keyspace with these records.
    fn backup(path: &Path, records: &[&str]) -> BackupDirectory {
        let spec = KeyspaceSpec {
            class: ReplicationClass { n: 3, r: 0, w: 0 },
            layout: KeyspaceLayout::Key,
            conflict: Conflict::Lww,
            quorum: QuorumMode::Strict,
            ttl_s: None,
            ttl_max_s: None,
            no_dictionary: false,
        };
        let info = KeyspaceInfo { id: KeyspaceId(7), name: KeyspaceName::new("app").unwrap(), spec };
        let directory = BackupDirectory::new(path.to_owned());
        let mut manifest = Manifest::new(&[info], WallTime(1));
        let mut writer = directory.begin(manifest.next().unwrap().0).unwrap();
        records.iter().for_each(|record| writer.add(&[(*record).to_owned()]).unwrap());
        manifest.add(writer.finish().unwrap(), None, WallTime(2));
        directory.keep(&manifest).unwrap();
        directory
    }

    fn verify(directory: &BackupDirectory) -> Result<(), &'static str> {
        let verified = directory.whole().and_then(|manifest| {
            manifest.keyspaces().iter().try_for_each(|saved| directory.verify(saved, &ProgressBar::hidden()))
        });
        verified.map_err(|failure| failure.code())
    }

    #[test]
    fn verification_detects_every_flipped_byte_and_every_truncation() {
        let dir = tempfile::tempdir().unwrap();
        let directory = backup(dir.path(), &["one", "two"]);
        assert_eq!(verify(&directory), Ok(()));
        let mut text = String::new();
        directory.lines(&directory.whole().unwrap().keyspaces()[0], 0).unwrap().read_to_string(&mut text).unwrap();
        assert_eq!(text, "one\ntwo\n");

        let mut flipped = 0;
        for entry in std::fs::read_dir(dir.path()).unwrap() {
            let path = entry.unwrap().path();
            let bytes = std::fs::read(&path).unwrap();
            for at in 0..bytes.len() {
                let mut damaged = bytes.clone();
                damaged[at] ^= 1 << (at % 8);
                std::fs::write(&path, &damaged).unwrap();
                assert_eq!(verify(&directory), Err("damaged"), "byte {at} of {}", path.display());
                std::fs::write(&path, &bytes[..at]).unwrap();
                assert_eq!(verify(&directory), Err("damaged"), "{at} bytes of {}", path.display());
                flipped += 1;
            }
            std::fs::write(&path, &bytes).unwrap();
        }
        assert!(flipped > 300 && verify(&directory) == Ok(()), "{flipped} bytes");
    }

    #[test]
    fn a_locked_directory_allows_one_writer() {
        let dir = tempfile::tempdir().unwrap();
        let directory = BackupDirectory::new(dir.path().join("new"));
        assert_eq!(directory.whole().map(drop).unwrap_err().code(), "backup");
        let lock = directory.lock().unwrap();
        assert_eq!(directory.lock().map(drop).unwrap_err().code(), "io");
        drop(lock);
        assert!(directory.lock().is_ok());
    }
}
