//! One page of a walk: the comparison of some spans of keys on one level of the trees. `walk` has
//! the diagram of its stages.
//!
//! This node lists its own hashes, and sends them to the peer. Above level 0, the peer names its
//! ranges that differ. On level 0 it sends its rows that differ, and says which of this node's
//! hashes it has found; `differences` works out from that which side has which row.
//!
//! Either side may stop early, at the page's limit of bytes. The page is then shortened, because a
//! key may count as absent on a side only if that side has really looked there.
//!
//! A *position* is a row's key without its partition.

use std::collections::BTreeSet;

use bytes::Bytes;
use shoal_protocol::healing::Amount;
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::object::Object;
use shoal_protocol::repair::KeySpan;
use shoal_storage::{RowKey, unpack_rows};

use super::objects::{FoundOn, Merging, Objects, size};
use super::step::{ExchangeSide, ObjectTraffic, Omissions, PageId, WalkFailure};

/// A span that must still be compared.
#[derive(Clone, Debug)]
pub(super) struct OpenSpan {
    pub(super) span: KeySpan,
    /// An estimate of the peer's rows and bytes in it.
    pub(super) size: Amount,
    /// Requests for it that got no response.
    pub(super) timeouts_count: u8,
}

/// Some spans of one level that are being compared.
#[derive(Debug)]
pub(super) struct WalkPage {
    pub(super) id: PageId,
    pub(super) level: u8,
    /// Ascending, and never empty.
    pub(super) spans: Vec<OpenSpan>,
    pub(super) bytes_max: u32,
    /// Whether each side so far has read the snapshot of the cut.
    pub(super) is_of_cut: bool,
    pub(super) stage: PageStage,
    /// On level 0, the row of each hash that this node has listed.
    pub(super) positions: Vec<Bytes>,
}

#[derive(Debug)]
pub(super) enum PageStage {
    /// This node's store is listing its hashes.
    Listing,
    /// The hashes are ready to be sent to the peer.
    Listed { hashes: Bytes },
    /// The peer is comparing them with its own.
    Comparing,
}

/// What a page of rows needs of its walk.
pub(super) struct RowsContext<'a> {
    pub(super) merging: Merging,
    /// The keyspaces that this node knows in the partition.
    pub(super) keyspaces: Option<&'a BTreeSet<KeyspaceId>>,
    pub(super) omissions: &'a mut Omissions,
    pub(super) traffic: &'a mut ObjectTraffic,
}

impl OpenSpan {
    pub(super) const fn new(span: KeySpan, size: Amount) -> Self {
        Self { span, size, timeouts_count: 0 }
    }
}

impl WalkPage {
    pub(super) const fn new(id: PageId, level: u8, spans: Vec<OpenSpan>, bytes_max: u32) -> Self {
        Self {
            id,
            level,
            spans,
            bytes_max,
            is_of_cut: true,
            stage: PageStage::Listing,
            positions: Vec::new(),
        }
    }

    /// Returns this node's hashes if they wait to be sent, and moves on to `Comparing`.
    pub(super) fn take_hashes(&mut self) -> Option<Bytes> {
        let PageStage::Listed { hashes } = &mut self.stage else { return None };
        let hashes = std::mem::take(hashes);
        self.stage = PageStage::Comparing;
        Some(hashes)
    }

    /// Returns the spans, with adjacent ones joined.
    pub(super) fn joined_spans(&self) -> Vec<KeySpan> {
        let mut joined: Vec<KeySpan> = Vec::new();
        for OpenSpan { span, .. } in &self.spans {
            match joined.last_mut().filter(|last| last.to.as_ref() == Some(&span.from)) {
                Some(last) => last.to.clone_from(&span.to),
                None => joined.push(span.clone()),
            }
        }
        joined
    }

    /// Ends the page before `next`, and returns the rest. Returns `None` if the page would cover
    /// nothing, so that the walk would make no progress.
    pub(super) fn split_off(&mut self, next: Option<Bytes>) -> Option<Vec<OpenSpan>> {
        let Some(next) = next else { return Some(Vec::new()) };
        let rest = self.clipped_spans(&KeySpan { from: next.clone(), to: None });
        self.spans = self.clipped_spans(&KeySpan { from: Bytes::new(), to: Some(next) });
        (!self.spans.is_empty()).then_some(rest)
    }

    /// Returns the parts of the spans that lie within `bounds`.
    fn clipped_spans(&self, bounds: &KeySpan) -> Vec<OpenSpan> {
        self.spans
            .iter()
            .filter_map(|open| Some(OpenSpan { span: open.span.intersection(bounds)?, ..*open }))
            .collect()
    }

    /// Returns whether a position lies in one of the page's spans.
    pub(super) fn covers(&self, position: &[u8]) -> bool {
        let begun_count = self.spans.partition_point(|open| *open.span.from <= *position);
        self.spans[..begun_count].last().is_some_and(|open| open.span.contains(position))
    }

    /// Works out from the peer's response which rows differ, and returns their merge. Returns
    /// `None` if the response is malformed.
    ///
    /// `packed` has the peer's rows whose hashes this node did not send. `matched` has a bit for
    /// each hash that it did send. A key is on both sides, with different objects, if it is both
    /// among the peer's rows and among this node's unmatched ones.
    pub(super) fn differences(
        &self,
        packed: &[u8],
        matched: &[u8],
        cx: &mut RowsContext<'_>,
    ) -> Option<Objects> {
        let partition = self.id.partition;
        let theirs = unpack_rows(packed)?;
        if !theirs.is_sorted_by(|a, b| a.0 < b.0) {
            return None;
        }
        let mut ours = self.unmatched_positions(matched)?;

        // Sort the peer's rows into those that need a merge, and those that are new to this node.
        let mut differing = Vec::new();
        let mut new = Vec::new();
        for (position, object) in theirs {
            // The peer must not bring in rows from outside the page or the partition.
            let key = RowKey::at(partition, &position).filter(|_| self.covers(&position))?;
            if key.place().partition(partition.class) != partition {
                return None;
            }
            let is_here = ours.remove(&position);

            // A node that is about to drop the partition takes no rows. They have still crossed the
            // network, and count against the rate limit.
            if cx.merging.only_gives && !is_here {
                if let Some(object) = &object {
                    cx.traffic.moved.add(size(&key, object));
                }
                continue;
            }
            let Some(object) = object else {
                tracing::warn!(
                    ?key,
                    "cannot repair an object that is too large to transfer (docs/runbooks/stalled-repair.md)"
                );
                cx.omissions.has_too_large = true;
                continue;
            };

            cx.traffic.moved.add(size(&key, &object));
            if is_here {
                differing.push((key, FoundOn::Both(object)));
                continue;
            }
            let is_purged = Object::decode_shared(&object)
                .map(|decoded| decoded.is_gone_at(key.keyspace(), cx.merging.horizon));
            let knows_keyspace = cx.keyspaces.is_some_and(|known| known.contains(&key.keyspace()));
            match is_purged {
                // Tombstone GC has removed this row here, and has yet to do so at the peer.
                Ok(true) => cx.traffic.redundant.add(size(&key, &object)),
                Ok(false) if knows_keyspace => new.push((key, object)),
                // New rows may be written without further checks. This one is malformed or of an
                // unknown keyspace, so it takes the ordinary path, on which the replica judges it.
                Ok(false) | Err(_) => differing.push((key, FoundOn::There(object))),
            }
        }

        // The unmatched rows that are left exist only here.
        if cx.merging.only_takes && !ours.is_empty() {
            cx.omissions.note(ExchangeSide::There, WalkFailure::LeftToPeer);
            ours.clear();
        }
        for position in ours {
            differing.push((RowKey::at(partition, position)?, FoundOn::Here));
        }
        Some(Objects::new(self.id, differing, new, cx.merging))
    }

    /// Returns this node's rows whose hashes the peer has looked for and not found. Returns `None`
    /// if `matched` has the wrong length.
    fn unmatched_positions(&self, matched: &[u8]) -> Option<BTreeSet<&Bytes>> {
        if matched.len() != self.positions.len().div_ceil(8) {
            return None;
        }
        let mut unmatched = BTreeSet::new();
        for (index, position) in self.positions.iter().enumerate() {
            let is_matched = (matched[index / 8] >> (index % 8)) & 1 == 1;
            // If the peer has stopped early, the page no longer covers the last rows.
            if !is_matched && self.covers(position) {
                unmatched.insert(position);
            }
        }
        Some(unmatched)
    }
}
