//! The address book: a file with the addresses of the other nodes, kept in the data directory.
//!
//! Why: a seed can be down when the other nodes start again. A node finds the nodes that it has met
//! before without a seed.
//! Shape: one small TOML file. A separate thread replaces it as a whole, because a sync would block
//! the thread of the connections.
//! Invariants: an address is only a hint, because a node must prove its identity whenever it is
//! dialed. If the file cannot be read, the node logs a warning and begins a new one. Dropping the
//! book waits until everything is on disk.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use shoal_protocol::id::NodeId;
use tracing::warn;

use crate::os::private_files;

/// The addresses of each node as `host:port`, the preferred one first.
pub(crate) type Addresses = BTreeMap<NodeId, Vec<String>>;

#[derive(Debug)]
pub(crate) struct AddressBook {
    known: Addresses,
    writer: Option<(mpsc::Sender<Addresses>, JoinHandle<()>)>,
}

/// The content of the file.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct AddressFile {
    version: u16,
    /// Keys are node ids as hex digits.
    nodes: BTreeMap<String, Vec<String>>,
}

impl AddressBook {
    /// Opens the address book of a data directory that this process has locked.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub(crate) fn open(directory: &Path) -> io::Result<Self> {
        let path = directory.join(FILE);
        let known = read(&path).unwrap_or_else(|reason| {
            warn!(file = %path.display(), reason, "cannot read the addresses of other nodes; starting without them");
            Addresses::new()
        });
        let (sender, changes) = mpsc::channel();
        let writer = std::thread::Builder::new()
            .name("shoal addresses".to_owned())
            .spawn(move || write_changes(&path, &changes))?;
        Ok(Self { known, writer: Some((sender, writer)) })
    }

    /// Returns the nodes and their addresses as noted.
    pub(crate) const fn known(&self) -> &Addresses {
        &self.known
    }

    /// Notes the addresses of a node.
    pub(crate) fn note(&mut self, node: NodeId, addresses: Vec<String>) {
        if self.known.get(&node) == Some(&addresses) {
            return;
        }
        self.known.insert(node, addresses);
        if let Some((sender, _)) = &self.writer {
            // The thread ends before this book only if it has panicked. Then its message is on
            // stderr.
            let _ = sender.send(self.known.clone());
        }
    }
}

impl Drop for AddressBook {
    fn drop(&mut self) {
        if let Some((sender, writer)) = self.writer.take() {
            drop(sender);
            let _ = writer.join();
        }
    }
}

/// Writes the address book whenever it changes, until the book is dropped. If several versions
/// wait, only the last one is written.
fn write_changes(path: &Path, changes: &mpsc::Receiver<Addresses>) {
    while let Ok(mut addresses) = changes.recv() {
        addresses = changes.try_iter().last().unwrap_or(addresses);
        if let Err(error) = write(path, &addresses) {
            warn!(file = %path.display(), %error, "cannot store the addresses of other nodes");
        }
    }
}

fn read(path: &Path) -> Result<Addresses, String> {
    let text = match fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Addresses::new()),
        Err(error) => return Err(error.to_string()),
    };
    let stored: AddressFile = toml::from_str(&text).map_err(|error| error.to_string())?;
    if stored.version != VERSION {
        return Err(format!("version {}", stored.version));
    }
    let entry = |(node, addresses): (String, Vec<String>)| {
        let node = u64::from_str_radix(&node, 16).map_err(|error| format!("`{node}`: {error}"))?;
        Ok((NodeId(node), addresses))
    };
    stored.nodes.into_iter().map(entry).collect()
}

fn write(path: &Path, addresses: &Addresses) -> io::Result<()> {
    let nodes = addresses
        .iter()
        .map(|(node, addresses)| (format!("{:016x}", node.0), addresses.clone()))
        .collect();
    let text =
        toml::to_string(&AddressFile { version: VERSION, nodes }).map_err(io::Error::other)?;
    private_files::replace(path, text.as_bytes())
}

/// File name in the data directory.
const FILE: &str = "addresses.toml";
const VERSION: u16 = 1;

#[cfg(test)]
mod tests {
    use super::*;

    fn at(port: u16) -> Vec<String> {
        vec![format!("host:{port}")]
    }

    #[test]
    fn the_latest_addresses_are_there_when_the_book_is_opened_again() {
        let dir = tempfile::tempdir().unwrap();
        let mut book = AddressBook::open(dir.path()).unwrap();
        assert!(book.known().is_empty());
        book.note(NodeId(u64::MAX), at(1));
        book.note(NodeId(2), at(2));
        book.note(NodeId(2), at(3));
        drop(book);
        let expected = Addresses::from([(NodeId(u64::MAX), at(1)), (NodeId(2), at(3))]);
        assert_eq!(AddressBook::open(dir.path()).unwrap().known(), &expected);
    }

    #[test]
    fn a_book_that_cannot_be_read_is_recreated() {
        let dir = tempfile::tempdir().unwrap();
        for text in ["no toml", "version = 2\n[nodes]\n", "version = 1\n[nodes]\nx = []\n"] {
            fs::write(dir.path().join(FILE), text).unwrap();
            let mut book = AddressBook::open(dir.path()).unwrap();
            assert!(book.known().is_empty(), "{text}");
            book.note(NodeId(1), at(1));
            drop(book);
            assert_eq!(AddressBook::open(dir.path()).unwrap().known().len(), 1);
        }
    }
}
