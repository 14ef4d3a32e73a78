//! Reads: rows by key, and pages of rows in order.
//!
//! Invariant: data with a wrong checksum is reported as damaged, never as content and never as missing.

use std::ops::Bound;

use bytes::Bytes;
use shoal_protocol::object::Object;

use crate::effect::{ScanRequest, StoreDone, StoreFailure};
use crate::engine::failed;
use crate::engine::metered::FetchMeter;
use crate::key::RowKey;
use crate::memtable::flush_debt::flush_debt;
use crate::row::Row;
use crate::rowset::{LoadedRow, RowRead, ScannedRow, ScannedRows, StoredRow};

use super::snapshot::Snapshot;

impl Snapshot {
    /// Reads rows, but leaves out large ones once it has read enough. Checking them takes time, for which other clients
    /// wait.
    pub(crate) fn load(&self, keys: Vec<RowKey>) -> Result<StoreDone, StoreFailure> {
        let mut rows = Vec::with_capacity(keys.len());
        let mut bytes = 0;
        for key in keys {
            if bytes >= FETCHED_BYTES_MAX {
                rows.push(LoadedRow { key, row: None, wasted_bytes: 0 });
                continue;
            }
            let meter = FetchMeter::start();
            let value = self.rows.get(key.as_bytes()).map_err(failed)?;
            let len = value.as_ref().map_or(0, |value| value.value().len());
            let is_read = bytes < LOADED_BYTES_MAX || len <= SMALL_ROW_BYTES;
            let row = is_read.then(|| value.map_or(RowRead::Absent, |value| read_row(&key, value.value())));
            let wasted_bytes = meter.wasted_bytes(len);
            bytes += len + wasted_bytes;
            rows.push(LoadedRow { key, row, wasted_bytes });
        }
        Ok(StoreDone::Loaded { rows, at: self.at })
    }

    /// Returns the flush debt of a delta of `bytes` to a row; 0 if the row is missing or damaged.
    pub(crate) fn flush_debt(&self, key: &RowKey, bytes: usize) -> Result<usize, StoreFailure> {
        let Some(value) = self.rows.get(key.as_bytes()).map_err(failed)? else { return Ok(0) };
        let object = Row::decode(key.as_bytes(), value.value()).and_then(|row| Object::decode(row.object).ok());
        Ok(object.map_or(0, |object| flush_debt(object.weight(), bytes)))
    }

    pub(crate) fn scan(&self, request: &ScanRequest) -> Result<ScannedRows, StoreFailure> {
        let mut page = ScannedRows {
            id: request.id,
            rows: Vec::new(),
            nameless_count: 0,
            wasted_bytes: 0,
            finished: true,
            at: self.at,
        };
        if request.range.is_empty() {
            return Ok(page);
        }
        let bounds: (Bound<&[u8]>, Bound<&[u8]>) =
            (request.range.from.as_ref().map(|b| &b[..]), request.range.to.as_ref().map(|b| &b[..]));
        let meter = FetchMeter::start();
        let mut rows = self.rows.range::<&[u8]>(bounds).map_err(failed)?;
        let mut bytes = 0;
        while let Some(row) = if request.reverse { rows.next_back() } else { rows.next() } {
            let (key, value) = row.map_err(failed)?;
            let Some(key) = RowKey::decode(key.value()) else {
                page.nameless_count += 1;
                continue;
            };
            if !request.range.accepts(&key) {
                continue;
            }
            if page.rows.len() >= request.rows_max || bytes >= request.bytes_max {
                page.finished = false;
                break;
            }
            let row = scan_row(key, value.value());
            bytes += row.object.as_ref().map_or(0, |(object, _)| object.len());
            page.rows.push(row);
        }
        page.wasted_bytes = meter.wasted_bytes(bytes);
        Ok(page)
    }
}

/// Bytes after which a load reads only small rows. Checking nested maps of this length takes 30 ms.
const LOADED_BYTES_MAX: usize = 128 << 10;
const SMALL_ROW_BYTES: usize = 2 << 10;
/// Bytes after which a load leaves out all further rows. The length of a row is known only when it was fetched.
const FETCHED_BYTES_MAX: usize = 4 << 20;

fn read_row(key: &RowKey, value: &[u8]) -> RowRead {
    let stored = |row: &Row<'_>| {
        let object = Bytes::copy_from_slice(row.object);
        Object::decode_shared(&object).ok()?;
        Some(StoredRow { object, lsn: row.lsn, digest: row.digest })
    };
    match Row::decode(key.as_bytes(), value) {
        Some(row) if row.partial => RowRead::Damaged { rest: stored(&row) },
        Some(row) => stored(&row).map_or(RowRead::Damaged { rest: None }, RowRead::Found),
        None => RowRead::Damaged { rest: None },
    }
}

fn scan_row(key: RowKey, value: &[u8]) -> ScannedRow {
    match Row::decode(key.as_bytes(), value) {
        Some(row) => {
            let object = Some((Bytes::copy_from_slice(row.object), row.lsn));
            ScannedRow { key, object, damaged: row.partial }
        }
        None => ScannedRow { key, object: None, damaged: true },
    }
}
