//! The directory of a development cluster: its secret, size, data, logs and running processes.
//!
//! Invariant: a lock admits one `shoal dev` at a time; the system releases it when the process ends.

use std::fs::{File, TryLockError};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use shoal_client::url::ClusterUrl;

use super::super::connect::DevInfo;
use super::super::failure::{CONFIG, DATA_DIR, Failure, SYSTEM};
use crate::host::private_files;
use crate::host::secret::{ClusterSecrets, SECRET_BYTES};
use crate::host::tls::ClusterCa;

/// An open and locked directory.
pub(super) struct DevDirectory {
    path: PathBuf,
    secrets: ClusterSecrets,
    _lock: File,
}

impl DevDirectory {
    /// Opens the directory, or creates it for this number of nodes.
    pub(super) fn open(path: &Path, nodes: u16) -> Result<Self, Failure> {
        private_files::make_directory(path).map_err(|error| Failure::file(path, &error))?;
        // The absolute path also works from the directories of the children and of the user.
        let path = path.canonicalize().map_err(|error| Failure::file(path, &error))?;
        let lock_path = path.join("lock");
        let lock = private_files::options().truncate(false).write(true).open(&lock_path);
        let lock = lock.map_err(|error| Failure::file(&lock_path, &error))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(Failure::new(DATA_DIR, format!("another `shoal dev` runs on {}", path.display())));
            }
            Err(TryLockError::Error(error)) => return Err(Failure::file(&lock_path, &error)),
        }
        size(&path, nodes)?;
        let secrets = secrets(&DevInfo::secret_file(&path))?;
        Ok(Self { path, secrets, _lock: lock })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn secret_file(&self) -> PathBuf {
        DevInfo::secret_file(&self.path)
    }

    /// Returns the operator's token, which allows everything.
    pub(super) fn token(&self) -> String {
        self.secrets.first().operator_token()
    }

    pub(super) fn data(&self, node: &str) -> PathBuf {
        self.path.join(node)
    }

    pub(super) fn log(&self, node: &str) -> PathBuf {
        self.path.join(format!("{node}.log"))
    }

    /// Returns the URL for clients of the nodes at `addresses`.
    pub(super) fn url(&self, addresses: impl Iterator<Item = SocketAddr>) -> Result<ClusterUrl, Failure> {
        let ca = ClusterCa::derive(self.secrets.first())?.pin().parse()?;
        Ok(ClusterUrl { addresses: addresses.map(|address| address.to_string()).collect(), ca })
    }

    /// Writes the file in which the other commands find the cluster.
    pub(super) fn announce(&self, info: &DevInfo) -> Result<(), Failure> {
        let path = DevInfo::path(&self.path);
        let bytes = serde_json::to_vec_pretty(info).map_err(std::io::Error::from)?;
        private_files::replace(&path, &bytes).map_err(|error| Failure::file(&path, &error))
    }

    /// Whether the last `shoal dev` here ended without stopping its nodes.
    pub(super) fn was_abandoned(&self) -> bool {
        DevInfo::path(&self.path).exists()
    }

    /// Deletes the file that `announce` wrote.
    pub(super) fn withdraw(&self) {
        // The file is missing if the cluster did not start.
        let _ = std::fs::remove_file(DevInfo::path(&self.path));
    }

    /// Returns the last lines of a node's log.
    pub(super) fn last_lines(&self, node: &str) -> String {
        let path = self.log(node);
        let log = std::fs::read(&path).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = log.lines().collect();
        let last = lines.iter().skip(lines.len().saturating_sub(LINES_SHOWN));
        format!("the end of {}:\n{}", path.display(), last.copied().collect::<Vec<_>>().join("\n"))
    }
}

/// Checks that the number of nodes is unchanged: the layout is fixed when the cluster forms.
fn size(path: &Path, nodes: u16) -> Result<(), Failure> {
    let file = path.join("nodes");
    match std::fs::read_to_string(&file) {
        Ok(text) if text.trim() == nodes.to_string() => Ok(()),
        Ok(text) => Err(Failure::new(
            CONFIG,
            format!("{} contains a cluster of {} nodes, not {nodes}", path.display(), text.trim()),
        )
        .hint("repeat that number with --nodes, or another directory with --data-dir")),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            private_files::replace(&file, format!("{nodes}\n").as_bytes()).map_err(|error| Failure::file(&file, &error))
        }
        Err(error) => Err(Failure::file(&file, &error)),
    }
}

/// Reads the secret of this cluster, or creates it at the first start.
fn secrets(path: &Path) -> Result<ClusterSecrets, Failure> {
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let mut secret = [0; SECRET_BYTES];
            getrandom::fill(&mut secret).map_err(|error| Failure::new(SYSTEM, error))?;
            let text: String = secret.iter().map(|byte| format!("{byte:02x}")).collect();
            private_files::replace(path, format!("{text}\n").as_bytes())
                .map_err(|error| Failure::file(path, &error))?;
            text
        }
        Err(error) => return Err(Failure::file(path, &error)),
    };
    ClusterSecrets::parse(&text).map_err(|error| Failure::new(CONFIG, format!("{}: {error}", path.display())))
}

/// Enough to see why a node did not start.
const LINES_SHOWN: usize = 5;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_keeps_its_secret_and_size_and_admits_one_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let first = DevDirectory::open(dir.path(), 3).unwrap();
        let url = first.url(std::iter::empty()).unwrap();
        assert_eq!(DevDirectory::open(dir.path(), 3).err().map(|failure| failure.code()), Some("data_dir"));
        drop(first);
        assert_eq!(DevDirectory::open(dir.path(), 5).err().map(|failure| failure.code()), Some("config"));
        let again = DevDirectory::open(dir.path(), 3).unwrap();
        assert_eq!(again.url(std::iter::empty()).unwrap(), url);
    }

    #[cfg(unix)]
    #[test]
    fn only_the_owner_can_read_the_secret() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let directory = DevDirectory::open(dir.path(), 3).unwrap();
        assert_eq!(directory.secret_file().metadata().unwrap().permissions().mode() & 0o077, 0);
    }
}
