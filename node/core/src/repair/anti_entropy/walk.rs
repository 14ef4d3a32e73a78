//! The walk over the Merkle trees of one partition on two nodes, for anti-entropy and transfers.
//!
//! Shape: each level has a set of *open spans*; at first, one holds all keys. A `page` takes some
//! spans of a level, and opens those parts on the next lower one that differ. On level 0 the rows
//! are merged. Several pages are in flight. A span is only two keys, so it stays valid when the
//! snapshots or the bounds of ranges change.
//! Source: docs/design/repair.md#the-walk.
//! Invariant: each key is in an open span or a page, or was found equal or merged in states no
//! older than the first cut, or `omissions` says why not. So after a clean walk, each side durably
//! has all that the other had synced at the first cut, except what may be purged.

use std::collections::BTreeMap;

use bytes::Bytes;
use shoal_protocol::healing::Amount;
use shoal_protocol::id::Partition;
use shoal_protocol::peer::PeerResponse;
use shoal_protocol::repair::{
    CutId, KeySpan, PageContent, PageRequest, RepairRequest, RepairResponse, Root, SPAN_BYTES,
};

use super::exchange::PartitionStates;
use super::objects::{Merging, Objects};
use super::page::{OpenSpan, RowsContext, WalkPage};
use super::step::ExchangeSide::{Here, There};
use super::step::{
    ExchangeAction, ObjectTraffic, Omissions, PageId, PartitionVerdict, StepEnd, Tag, WalkFailure,
};
use super::yielding::Stride;

#[derive(Debug)]
pub(super) struct Walk {
    partition: Partition,
    first_cuts: [CutId; 2],
    merging: Merging,
    /// By level and first position.
    open: BTreeMap<(u8, Bytes), OpenSpan>,
    /// Spans that have outgrown a page while the peer had no snapshot. A writer could stay ahead of
    /// the walk there, so they wait for the next cut.
    outgrown: Vec<OpenSpan>,
    pages: BTreeMap<u64, WalkPage>,
    /// The pages whose rows are being merged.
    merges: BTreeMap<u64, Objects>,
    omissions: Omissions,
}

/// The cuts of both sides, which all walks of an exchange share.
#[derive(Debug)]
pub(super) struct SharedCut {
    pub(super) ids: [CutId; 2],
    /// How many more of the smallest ranges may be opened before the next cut.
    pub(super) ranges_left: usize,
}

impl Walk {
    /// Begins a walk below the peer's root.
    pub(super) fn new(
        partition: Partition,
        cut: &SharedCut,
        there: Root,
        merging: Merging,
    ) -> Self {
        let all = OpenSpan {
            span: KeySpan::ALL,
            size: Amount { keys: there.rows, bytes: there.bytes },
            timeouts_count: 0,
        };
        Self {
            partition,
            first_cuts: cut.ids,
            merging,
            open: [((there.level.saturating_sub(1), Bytes::new()), all)].into(),
            outgrown: Vec::new(),
            pages: BTreeMap::new(),
            merges: BTreeMap::new(),
            omissions: Omissions::default(),
        }
    }

    /// Continues under a new cut.
    pub(super) fn resume(&mut self) {
        let outgrown = std::mem::take(&mut self.outgrown);
        self.reopen(1, outgrown);
    }

    /// Returns where a page in flight begins, if it compares rows.
    pub(super) fn rows_position(&self, number: u64) -> Option<&Bytes> {
        Some(&self.pages.get(&number).filter(|page| page.level == 0)?.spans.first()?.span.from)
    }

    pub(super) fn pages_count(&self) -> usize {
        self.pages.len() + self.merges.len()
    }

    /// Returns the next step of a page that is in flight.
    pub(super) fn next(&mut self, cut: &SharedCut) -> Option<ExchangeAction> {
        match self.pages.iter_mut().find_map(|(number, page)| Some((*number, page.have.take()?))) {
            Some((number, have)) => Some(self.request(&self.pages[&number], cut, Some(have))),
            None => self.merges.values_mut().find_map(Objects::next),
        }
    }

    /// Begins a page. The descent comes first, because it gains most from the snapshots. Returns
    /// `None` if no span may be compared under this cut.
    pub(super) fn begin_page(
        &mut self,
        number: u64,
        cut: &SharedCut,
        stride: Stride,
    ) -> Option<ExchangeAction> {
        let upper = self.open.range((1, Bytes::new())..).next().filter(|_| cut.ranges_left > 0);
        let level = upper.map_or(0, |((level, _), _)| *level);

        let mut spans = Vec::new();
        let mut taken = Amount::default();
        for (_, open) in
            self.open.range((level, Bytes::new())..).take_while(|((of, _), _)| *of == level)
        {
            let size = if level == 0 { open.size } else { UPPER_SPAN_SIZE };
            taken = Amount {
                keys: taken.keys.saturating_add(size.keys),
                bytes: taken.bytes.saturating_add(size.bytes),
            };
            if !spans.is_empty()
                && (taken.keys > stride.rows_max.into() || taken.bytes > stride.bytes_max.into())
            {
                break;
            }
            spans.push(open.clone());
        }
        if spans.is_empty() {
            return None;
        }
        for open in spans.iter() {
            self.open.remove(&(level, open.span.from.clone()));
        }

        let id = PageId { partition: self.partition, number };
        let page = WalkPage {
            id,
            level,
            spans,
            bytes_max: stride.bytes_max,
            is_of_cut: true,
            have: None,
            positions: Vec::new(),
        };
        let request = self.request(&page, cut, None);
        self.pages.insert(number, page);
        Some(request)
    }

    /// Handles the end of a step. Returns the verdict if the walk is over.
    pub(super) fn on_end(
        &mut self,
        end: StepEnd,
        cut: &mut SharedCut,
        states: &PartitionStates,
        traffic: &mut ObjectTraffic,
    ) -> Option<PartitionVerdict> {
        let number = end.tag.page()?.number;
        if let Tag::Object(_, case) = end.tag {
            self.merges.get_mut(&number)?.on_end(case, end, &mut self.omissions, traffic);
        } else if let Err(failure) = self.on_page(end, cut, states, traffic) {
            return Some(PartitionVerdict::Failed(failure));
        }
        self.merges.retain(|_, objects| !objects.is_done());

        if self.omissions.is_full(Here) {
            // Further rows would be fetched in vain.
            self.open.clear();
        }
        (self.open.is_empty() && self.outgrown.is_empty() && self.pages_count() == 0)
            .then(|| self.omissions.verdict(self.merging.only_gives))
    }

    fn on_page(
        &mut self,
        StepEnd { side, tag, result }: StepEnd,
        cut: &mut SharedCut,
        states: &PartitionStates,
        traffic: &mut ObjectTraffic,
    ) -> Result<(), WalkFailure> {
        let Some(mut page) = tag.page().and_then(|id| self.pages.remove(&id.number)) else {
            return Ok(());
        };
        let read = match result {
            Ok(PeerResponse::Repair(RepairResponse::Page(read))) => *read,
            Err(WalkFailure::NoResponse(_))
                if page.spans.iter().all(|open| open.timeouts_count < REPEATS_MAX) =>
            {
                for open in page.spans.iter_mut() {
                    open.timeouts_count += 1;
                }
                self.reopen(page.level, page.spans);
                return Ok(());
            }
            other => return Err(other.err().unwrap_or(WalkFailure::Unmergeable)),
        };
        if side == There {
            if read.is_damaged {
                self.omissions.note(Here, WalkFailure::Damaged(There));
            }
            for open in page.spans.iter_mut() {
                open.timeouts_count = 0;
            }
        } else if read.is_damaged {
            self.omissions.note(There, WalkFailure::Damaged(Here));
        }

        page.is_of_cut &= read.is_of_cut;
        let rest = page.split_off(read.next).ok_or(WalkFailure::Unmergeable)?;
        if side == There && page.level == 0 && !read.is_of_cut {
            self.outgrown.extend(rest);
        } else {
            self.reopen(page.level, rest);
        }

        match (read.content, side, page.level) {
            (PageContent::Hashes { hashes, .. }, Here, 0)
                if hashes.is_empty() && self.merging.only_gives => {}
            (PageContent::Hashes { hashes, positions }, Here, _) => {
                self.pages
                    .insert(page.id.number, WalkPage { have: Some(hashes), positions, ..page });
            }
            (PageContent::Ranges(ranges), There, 1..)
                if ranges.iter().all(|(span, _)| page.covers(&span.from)) =>
            {
                if page.level == 1 {
                    let weight = if page.is_of_cut { 1 } else { UNCUT_RANGE_WEIGHT };
                    cut.ranges_left = cut.ranges_left.saturating_sub(weight * ranges.len());
                }
                let spans = ranges.into_iter().map(|(span, size)| OpenSpan {
                    span,
                    size,
                    timeouts_count: 0,
                });
                self.reopen(page.level - 1, spans);
            }
            (PageContent::Rows { packed, matched }, There, 0) => {
                let keyspaces = states.keyspaces.get(&self.partition.class);
                let mut cx = RowsContext {
                    merging: self.merging,
                    keyspaces,
                    omissions: &mut self.omissions,
                    traffic,
                };
                let objects =
                    page.differences(&packed, &matched, &mut cx).ok_or(WalkFailure::Unmergeable)?;
                self.merges.insert(page.id.number, objects);
            }
            (
                PageContent::Hashes { .. } | PageContent::Ranges(_) | PageContent::Rows { .. },
                _,
                _,
            ) => {
                return Err(WalkFailure::Unmergeable);
            }
        }
        Ok(())
    }

    fn reopen(&mut self, level: u8, spans: impl IntoIterator<Item = OpenSpan>) {
        self.open.extend(spans.into_iter().map(|open| ((level, open.span.from.clone()), open)));
    }

    /// Asks this node for its hashes, or sends them to the peer.
    fn request(&self, page: &WalkPage, cut: &SharedCut, have: Option<Bytes>) -> ExchangeAction {
        let side = if have.is_some() { There } else { Here };
        let request = PageRequest {
            partition: self.partition,
            cut: cut.ids[side as usize],
            first_cut: self.first_cuts[side as usize],
            level: page.level,
            spans: page.joined_spans(),
            have,
            bytes_max: page.bytes_max,
        };
        ExchangeAction::ask(side, Tag::Page(page.id), RepairRequest::Page(Box::new(request)))
    }
}

/// What a span above level 0 is expected to cost: to find it, and its ranges. Long ones differ more
/// often than short ones.
const UPPER_SPAN_SIZE: Amount = Amount { keys: 32, bytes: 3 * SPAN_BYTES as u64 };
/// How often a page without a response is requested again. Each time it is smaller (`yielding`).
const REPEATS_MAX: u8 = 2;
/// Without the snapshot, recent writes look like differences. So the next cut comes this many times
/// sooner.
const UNCUT_RANGE_WEIGHT: usize = 16;
