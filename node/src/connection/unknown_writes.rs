//! Stores writes with an unknown outcome for `shoal repeat`.
//!
//! Shape: one file per cluster, with a version byte and the operations as MessagePack, under its
//! own lock. A repetition sends the same bytes, which count once however often they arrive. Nodes
//! accept them until the session's grace period ends.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use serde_json::json;
use shoal_client::BoundOperation;
use shoal_client::url::CaPin;
use shoal_protocol::address::encode_part;
use shoal_protocol::codec;
use shoal_protocol::time::Day;
use shoal_server::os::clock::wall_time;
use shoal_server::os::private_files;

use super::Connect;
use super::session_file::{short, state_dir};
use crate::terminal::failure::{CONFIG, Failure};
use crate::terminal::output::{Output, note, plural};

/// The writes to one cluster that may have been applied.
#[derive(Debug)]
pub(crate) struct UnknownWrites {
    path: PathBuf,
    operations: Vec<BoundOperation>,
    _lock: File,
}

impl UnknownWrites {
    /// Opens the file in `dir`, after waiting for other processes that use it.
    pub(crate) fn open(dir: &Path, ca: &CaPin) -> Result<Self, Failure> {
        private_files::make_directory(dir).map_err(|error| Failure::file(dir, &error))?;
        let path = dir.join(format!("{}.unknown", short(ca)));
        let lock_path = path.with_extension("unknown-lock");
        let lock = private_files::options().truncate(false).write(true).open(&lock_path);
        let lock = lock.and_then(|lock| lock.lock().map(|()| lock));
        let lock = lock.map_err(|error| Failure::file(&lock_path, &error))?;
        let operations = match std::fs::read(&path) {
            Ok(bytes) => decode(&bytes).ok_or_else(|| {
                Failure::new(
                    CONFIG,
                    format!("{} has an unknown format or is damaged", path.display()),
                )
            })?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(Failure::file(&path, &error)),
        };
        Ok(Self { path, operations, _lock: lock })
    }

    /// Stores one more write.
    pub(crate) fn add(mut self, operation: &BoundOperation) -> Result<(), Failure> {
        self.operations.push(operation.clone());
        self.save()
    }

    fn save(&self) -> Result<(), Failure> {
        let mut bytes = vec![VERSION];
        bytes.extend_from_slice(&codec::encode(&self.operations));
        private_files::replace(&self.path, &bytes)
            .map_err(|error| Failure::file(&self.path, &error))
    }
}

/// `shoal repeat`: sends the writes again, and keeps those with an outcome that is still unknown.
pub(crate) async fn repeat(connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let mut unknowns = UnknownWrites::open(&state_dir()?, &connect.url()?.ca)?;
    let client = connect.open().await?;

    let mut left = Vec::new();
    let mut failure = None;
    let mut confirmed = 0;
    for operation in std::mem::take(&mut unknowns.operations) {
        // Nodes refuse the writes of a session that has ended.
        if operation.grant.actor.last_day().plus(operation.grant.lag_days) < Day::of(wall_time()) {
            let key = encode_part(&operation.place.key);
            note(format_args!(
                "a write to the key `{key}` is too old to be repeated; read the key to learn its outcome"
            ));
            continue;
        }
        match client.repeat(&operation).await {
            Ok(_written) => confirmed += 1,
            Err(error) => {
                failure = Some(Failure::from(error));
                left.push(operation);
            }
        }
    }
    unknowns.operations = left;
    unknowns.save()?;

    let left = unknowns.operations.len();
    if out.is_json() {
        out.document(&json!({ "confirmed": confirmed, "unknown": left }))?;
    } else {
        note(format_args!("{} confirmed, {left} still unknown", plural(confirmed, "write")));
    }
    failure.map_or(Ok(()), |failure| Err(failure.hint("run `shoal repeat` again later")))
}

fn decode(bytes: &[u8]) -> Option<Vec<BoundOperation>> {
    let (version, operations) = bytes.split_first()?;
    (*version == VERSION).then(|| codec::decode(operations).ok()).flatten()
}

const VERSION: u8 = 1;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::samples::bound;

    #[test]
    fn unknown_writes_are_stored_per_cluster_and_in_order() {
        let dir = tempfile::tempdir().unwrap();
        let open = |byte| UnknownWrites::open(dir.path(), &CaPin([byte; 32])).unwrap();
        open(1).add(&bound(1)).unwrap();
        open(1).add(&bound(2)).unwrap();
        assert_eq!(open(1).operations, [bound(1), bound(2)]);
        assert_eq!(open(2).operations, []);
        std::fs::write(open(1).path, b"\x02").unwrap();
        assert_eq!(UnknownWrites::open(dir.path(), &CaPin([1; 32])).unwrap_err().code(), "config");
    }
}
