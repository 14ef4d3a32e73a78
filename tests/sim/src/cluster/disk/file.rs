//! An open file of the simulated disk. It keeps its content when it is renamed or replaced, as on
//! Linux.

use std::io;
use std::ops::Bound;

use redb::{BackendError, StorageBackend};

use super::{Change, SimDisk, Space, index};

/// An open file of a `SimDisk`.
#[derive(Debug)]
pub struct SimFile {
    pub(super) disk: SimDisk,
    pub(super) number: u64,
}

impl SimFile {
    fn name(&self) -> String {
        self.disk.state().open[&self.number].clone()
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let mut state = self.disk.state();
        if let Some(name) = state.open.remove(&self.number) {
            state.unlinked.remove(&name);
        }
    }
}

impl StorageBackend for SimFile {
    fn len(&self) -> Result<u64, BackendError> {
        let mut state = self.disk.state();
        state.alive()?;
        Ok(state.opened(self.number)?.seen.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let mut state = self.disk.state();
        state.alive()?;
        state.reads += 1;
        state.read_bytes += out.len() as u64;
        if state.faults.read_error_at == Some(state.reads) {
            return Err(io::Error::other("simulated I/O error").into());
        }
        let seen = &state.opened(self.number)?.seen;
        let from = index(offset);
        let bytes = seen
            .get(from..from + out.len())
            .ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))?;
        out.copy_from_slice(bytes);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let mut state = self.disk.operate()?;
        if let Space::Reserve(bytes_max) = state.faults.space {
            let others = state.files.iter().filter(|(name, _)| **name != state.open[&self.number]);
            let others: u64 = others.map(|(_, content)| content.seen.len() as u64).sum();
            if others + len > bytes_max && len > state.opened(self.number)?.seen.len() as u64 {
                return Err(io::Error::from(io::ErrorKind::StorageFull).into());
            }
        }
        let crashes = state.crashes_now();
        state.opened(self.number)?.change(Change::SetLen(len));
        state.dead = crashes;
        Ok(state.alive()?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let operated = self.disk.barrier().map(drop);
        let mut state = self.disk.state();
        if operated.is_err() && !state.dead {
            // A failed sync loses the unsynced changes for good, although reads still see them.
            state.opened(self.number)?.unsynced.clear();
        }
        operated?;
        if state.crashes_now() {
            state.dead = true;
            return Ok(state.alive()?);
        }
        state.usage.syncs += 1;
        let content = state.opened(self.number)?;
        for change in content.unsynced.drain(..) {
            change.apply(&mut content.durable);
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut state = self.disk.operate()?;
        if let Space::Write(offset_max) = state.faults.space
            && offset + data.len() as u64 > offset_max
        {
            return Err(io::Error::from(io::ErrorKind::StorageFull).into());
        }
        let crashes = state.crashes_now();
        state.usage.bytes += data.len() as u64;
        state.opened(self.number)?.change(Change::Write { offset, bytes: data.to_vec() });
        state.dead = crashes;
        Ok(state.alive()?)
    }

    fn close(&self) -> Result<(), BackendError> {
        let name = self.name();
        self.disk.state().locked.remove(&name);
        Ok(())
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        if !matches!((start, end), (Bound::Unbounded | Bound::Included(0), Bound::Unbounded)) {
            return Err(BackendError::Unsupported);
        }
        let name = self.name();
        Ok(self.disk.state().locked.insert(name))
    }

    fn unlock_range(&self, _start: Bound<u64>, _end: Bound<u64>) -> Result<(), BackendError> {
        let name = self.name();
        self.disk.state().locked.remove(&name);
        Ok(())
    }
}
