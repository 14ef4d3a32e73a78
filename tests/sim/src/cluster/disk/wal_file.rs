//! Write-ahead log files on a simulated disk. Like files opened with O_DIRECT, they accept only
//! whole, aligned blocks.

use std::io;

use redb::{BackendError, StorageBackend};
use shoal_storage::engine::wal::BLOCK_BYTES;

use super::{SimFile, index};

/// An open WAL file.
#[derive(Debug)]
pub struct SimWalFile(pub(super) SimFile);

impl StorageBackend for SimWalFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.0.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        in_blocks(offset, out)?;
        self.0.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.0.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        in_blocks(offset, data)?;
        self.0.write(offset, data)
    }
}

fn in_blocks(offset: u64, bytes: &[u8]) -> io::Result<()> {
    let block = BLOCK_BYTES;
    let fits = index(offset).is_multiple_of(block) && bytes.len().is_multiple_of(block);
    if fits && bytes.as_ptr().addr().is_multiple_of(block) {
        Ok(())
    } else {
        Err(io::ErrorKind::InvalidInput.into())
    }
}
