//! A snapshot: the open tables as of one commit.
//!
//! Invariant: all data read from one snapshot is consistent: rows, ranges, feed, and `replay_from`.

use std::fmt;
use std::sync::{Arc, Weak};

use redb::{Database, ReadOnlyTable, ReadableDatabase, ReadableTable};
use shoal_protocol::id::Lsn;

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::progress::RowsAt;

use super::objects::{Codec, Objects};
use super::quarantine::{self, Quarantines};
use super::transaction::Usage;
use super::{
    COUNTS, DROPS, EXPIRIES, FEED, INDEXES, INGESTED, PIECES, QUARANTINE, RANGES, REPLAY_FROM,
    ROW_COUNTS, ROWS, STATE, STORE_ID, state_number,
};

/// The rows file as of one commit.
pub(crate) struct Snapshot {
    pub(super) rows: ReadBytes,
    pub(super) objects: Objects<ReadBytes>,
    pub(super) ranges: ReadBytes,
    pub(super) quarantines: Quarantines,
    pub(super) feed: ReadBytes,
    pub(super) counts: ReadBytes,
    pub(super) row_counts: ReadBytes,
    pub(super) expiries: ReadBytes,
    pub(super) indexes: ReadBytes,
    pub(super) store_id: u64,
    pub(super) usage: Usage,
    pub(crate) at: RowsAt,
    /// Lets other threads read ahead in this snapshot.
    pub(super) this: Weak<Self>,
    /// Keeps the file open. It stands last, because the tables must be dropped before the file is
    /// closed.
    _database: Arc<Database>,
}

pub(super) type ReadBytes = ReadOnlyTable<&'static [u8], &'static [u8]>;

impl Snapshot {
    /// Opens the last commit.
    pub(super) fn take(database: &Arc<Database>, codec: &Codec) -> Result<Self, StoreFailure> {
        let transaction = database.begin_read().map_err(failed)?;
        let state = transaction.open_table(STATE).map_err(failed)?;
        let number = |name: &str| {
            let sealed = state.get(name).map_err(failed)?;
            state_number(name, sealed.as_ref().map(|sealed| sealed.value()))
        };
        let count =
            |name| if state.get(name).map_err(failed)?.is_some() { number(name) } else { Ok(0) };

        Ok(Self {
            rows: transaction.open_table(ROWS).map_err(failed)?,
            objects: Objects::for_reading(&transaction, codec)?,
            ranges: transaction.open_table(RANGES).map_err(failed)?,
            quarantines: quarantine::read(&transaction.open_table(QUARANTINE).map_err(failed)?)?,
            feed: transaction.open_table(FEED).map_err(failed)?,
            counts: transaction.open_table(COUNTS).map_err(failed)?,
            row_counts: transaction.open_table(ROW_COUNTS).map_err(failed)?,
            expiries: transaction.open_table(EXPIRIES).map_err(failed)?,
            indexes: transaction.open_table(INDEXES).map_err(failed)?,
            store_id: number(STORE_ID)?,
            usage: Usage::read(&state)?,
            this: Weak::new(),
            _database: Arc::clone(database),
            at: RowsAt {
                replay_from: Lsn(number(REPLAY_FROM)?),
                ingested: Lsn(number(INGESTED)?),
                pieces: count(PIECES)?,
                drops: count(DROPS)?,
            },
        })
    }

    pub(super) fn shared(self) -> Arc<Self> {
        Arc::new_cyclic(|this| Self { this: Weak::clone(this), ..self })
    }
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot").field("at", &self.at).finish_non_exhaustive()
    }
}
