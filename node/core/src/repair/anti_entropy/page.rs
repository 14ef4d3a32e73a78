//! One page of a walk: compares some spans on one level.
//!
//! Shape: this node lists its own hashes, and sends them to the peer. Either side may stop early;
//! the spans that are left go back to the walk. The peer names the ranges that differ, or sends the
//! rows.
//! Invariant: a key counts as absent on a side only if that side has covered it.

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
    /// About what the peer has in it.
    pub(super) size: Amount,
    /// Requests for it that got no response.
    pub(super) timeouts_count: u8,
}

#[derive(Debug)]
pub(super) struct WalkPage {
    pub(super) id: PageId,
    pub(super) level: u8,
    /// Ascending, and never empty.
    pub(super) spans: Vec<OpenSpan>,
    pub(super) bytes_max: u32,
    /// Whether each side so far has read the snapshot of the cut.
    pub(super) is_of_cut: bool,
    /// This node's hashes, from when they are listed until they are sent.
    pub(super) have: Option<Bytes>,
    /// On level 0, the row of each of these hashes.
    pub(super) positions: Vec<Bytes>,
}

/// What a page of rows needs of its walk.
pub(super) struct RowsContext<'a> {
    pub(super) merging: Merging,
    /// The keyspaces that this node knows in the partition.
    pub(super) keyspaces: Option<&'a BTreeSet<KeyspaceId>>,
    pub(super) omissions: &'a mut Omissions,
    pub(super) traffic: &'a mut ObjectTraffic,
}

impl WalkPage {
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
    /// nothing.
    pub(super) fn split_off(&mut self, next: Option<Bytes>) -> Option<Vec<OpenSpan>> {
        let Some(next) = next else { return Some(Vec::new()) };
        let within = |part: KeySpan| -> Vec<OpenSpan> {
            let clip =
                |open: &OpenSpan| Some(OpenSpan { span: open.span.intersection(&part)?, ..*open });
            self.spans.iter().filter_map(clip).collect()
        };
        let rest = within(KeySpan { from: next.clone(), to: None });
        self.spans = within(KeySpan { from: Bytes::new(), to: Some(next) });
        (!self.spans.is_empty()).then_some(rest)
    }

    pub(super) fn covers(&self, position: &[u8]) -> bool {
        let begun_count = self.spans.partition_point(|open| *open.span.from <= *position);
        self.spans[..begun_count].last().is_some_and(|open| open.span.contains(position))
    }

    /// Pairs the peer's rows with this node's that it has not matched. Returns `None` if the
    /// response is malformed.
    pub(super) fn differences(
        &self,
        packed: &[u8],
        matched: &[u8],
        cx: &mut RowsContext<'_>,
    ) -> Option<Objects> {
        let partition = self.id.partition;
        let rows = unpack_rows(packed)?;
        if matched.len() != self.positions.len().div_ceil(8) || !rows.is_sorted_by(|a, b| a.0 < b.0)
        {
            return None;
        }
        let unmatched = self
            .positions
            .iter()
            .enumerate()
            .filter(|(index, _)| matched[index / 8] >> (index % 8) & 1 == 0);
        let mut ours: BTreeSet<&Bytes> =
            unmatched.map(|(_, position)| position).filter(|at| self.covers(at)).collect();

        let mut differing = Vec::new();
        let mut new = Vec::new();
        for (position, object) in rows {
            let key = RowKey::at(partition, &position).filter(|_| self.covers(&position))?;
            if key.place().partition(partition.class) != partition {
                return None;
            }
            let is_here = ours.remove(&position);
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
            match Object::decode_shared(&object)
                .map(|decoded| decoded.is_gone_at(key.keyspace(), cx.merging.horizon))
            {
                Ok(true) => cx.traffic.redundant.add(size(&key, &object)),
                Ok(false) if cx.keyspaces.is_some_and(|known| known.contains(&key.keyspace())) => {
                    new.push((key, object))
                }
                // The replica says what is wrong with the row.
                Ok(false) | Err(_) => differing.push((key, FoundOn::There(object))),
            }
        }
        if cx.merging.only_takes && !ours.is_empty() {
            cx.omissions.note(ExchangeSide::There, WalkFailure::LeftToPeer);
            ours.clear();
        }
        for position in ours {
            differing.push((RowKey::at(partition, position)?, FoundOn::Here));
        }
        Some(Objects::new(self.id, differing, new, cx.merging))
    }
}
