//! Scans: pages of rows joined with the memtables.
//!
//! Shape: the engine reads a page of rows, and the core joins it with the memtables' entries in the
//! same key range. A page that was read before a flush of its keys is read again: the flushed
//! deltas are neither in the page nor in the memtables.
//!
//! The scans of queries are not plain: see `examining`.
//!
//! Invariants: a page is in scan order, has every visible object of its range, and is returned only
//! when everything in it is synced. An object that lies in one place only keeps its canonical bytes
//! unchanged.

use std::collections::BTreeMap;

use bytes::Bytes;
use shoal_protocol::arena::Arena;
use shoal_protocol::id::Lsn;
use shoal_protocol::object::Object;
use shoal_protocol::peer::PeerScan;

use super::cache::Cache;
use super::examining::RunningExamination;
use super::freshness::{Committed, Freshness};
use crate::effect::{ReadEffect, ScanId, ScanPage, ScanRequest, ScanRow, StoreEffect, StoreEvent};
use crate::key::{RowKey, RowRange};
use crate::memtable::pair::Parts;
use crate::memtable::{Memtable, MemtableEntry};
use crate::rowset::{ScannedRow, ScannedRows};
use crate::{Store, Visible};

/// The scans of one store.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scans {
    next: u64,
    running: BTreeMap<ScanId, (ScanRequest, Freshness)>,
    /// For running scans: the first key of the range that a commit has changed meanwhile. Most
    /// pages end before it.
    first_changed: BTreeMap<ScanId, RowKey>,
    pub(super) examining: BTreeMap<ScanId, RunningExamination>,
    /// Finished pages that may still have unsynced content.
    held: Vec<(Lsn, ScanId, ScanPage)>,
}

impl Store {
    pub(crate) fn begin_scan(&mut self, scan: &PeerScan, out: &mut Vec<StoreEffect>) -> ScanId {
        let request = self.scans.begin(|id| ScanRequest {
            id,
            range: RowRange::of(scan),
            reverse: scan.reverse,
            rows_max: scan.rows_max.max(1) as usize,
            bytes_max: scan.bytes_max.max(1) as usize,
        });
        let id = request.id;
        if self.progress.serving {
            out.push(StoreEffect::Reads(ReadEffect::Scan(request)));
        }
        id
    }

    pub(crate) fn scanned(
        &mut self,
        read: &ScannedRows,
        out: &mut Vec<StoreEffect>,
        events: &mut Vec<StoreEvent>,
    ) {
        let Some((request, freshness)) = self.scans.running(read) else { return };
        if freshness.must_repeat(read.at.is_behind(&self.progress.rows)) {
            out.push(StoreEffect::Reads(ReadEffect::Scan(request.clone())));
            return;
        }
        let lww = self.rules.lww.contains(request.range.keyspace);
        self.memtables.prepare_scan(&request.range);
        let tables = ScanMemtables { memtables: self.memtables.tables(), lww };
        let page = join_page(request, read, &tables, &mut self.cache);
        self.end_scan(read, page, out, events);
    }

    /// Reports the damage in a page, and releases it as soon as it is synced.
    pub(super) fn end_scan(
        &mut self,
        read: &ScannedRows,
        page: ScanPage,
        out: &mut Vec<StoreEffect>,
        events: &mut Vec<StoreEvent>,
    ) {
        if !page.damaged.is_empty() {
            events.push(StoreEvent::Damaged { keys: page.damaged.clone() });
        }
        if let Some(key) = &read.suspect {
            self.refused(key, out);
        }
        self.scans.finish(read.id, page);
        self.announce_synced(events);
    }
}

impl Scans {
    pub(super) const fn next_id(&mut self) -> ScanId {
        self.next += 1;
        ScanId(self.next - 1)
    }

    pub(crate) fn begin(&mut self, request: impl FnOnce(ScanId) -> ScanRequest) -> ScanRequest {
        let id = self.next_id();
        let request = request(id);
        self.running.insert(id, (request.clone(), Freshness::default()));
        request
    }

    /// Returns the request of a page, if it is still pending.
    pub(crate) fn running(
        &mut self,
        read: &ScannedRows,
    ) -> Option<(&mut ScanRequest, &mut Freshness)> {
        let (request, freshness) = self.running.get_mut(&read.id)?;
        if let Some(changed) = self.first_changed.remove(&read.id) {
            let last = read.rows.last().filter(|_| !read.finished);
            freshness.touch(last.is_none_or(|last| {
                if request.reverse { changed >= last.key } else { changed <= last.key }
            }));
        }
        Some((request, freshness))
    }

    pub(crate) fn is_reading(&self) -> bool {
        !self.running.is_empty() || !self.examining.is_empty()
    }

    pub(crate) fn is_repeating(&self) -> bool {
        self.running.values().any(|(_, freshness)| freshness.is_repeated())
            || self.examining.values().any(RunningExamination::is_repeated)
    }

    pub(crate) fn touch(&mut self, committed: &Committed<'_>) {
        for (id, (request, freshness)) in
            self.running.iter_mut().filter(|(_, (request, _))| !request.range.is_empty())
        {
            freshness.touch(matches!(committed, Committed::Any));
            let changed = committed.first_between(request.range.bounds(), request.reverse);
            let first = nearer(request.reverse, self.first_changed.remove(id), changed);
            self.first_changed.extend(first.map(|key| (*id, key)));
        }
        for examination in self.examining.values_mut() {
            examination.touch(committed);
        }
    }

    pub(crate) fn finish(&mut self, id: ScanId, page: ScanPage) {
        self.running.remove(&id);
        self.examining.remove(&id);
        let lsn = page.rows.iter().map(|row| row.lsn).max().unwrap_or_default();
        self.held.push((lsn, id, page));
    }

    /// Removes and returns the pages in which everything is synced.
    pub(crate) fn release(&mut self, synced: Lsn) -> Vec<(ScanId, ScanPage)> {
        self.held
            .extract_if(.., |(lsn, _, _)| *lsn <= synced)
            .map(|(_, id, page)| (id, page))
            .collect()
    }

    pub(crate) fn clear(&mut self) {
        self.running.clear();
        self.examining.clear();
        self.first_changed.clear();
        self.held.clear();
    }
}

/// The memtables, and whether the keyspace keeps only the last writer's value.
struct ScanMemtables<'a> {
    memtables: Parts<&'a Memtable>,
    lww: bool,
}

/// The row and the memtable entries of one key.
#[derive(Default)]
pub(super) struct KeyParts<'a> {
    pub(super) row: Option<&'a ScannedRow>,
    pub(super) entries: Parts<&'a MemtableEntry>,
}

impl KeyParts<'_> {
    /// Returns the canonical bytes of the visible object; `None` if the row is damaged. Takes an
    /// object that would have to be joined from the cache, if it is there.
    pub(super) fn object(
        &self,
        key: &RowKey,
        lww: bool,
        cache: &mut Cache,
        arena: &mut Arena,
    ) -> Option<(Bytes, Lsn)> {
        from_cache(key, self, cache).or_else(|| visible(self, lww, cache, arena))
    }

    fn has_entries(&self) -> bool {
        self.entries.iter().any(Option::is_some)
    }
}

/// Builds the page of visible objects from `read` and the memtables.
fn join_page(
    request: &ScanRequest,
    read: &ScannedRows,
    tables: &ScanMemtables<'_>,
    cache: &mut Cache,
) -> ScanPage {
    let (found, mut finished) = collect_keys(request, read, tables);
    let mut page = ScanPage { may_lack_rows: read.suspect.is_some(), ..ScanPage::default() };
    let mut bytes = 0;
    let mut joined_bytes = 0;
    let mut arena = Arena::default();

    page.rows.reserve(found.len().min(request.rows_max));
    for (key, found) in found {
        if page.rows.len() >= request.rows_max
            || bytes >= request.bytes_max
            || joined_bytes >= JOINED_BYTES_MAX
        {
            finished = false;
            break;
        }
        match found.object(key, tables.lww, cache, &mut arena) {
            Some((object, lsn)) => {
                bytes += object.len();
                page.rows.push(ScanRow { key: key.clone(), object, lsn, examined: None });
            }
            None => page.damaged.push(key.clone()),
        }
        joined_bytes += cache.take_used_bytes();
    }

    cache.note_used(joined_bytes);
    page.finished = finished;
    page
}

/// Collects the keys in the part of the range that every source covers, in scan order. Also returns
/// whether the range ends there.
fn collect_keys<'a>(
    request: &ScanRequest,
    read: &'a ScannedRows,
    tables: &ScanMemtables<'a>,
) -> (Vec<(&'a RowKey, KeyParts<'a>)>, bool) {
    let mut found: Vec<_> = read
        .rows
        .iter()
        .map(|row| (&row.key, KeyParts { row: Some(row), ..KeyParts::default() }))
        .collect();

    // Beyond this key, at least one source has not been read.
    let mut horizon =
        if read.finished { None } else { read.rows.last().map(|row| row.key.clone()) };
    for (index, memtable) in tables.memtables.iter().enumerate() {
        let Some(memtable) = *memtable else { continue };
        let mut entries = entries_in(memtable, &request.range, request.reverse);
        let mut last = None;
        for (key, entry) in entries.by_ref().take(request.rows_max) {
            let mut parts = KeyParts::default();
            parts.entries[index] = Some(entry);
            found.push((key, parts));
            last = Some(key);
        }
        if entries.next().is_some() {
            horizon = nearer(request.reverse, horizon, last.cloned());
        }
    }

    // Each source is in order, so the stable sort only has to merge them.
    let order = |a: &RowKey, b: &RowKey| if request.reverse { b.cmp(a) } else { a.cmp(b) };
    found.sort_by(|a, b| order(a.0, b.0));
    found.dedup_by(|later, first| {
        let is_same = later.0 == first.0;
        if is_same {
            for (entry, other) in first.1.entries.iter_mut().zip(later.1.entries) {
                *entry = entry.or(other);
            }
        }
        is_same
    });
    if let Some(horizon) = &horizon {
        found.truncate(found.partition_point(|each| order(each.0, horizon).is_le()));
    }
    (found, horizon.is_none())
}

/// Returns the entries of a memtable within `range`, in scan order.
fn entries_in<'a: 'r, 'r>(
    memtable: &'a Memtable,
    range: &'r RowRange,
    reverse: bool,
) -> Box<dyn Iterator<Item = (&'a RowKey, &'a MemtableEntry)> + 'r> {
    let entries = range.parts().into_iter().flat_map(move |part| memtable.range(part.bounds()));
    let entries = entries.filter(|(key, _)| range.accepts(key));
    if reverse { Box::new(entries.rev()) } else { Box::new(entries) }
}

/// Returns the key that a scan in this direction reaches first.
fn nearer(reverse: bool, a: Option<RowKey>, b: Option<RowKey>) -> Option<RowKey> {
    match (a, b) {
        (Some(a), Some(b)) => Some(if reverse { a.max(b) } else { a.min(b) }),
        (a, b) => a.or(b),
    }
}

/// Returns an object from the cache, if it has entries in a memtable.
fn from_cache(key: &RowKey, found: &KeyParts<'_>, cache: &mut Cache) -> Option<(Bytes, Lsn)> {
    let Visible::Ready(mut visible) = found.has_entries().then(|| cache.get(key, None))? else {
        return None;
    };
    Some((visible.bytes(), visible.lsn()))
}

/// Joins a row with its memtable entries and returns canonical bytes. `None` if the row is damaged
/// and no entry repairs it.
fn visible(
    found: &KeyParts<'_>,
    lww: bool,
    cache: &mut Cache,
    arena: &mut Arena,
) -> Option<(Bytes, Lsn)> {
    let entries = found.entries.iter().flatten();
    if found.row.is_some_and(|row| row.damaged) && !entries.clone().any(|entry| entry.heals) {
        return None;
    }
    let stored = found.row.and_then(|row| row.object.as_ref());

    // If only one source has the key, its bytes can be returned without decoding them.
    match (stored, entries.clone().next(), entries.clone().count()) {
        (Some((bytes, lsn)), None, _) => return Some((bytes.clone(), *lsn)),
        (None, Some(entry), 1) => {
            cache.note_used(entry.bytes());
            let bytes = entry.encoded();
            if !lww || Object::has_siblings_in(&bytes) == Ok(false) {
                return Some((arena.alloc(bytes), entry.lsn));
            }
        }
        (Some(_) | None, Some(_) | None, _) => {}
    }

    let mut lsn = Lsn::default();
    let mut object = Object::default();
    if let Some((bytes, row_lsn)) = stored {
        // The checksum was right, so the bytes should decode. If they do not, the row counts as
        // damaged.
        object = Object::decode_shared(bytes).ok()?;
        lsn = *row_lsn;
    }
    for entry in entries {
        // The result says nothing about the work: either side can remove most of the other.
        let delta = entry.object();
        cache.note_used(object.weight() + delta.weight());
        object.merge_into(&delta);
        lsn = lsn.max(entry.lsn);
        if lww {
            // Prune after each join, like flushes and `Store::with_memtables`.
            object.prune_lww();
        }
    }
    Some((object.encode(), lsn))
}

/// Memory of the objects after which the event loop joins no more rows for one completion. Joining
/// them can take 20 ms.
pub(crate) const JOINED_BYTES_MAX: usize = 4 << 20;

#[cfg(test)]
mod tests {
    use std::ops::Bound;

    use shoal_protocol::address::Place;
    use shoal_protocol::causality::Dot;
    use shoal_protocol::id::{Actor, KeyspaceId, Partition, ReplicationClass};
    use shoal_protocol::object::{Digest, Mint, Operation, Value, bind};
    use shoal_protocol::time::Hlc;

    use super::*;
    use crate::invariants::tests::row_key;
    use crate::memtable::Delta;

    #[test]
    fn an_entry_without_a_row_shows_no_losing_value_under_lww() {
        let mut memtable = Memtable::default();
        let mut expected = Object::default();
        for n in 1..=2 {
            let mint =
                Mint { dot: Dot { actor: Actor(n), n: 1 }, prev: 0, hlc: Hlc(n), total: None };
            let object =
                bind(&Operation::Put { value: Value::json("1") }, &mint, &Object::default())
                    .unwrap();
            memtable.join(
                &row_key("a"),
                Delta { object: &object, bytes: &object.encode(), lsn: Lsn(n), heals: false },
            );
            expected.merge_into(&object);
            expected.prune_lww();

            let mut parts = KeyParts::default();
            parts.entries[0] = memtable.get(&row_key("a"));
            assert_eq!(
                visible(&parts, true, &mut Cache::default(), &mut Arena::default()),
                Some((expected.encode(), Lsn(n)))
            );
            let plain = parts.entries[0].unwrap().as_plain_object(|_| Digest(1));
            assert_eq!(plain.is_some(), n == 1, "an entry with siblings must be pruned first");
        }
    }

    #[test]
    fn a_page_is_read_again_only_after_a_commit_within_it() {
        let partition = Partition { class: ReplicationClass::new(3, 2, 2), index: 1 };
        let keyspace = KeyspaceId(1);
        let key = |number| {
            RowKey::new(
                partition,
                &Place { keyspace, collection: Bytes::new(), key: vec![number].into() },
            )
        };
        let is_repeated = |reverse, finished, commits: &[u8]| {
            let mut scans = Scans::default();
            let range = RowRange {
                keyspace,
                from: Bound::Unbounded,
                to: Bound::Unbounded,
                key_prefix: Bytes::new(),
                subtree: None,
            };
            let id =
                scans.begin(|id| ScanRequest { id, range, reverse, rows_max: 1, bytes_max: 1 }).id;
            for number in commits.iter() {
                scans.touch(&Committed::Keys([&key(*number)].into()));
            }
            let rows =
                vec![ScannedRow { key: key(5), object: None, examined: None, damaged: true }];
            let read = ScannedRows {
                id,
                rows,
                suspect: None,
                finished,
                weight: 0,
                at: Default::default(),
            };
            scans.running(&read).unwrap().1.must_repeat(true)
        };
        assert!(!is_repeated(false, false, &[6, 9]) && !is_repeated(true, false, &[4, 1]));
        assert!(is_repeated(false, false, &[9, 5, 6]) && is_repeated(true, false, &[1, 5, 4]));
        assert!(is_repeated(false, true, &[9]), "the last page covers the rest of the range");
    }
}
