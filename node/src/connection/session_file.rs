//! Stores sessions between commands, one per file and under a lock.
//!
//! Shape: for each cluster, a state directory holds up to `SLOTS` pairs `<pin>-<slot>.lock` and
//! `<pin>-<slot>.session`. A command takes the first slot with a free lock, so concurrent commands
//! do not wait for each other.
//! The file may be out of date: a command has died, or the directory was restored or cloned. Its
//! ticket is then used up, and the command gets a new session
//! (`shoal_client::session::StoredSession`).

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use shoal_client::session::StoredSession;
use shoal_client::url::CaPin;
use shoal_server::os::private_files;

use crate::terminal::environment::variable;
use crate::terminal::failure::Failure;

/// A slot, locked until this value is dropped.
#[derive(Debug)]
pub(crate) struct SessionFile {
    path: PathBuf,
    session: Option<StoredSession>,
    _lock: File,
}

impl SessionFile {
    /// Takes the first free slot for the cluster with this CA; `None` if all are in use.
    pub(crate) fn take(dir: &Path, ca: &CaPin) -> Result<Option<Self>, Failure> {
        private_files::make_directory(dir).map_err(|error| Failure::file(dir, &error))?;
        let pin = short(ca);
        for slot in 0..SLOTS {
            let path = dir.join(format!("{pin}-{slot}.lock"));
            let lock = private_files::options().truncate(false).write(true).open(&path);
            let lock = lock.map_err(|error| Failure::file(&path, &error))?;
            match lock.try_lock() {
                Ok(()) => {
                    let path = path.with_extension("session");
                    let session = read(&path).map_err(|error| Failure::file(&path, &error))?;
                    return Ok(Some(Self { path, session, _lock: lock }));
                }
                Err(TryLockError::WouldBlock) => {}
                Err(TryLockError::Error(error)) => return Err(Failure::file(&path, &error)),
            }
        }
        Ok(None)
    }

    /// Returns the stored session; `None` on later calls.
    pub(crate) fn session(&mut self) -> Option<StoredSession> {
        self.session.take()
    }

    /// Stores the session for the next command.
    pub(crate) fn put_back(&self, session: &StoredSession) -> Result<(), Failure> {
        private_files::replace(&self.path, &session.encode())
            .map_err(|error| Failure::file(&self.path, &error))
    }
}

/// Returns the part of a cluster's file names that identifies it.
pub(crate) fn short(ca: &CaPin) -> String {
    ca.0.iter().take(PIN_BYTES).map(|byte| format!("{byte:02x}")).collect()
}

/// Returns the directory for this user's sessions and imports.
pub(crate) fn state_dir() -> Result<PathBuf, Failure> {
    let set = |name| variable(name).map(PathBuf::from);
    let state = set("XDG_STATE_HOME").or_else(|| Some(set("HOME")?.join(".local/state")));
    let missing = || {
        Failure::new(
            crate::terminal::failure::CONFIG,
            "cannot store sessions: neither XDG_STATE_HOME nor HOME is set",
        )
    };
    Ok(state.ok_or_else(|| missing().hint("set one of them, or use --sessionless"))?.join("shoal"))
}

/// Reads the file. An unreadable session counts as missing, and the command opens a new one.
fn read(path: &Path) -> io::Result<Option<StoredSession>> {
    let bytes = match std::fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    Ok(StoredSession::decode(&bytes).ok())
}

/// Concurrent commands of one user with stored sessions; further ones open temporary sessions.
const SLOTS: usize = 16;
/// Enough to distinguish clusters.
const PIN_BYTES: usize = 8;

#[cfg(test)]
mod tests {
    use shoal_client::session::Session;
    use shoal_protocol::client::SessionGrant;
    use shoal_protocol::id::Actor;

    use super::*;

    const CA: CaPin = CaPin([7; 32]);

    fn stored(n: u64) -> StoredSession {
        Session::new(SessionGrant { actor: Actor(1 << 63 | n), mac: [0; 16], lag_days: 0 })
            .suspend()
    }

    #[test]
    fn the_next_command_finds_the_stored_session() {
        let dir = tempfile::tempdir().unwrap();
        let mut first = SessionFile::take(dir.path(), &CA).unwrap().unwrap();
        assert_eq!(first.session(), None);
        first.put_back(&stored(1)).unwrap();
        drop(first);
        let mut second = SessionFile::take(dir.path(), &CA).unwrap().unwrap();
        assert_eq!(second.session(), Some(stored(1)));
    }

    #[test]
    fn concurrent_commands_have_different_sessions() {
        let dir = tempfile::tempdir().unwrap();
        let files: Vec<_> =
            (0..SLOTS).map(|_| SessionFile::take(dir.path(), &CA).unwrap().unwrap()).collect();
        assert!(SessionFile::take(dir.path(), &CA).unwrap().is_none());
        let other = CaPin([8; 32]);
        assert!(SessionFile::take(dir.path(), &other).unwrap().is_some());
        drop(files);
        assert!(SessionFile::take(dir.path(), &CA).unwrap().is_some());
    }

    #[test]
    fn a_damaged_session_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let file = SessionFile::take(dir.path(), &CA).unwrap().unwrap();
        std::fs::write(&file.path, b"\x09damaged").unwrap();
        drop(file);
        assert_eq!(SessionFile::take(dir.path(), &CA).unwrap().unwrap().session(), None);
    }
}
