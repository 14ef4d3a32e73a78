//! The directory of a development cluster: its secret, size, data, logs and running processes.
//!
//! Shape: the file `nodes` counts the nodes that the cluster has ever had, and `n3.removed` says
//! that n3 is gone. With regions, `n3.region` names that of n3.
//! Invariants: a lock allows one `shoal dev` at a time; the system releases it when the process
//! ends. The name of a removed node is not used again, because the cluster remembers that node.

use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use shoal_client::url::ClusterUrl;
use shoal_server::StartError;
use shoal_server::auth::secret::{ClusterSecrets, SECRET_BYTES};
use shoal_server::os::disk::DirectoryDisk;
use shoal_server::os::private_files;
use shoal_server::tls::ClusterCa;

use super::NODES_MAX;
use crate::connection::DevInfo;
use crate::terminal::failure::{CONFIG, DATA_DIR, Failure, SYSTEM};

/// An open and locked directory.
pub(super) struct DevDirectory {
    path: PathBuf,
    secrets: ClusterSecrets,
    /// The number of the last node that was added.
    last_number: u16,
    /// Whether `open` has created the directory.
    is_new: bool,
    _lock: File,
}

impl DevDirectory {
    /// Opens the directory, or creates it for this number of nodes, which are dealt to the regions
    /// in turn.
    pub(super) fn open(
        path: &Path,
        nodes: Option<u16>,
        regions: &[String],
    ) -> Result<Self, Failure> {
        let first_count = first_count(nodes, regions)?;
        check_formats(path)?;
        let is_new = !path.exists();
        private_files::make_directory(path).map_err(|error| Failure::file(path, &error))?;
        // The absolute path also works from the directories of the children and of the user.
        let path = path.canonicalize().map_err(|error| Failure::file(path, &error))?;
        let Some(lock) = try_lock(&path.join("lock"))? else {
            return Err(Failure::new(
                DATA_DIR,
                format!(
                    "another `shoal dev` runs on {}; stop it, or choose another --data-dir",
                    path.display()
                ),
            ));
        };
        let last_number = last_number(&path, first_count, regions)?;
        let secrets = secrets(&DevInfo::secret_file(&path))?;
        let directory = Self { path, secrets, last_number, is_new, _lock: lock };

        let count = directory.numbers().count();
        if let Some(nodes) = nodes.filter(|nodes| usize::from(*nodes) != count) {
            let message = format!(
                "the number of nodes in {} is {count}, not {nodes}",
                directory.path.display()
            );
            return Err(Failure::new(CONFIG, message)
                .hint("omit --nodes; `shoal dev add` and `shoal dev remove` change the nodes while the cluster runs"));
        }
        if !directory.regions().starts_with(regions) {
            return Err(Failure::new(
                CONFIG,
                format!("the cluster in {} has other regions", directory.path.display()),
            )
            .hint("omit --regions, or choose another --data-dir"));
        }
        Ok(directory)
    }

    /// Returns the region of a node; empty if it has none.
    pub(super) fn region(&self, number: u16) -> String {
        std::fs::read_to_string(region_file(&self.path, number)).unwrap_or_default()
    }

    /// Returns all regions that the cluster has ever had, oldest first.
    pub(super) fn regions(&self) -> Vec<String> {
        let mut seen = BTreeSet::new();
        (1..=self.last_number)
            .map(|number| self.region(number))
            .filter(|region| seen.insert(region.clone()))
            .collect()
    }

    /// Deletes the directory if `open` has created it. For a cluster that did not start.
    pub(super) fn discard_if_new(self) {
        if self.is_new {
            // The failure of the start is reported instead.
            let _ = std::fs::remove_dir_all(&self.path);
        }
    }

    /// Returns the numbers of the nodes.
    pub(super) fn numbers(&self) -> impl Iterator<Item = u16> {
        (1..=self.last_number)
            .filter(|number| !self.path.join(format!("n{number}.removed")).exists())
    }

    pub(super) const fn next_number(&self) -> u16 {
        self.last_number.saturating_add(1)
    }

    /// Notes that there is a node with `next_number`.
    pub(super) fn add(&mut self, region: &str) -> Result<(), Failure> {
        if !region.is_empty() {
            write(&region_file(&self.path, self.next_number()), region)?;
        }
        write(&self.path.join("nodes"), &format!("{}\n", self.next_number()))?;
        self.last_number = self.next_number();
        Ok(())
    }

    /// Notes that a stopped node is gone, and deletes its data. Its log stays.
    pub(super) fn remove(&self, node: &str) -> Result<(), Failure> {
        write(&self.path.join(format!("{node}.removed")), "")?;
        self.wipe(node)
    }

    /// Deletes the data of a node that does not run.
    pub(super) fn wipe(&self, node: &str) -> Result<(), Failure> {
        match std::fs::remove_dir_all(self.data(node)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(Failure::file(&self.data(node), &error))
            }
            Ok(()) | Err(_) => Ok(()),
        }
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
        log(&self.path, node)
    }

    /// Returns the URL for clients of the nodes at `addresses`.
    pub(super) fn url(
        &self,
        addresses: impl Iterator<Item = SocketAddr>,
    ) -> Result<ClusterUrl, Failure> {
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
}

/// Takes the lock that `shoal dev chaos` holds while it runs; `None` if it is taken.
pub(super) fn lock_chaos(directory: &Path) -> Result<Option<File>, Failure> {
    try_lock(&directory.join("chaos.lock"))
}

fn try_lock(path: &Path) -> Result<Option<File>, Failure> {
    let file = private_files::options().truncate(false).write(true).open(path);
    let file = file.map_err(|error| Failure::file(path, &error))?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(Failure::file(path, &error)),
    }
}

/// Refuses the data of another version. The nodes would do so, too, but only after writing to their
/// logs.
fn check_formats(directory: &Path) -> Result<(), Failure> {
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        DirectoryDisk::check_format(&entry.path()).map_err(|error| {
            Failure::from(StartError::Store { path: entry.path(), error }).hint(format_args!(
                "for an empty cluster, move {} away or choose another --data-dir",
                directory.display()
            ))
        })?;
    }
    Ok(())
}

/// Returns the last lines of a node's log.
pub(super) fn last_lines(directory: &Path, node: &str) -> String {
    let path = log(directory, node);
    let log = std::fs::read(&path).unwrap_or_default();
    let log = String::from_utf8_lossy(&log);
    let lines: Vec<&str> = log.lines().collect();
    let last = lines.iter().skip(lines.len().saturating_sub(LINES_SHOWN));
    format!("the end of {}:\n{}", path.display(), last.copied().collect::<Vec<_>>().join("\n"))
}

/// Returns the operator's token for the cluster that runs in a directory.
pub(super) fn token_in(directory: &Path) -> Result<String, Failure> {
    Ok(secrets(&DevInfo::secret_file(directory))?.first().operator_token())
}

fn log(directory: &Path, node: &str) -> PathBuf {
    directory.join(format!("{node}.log"))
}

fn region_file(directory: &Path, number: u16) -> PathBuf {
    directory.join(format!("n{number}.region"))
}

/// Returns the number of nodes of a new cluster.
fn first_count(nodes: Option<u16>, regions: &[String]) -> Result<u16, Failure> {
    if regions.len() > usize::from(REGIONS_MAX)
        || BTreeSet::from_iter(regions).len() < regions.len()
    {
        return Err(Failure::usage(format!(
            "--regions takes at most {REGIONS_MAX} names, each once"
        )));
    } else if nodes.is_some_and(|nodes| usize::from(nodes) < regions.len()) {
        return Err(Failure::usage("--nodes counts all regions together, and each needs a node"));
    }
    Ok(nodes.unwrap_or(NODES_DEFAULT * regions.len().max(1) as u16))
}

/// Reads the number of the last node. A new directory gets `nodes` of them.
fn last_number(directory: &Path, nodes: u16, regions: &[String]) -> Result<u16, Failure> {
    let file = directory.join("nodes");
    match std::fs::read_to_string(&file) {
        Ok(text) => text
            .trim()
            .parse()
            .map_err(|error| Failure::new(CONFIG, format!("{}: {error}", file.display()))),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            for (number, region) in (1..=nodes).zip(regions.iter().cycle()) {
                write(&region_file(directory, number), region)?;
            }
            write(&file, &format!("{nodes}\n")).map(|()| nodes)
        }
        Err(error) => Err(Failure::file(&file, &error)),
    }
}

fn write(file: &Path, text: &str) -> Result<(), Failure> {
    private_files::replace(file, text.as_bytes()).map_err(|error| Failure::file(file, &error))
}

/// Reads the secret of this cluster, or creates it at the first start.
fn secrets(path: &Path) -> Result<ClusterSecrets, Failure> {
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let mut secret = [0; SECRET_BYTES];
            getrandom::fill(&mut secret).map_err(|error| Failure::new(SYSTEM, error))?;
            let text: String = secret.iter().map(|byte| format!("{byte:02x}")).collect();
            write(path, &format!("{text}\n"))?;
            text
        }
        Err(error) => return Err(Failure::file(path, &error)),
    };
    ClusterSecrets::parse(&text)
        .map_err(|error| Failure::new(CONFIG, format!("{}: {error}", path.display())))
}

/// The smallest cluster that survives the loss of a node.
const NODES_DEFAULT: u16 = 3;
const REGIONS_MAX: u16 = NODES_MAX / NODES_DEFAULT;
/// Enough to see why a node did not start.
const LINES_SHOWN: usize = 5;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_keeps_its_secret_and_size_and_allows_one_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let first = DevDirectory::open(dir.path(), Some(3), &[]).unwrap();
        let url = first.url(std::iter::empty()).unwrap();
        assert_eq!(
            DevDirectory::open(dir.path(), Some(3), &[]).err().map(|failure| failure.code()),
            Some("data_dir")
        );
        drop(first);
        assert_eq!(
            DevDirectory::open(dir.path(), Some(5), &[]).err().map(|failure| failure.code()),
            Some("config")
        );
        let again = DevDirectory::open(dir.path(), Some(3), &[]).unwrap();
        assert_eq!(again.url(std::iter::empty()).unwrap(), url);
    }

    #[test]
    fn a_directory_keeps_its_regions() {
        let dir = tempfile::tempdir().unwrap();
        let regions = ["us", "eu"].map(str::to_owned);
        DevDirectory::open(dir.path(), None, &regions).unwrap().add("ap").unwrap();
        assert!(DevDirectory::open(dir.path(), None, &regions[1..]).is_err());
        let again = DevDirectory::open(dir.path(), None, &[]).unwrap();
        assert_eq!([1, 6, 7].map(|number| again.region(number)), ["us", "eu", "ap"]);
    }

    #[cfg(unix)]
    #[test]
    fn only_the_owner_can_read_the_secret() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let directory = DevDirectory::open(dir.path(), Some(3), &[]).unwrap();
        assert_eq!(directory.secret_file().metadata().unwrap().permissions().mode() & 0o077, 0);
    }
}
