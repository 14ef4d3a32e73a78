//! Restores ranges that are in *quarantine*: their rows do not add up to the sum in the Merkle
//! tree, so rows may be missing, and their keys are unknown.
//!
//! Once the loss is counted (see `heal`), enough other holders list their keys in the range, a page
//! at a time. Each key is then restored like a damaged row. The pages go from the last key to the
//! first: the end of a range is exclusive, and so is the start of a scan.
//!
//! Source: docs/design/repair.md#damaged-ranges.
//! Invariant: a key is released from quarantine only when it is restored, or no list has it.
//! Without other holders the loss is final, and only consistent keyspaces stay in quarantine.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::id::{KeyspaceId, NodeId, Partition};
use shoal_protocol::peer::{PeerResponse, PeerScan};
use shoal_protocol::time::Instant;
use shoal_storage::{KeySpan, Quarantine, RowKey};

use super::heal::Sources;

/// The restoration of one partition's quarantine.
#[derive(Debug)]
pub(super) struct RangeHeal {
    /// What has not been released.
    pub(super) quarantine: Quarantine,
    released_at: Option<Instant>,
    /// The spans whose keys are not listed yet.
    left: Vec<KeySpan>,
    /// The request for the current page.
    scan: Option<PeerScan>,
    pub(super) sources: Sources<KeysPage>,
    /// The listed keys that are not restored yet.
    pub(super) pending: Vec<RowKey>,
}

/// The keys that one holder has listed, each with whether its row is damaged there.
#[derive(Debug)]
pub(super) struct KeysPage {
    keys: BTreeMap<RowKey, bool>,
    is_last: bool,
}

impl RangeHeal {
    pub(super) fn new(quarantine: Quarantine) -> Self {
        Self {
            left: quarantine.spans.clone(),
            quarantine,
            released_at: None,
            scan: None,
            sources: Sources::new(),
            pending: Vec::new(),
        }
    }

    /// Returns the request for the current page; `None` when all keys were listed.
    pub(super) fn scan(
        &mut self,
        partition: Partition,
        keyspaces: &BTreeSet<KeyspaceId>,
    ) -> Option<PeerScan> {
        // A scan covers one keyspace. Find the last part of a span that lies in a known one.
        let (keyspace, span) = loop {
            let span = self.left.last()?;
            match keyspaces
                .iter()
                .rev()
                .find_map(|keyspace| Some((*keyspace, part_in(span, *keyspace)?)))
            {
                Some(part) => break part,
                None => self.left.pop(),
            };
        };
        let end = span.to.and_then(|to| RowKey::at(partition, &to)).map(|key| key.place());
        let scan = Some(PeerScan {
            partition,
            keyspace,
            collection: None,
            prefix: Bytes::new(),
            after: end.map(|place| (place.collection, place.key)),
            reverse: true,
            keys_only: true,
            rows_max: PAGE_ROWS,
            bytes_max: PAGE_BYTES,
            from: None,
            to: None,
            summarize: None,
            subtree: None,
            further: Vec::new(),
        });
        if self.scan != scan {
            self.scan.clone_from(&scan);
            self.sources.restart();
        }
        scan
    }

    /// Handles a node's response to `scan`, or its silence.
    pub(super) fn on_response(
        &mut self,
        from: NodeId,
        scan: &PeerScan,
        response: Option<PeerResponse>,
    ) {
        let key = |collection, key| {
            RowKey::new(scan.partition, &Place { keyspace: scan.keyspace, collection, key })
        };
        let mut page = None;
        if let Some(PeerResponse::Rows { rows, finished }) = response {
            let keys = rows
                .into_iter()
                .map(|(collection, name, mark)| (key(collection, name), !mark.is_empty()))
                .collect();
            page = Some(KeysPage { keys, is_last: finished });
        }
        if self.scan.as_ref() == Some(scan) {
            self.sources
                .on_response(from, page.filter(|page| page.is_last || !page.keys.is_empty()));
        }
    }

    /// Adds the keys of the part that all responses cover to `pending`, and moves on. Returns them,
    /// each with the holders whose row is damaged.
    pub(super) fn turn_page(&mut self) -> BTreeMap<RowKey, BTreeSet<NodeId>> {
        let mut keys = BTreeMap::<_, BTreeSet<_>>::new();
        let Some((scan, span)) = self.scan.take().zip(self.left.last_mut()) else { return keys };

        // The holders' pages end at different keys. Only the part that all of them cover is
        // complete.
        let ends = self
            .sources
            .responses
            .values()
            .filter(|page| !page.is_last)
            .filter_map(|page| page.keys.keys().next());
        let end = ends.max().map_or_else(
            || start_of(scan.keyspace.0),
            |key| Bytes::copy_from_slice(key.position()),
        );

        for (node, page) in &self.sources.responses {
            for (key, is_damaged) in page
                .keys
                .iter()
                .filter(|(key, _)| span.contains(key.position()) && end <= key.position())
            {
                keys.entry(key.clone()).or_default().extend(is_damaged.then_some(*node));
            }
        }
        self.pending.extend(keys.keys().cloned());
        span.to = Some(end);
        keys
    }

    /// Returns the spans that are not restored, if it is time to release the others.
    pub(super) fn rest_when_due(&mut self, now: Instant) -> Option<Vec<KeySpan>> {
        if !self.left.is_empty() && now.since(*self.released_at.get_or_insert(now)) < RELEASE_PERIOD
        {
            return None;
        }
        self.released_at = Some(now);
        let left = self.left.iter().filter(|span| span.ends_after(&span.from)).cloned();
        let mut rest: Vec<_> =
            left.chain(self.pending.iter().map(|key| KeySpan::only(key.position()))).collect();
        rest.sort_by(|a, b| a.from.cmp(&b.from));
        Some(rest)
    }

    /// Returns the spans that stay in quarantine if no other node has their rows. A lock must not
    /// be granted again.
    pub(super) fn unrecoverable(&self, consistent: &BTreeSet<KeyspaceId>) -> Vec<KeySpan> {
        let lost = self.quarantine.spans.iter().filter(|_| self.quarantine.has_lost_rows);
        lost.flat_map(|span| consistent.iter().filter_map(|keyspace| part_in(span, *keyspace)))
            .collect()
    }
}

/// Returns the part of a span that lies in a keyspace, unless it is empty.
fn part_in(span: &KeySpan, keyspace: KeyspaceId) -> Option<KeySpan> {
    let to = keyspace.0.checked_add(1).map(start_of).into_iter().chain(span.to.clone()).min();
    Some(KeySpan { from: start_of(keyspace.0).max(span.from.clone()), to })
        .filter(|part| part.ends_after(&part.from))
}

/// Returns a position between the keys of this keyspace and those of the one before.
fn start_of(keyspace: u64) -> Bytes {
    Bytes::copy_from_slice(&keyspace.to_be_bytes())
}

/// Least time between two releases while keys are listed. Each takes a flush.
const RELEASE_PERIOD: Duration = Duration::from_mins(1);
/// Rows and bytes of a page: those of an average range.
const PAGE_ROWS: u32 = 64;
const PAGE_BYTES: u32 = 256 << 10;
