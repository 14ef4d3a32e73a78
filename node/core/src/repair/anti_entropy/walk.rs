//! The walk down the Merkle trees of one partition on two nodes (Dynamo §4.7).
//!
//! Level 0 of a tree has the rows, level 1 the smallest ranges of rows, and so on up to the root.
//! The walk keeps a list of *open spans*: intervals of keys that may still differ, each on some
//! level. At first there is one, with all keys, on the level below the peer's root. A *page* takes
//! some open spans of one level, and compares them:
//!
//! ```text
//!               `begin_page`            own hashes           `next` sends
//!                                       arrive               them to the peer
//!  open spans ---------------> Listing ------------> Listed -----------------> Comparing
//!    ^    ^                       |                                              |  |
//!    |    +-----------------------+ the part that did not fit, or timed out      |  |
//!    |                              (likewise from Comparing)                    |  |
//!    +---------------------------- above level 0: the ranges that differ, -------+  |
//!                                  one level lower                                  |
//!                                  on level 0: the rows that differ (`objects`) <---+
//! ```
//!
//! Spans that are equal drop out. The walk is over when no span is open and no page is in flight.
//! Several pages are in flight at once, so that disks and the network work in parallel.
//!
//! A span is only a pair of keys, not a node of either tree. So it stays valid when the exchange
//! takes new snapshots, in which the ranges may have other bounds.
//!
//! # What a walk proves
//!
//! At any time, each key is in an open span or a page, or was found equal or was merged in states
//! no older than the first cut, or `omissions` says why not. So after a walk without omissions,
//! each side durably has all that the other had synced at the first cut, except what tombstone GC
//! may purge. Rebalancing deletes old copies, and GC purges tombstones, on the strength of this.
//! See docs/design/repair.md#what-a-walk-proves.

use std::collections::BTreeMap;

use bytes::Bytes;
use shoal_protocol::healing::Amount;
use shoal_protocol::id::Partition;
use shoal_protocol::peer::PeerResponse;
use shoal_protocol::repair::{
    CutId, KeySpan, PageContent, PageRequest, RepairRequest, RepairResponse, Root, SPAN_BYTES,
    TreePage,
};

use super::exchange::PartitionStates;
use super::objects::{Merging, Objects};
use super::page::{OpenSpan, PageStage, RowsContext, WalkPage};
use super::step::ExchangeSide::{self, Here, There};
use super::step::{
    ExchangeAction, ObjectTraffic, Omissions, PageId, PartitionVerdict, StepEnd, Tag, WalkFailure,
};
use super::yielding::Stride;

/// The comparison of one partition with one peer, below the roots.
#[derive(Debug)]
pub(super) struct Walk {
    partition: Partition,
    /// The cut of each side with which the walk began. Each request names it, so that a side can
    /// refuse if it has restarted or lost rows since: what was found equal may no longer be.
    first_cuts: [CutId; 2],
    merging: Merging,
    /// The spans that wait for a page, by level and first key.
    open: BTreeMap<(u8, Bytes), OpenSpan>,
    /// Spans of level 1 that are held back until the next cut; see `requeue_uncovered`.
    awaiting_cut: Vec<OpenSpan>,
    /// The pages whose hashes are being compared, by their numbers.
    pages: BTreeMap<u64, WalkPage>,
    /// The pages whose rows are being merged, by their numbers.
    merges: BTreeMap<u64, Objects>,
    omissions: Omissions,
}

/// The snapshots of both sides, which all walks of an exchange share.
#[derive(Debug)]
pub(super) struct SharedCut {
    pub(super) ids: [CutId; 2],
    /// How many more differing ranges of level 1 may be found before the exchange takes a new cut.
    /// This bounds the memory for open spans, and the age of the snapshots.
    pub(super) ranges_left: usize,
}

impl Walk {
    /// Begins a walk below the peer's root, with all keys open.
    pub(super) fn new(
        partition: Partition,
        cut: &SharedCut,
        peer_root: Root,
        merging: Merging,
    ) -> Self {
        let mut walk = Self {
            partition,
            first_cuts: cut.ids,
            merging,
            open: BTreeMap::new(),
            awaiting_cut: Vec::new(),
            pages: BTreeMap::new(),
            merges: BTreeMap::new(),
            omissions: Omissions::default(),
        };
        let size = Amount { keys: peer_root.rows, bytes: peer_root.bytes };
        walk.open_spans(peer_root.level.saturating_sub(1), [OpenSpan::new(KeySpan::ALL, size)]);
        walk
    }

    /// Begins a page, by asking this node's own store for its hashes in some open spans. Returns
    /// `None` if no span may be compared under this cut.
    pub(super) fn begin_page(
        &mut self,
        number: u64,
        cut: &SharedCut,
        stride: Stride,
    ) -> Option<ExchangeAction> {
        let level = self.next_level(cut);
        let spans = self.take_spans(level, stride);
        if spans.is_empty() {
            return None;
        }

        let id = PageId { partition: self.partition, number };
        let page = WalkPage::new(id, level, spans, stride.bytes_max);
        let request = self.request(&page, cut, None);
        self.pages.insert(number, page);
        Some(request)
    }

    /// Chooses the level of the next page: the lowest one above the rows that has open spans, or
    /// else the rows.
    ///
    /// The descent comes first because it gains most from the snapshots, which do not last. It
    /// pauses when the cut has found its share of ranges.
    fn next_level(&self, cut: &SharedCut) -> u8 {
        if cut.ranges_left == 0 {
            return 0;
        }
        let lowest_above_rows = self.open.range((1, Bytes::new())..).next();
        lowest_above_rows.map_or(0, |((level, _), _)| *level)
    }

    /// Removes as many open spans of a level as are expected to fit into a page, in key order.
    fn take_spans(&mut self, level: u8, stride: Stride) -> Vec<OpenSpan> {
        let mut spans = Vec::new();
        let mut total = Amount::default();
        for ((span_level, _), open) in self.open.range((level, Bytes::new())..) {
            if *span_level != level {
                break;
            }
            let size = if level == 0 { open.size } else { UPPER_SPAN_SIZE };
            total.keys = total.keys.saturating_add(size.keys);
            total.bytes = total.bytes.saturating_add(size.bytes);

            // The first span is taken whatever its size, or a large one would never be compared.
            let is_full =
                total.keys > stride.rows_max.into() || total.bytes > stride.bytes_max.into();
            if is_full && !spans.is_empty() {
                break;
            }
            spans.push(open.clone());
        }

        for open in &spans {
            self.open.remove(&(level, open.span.from.clone()));
        }
        spans
    }

    /// Returns the next request of a page that has begun: its hashes for the peer, or a step in the
    /// merge of its rows.
    pub(super) fn next(&mut self, cut: &SharedCut) -> Option<ExchangeAction> {
        let listed =
            self.pages.iter_mut().find_map(|(number, page)| Some((*number, page.take_hashes()?)));
        match listed {
            Some((number, hashes)) => Some(self.request(&self.pages[&number], cut, Some(hashes))),
            None => self.merges.values_mut().find_map(Objects::next),
        }
    }

    /// Handles the response to one of the walk's requests, or its timeout. Returns the verdict if
    /// the walk is over.
    pub(super) fn on_end(
        &mut self,
        end: StepEnd,
        cut: &mut SharedCut,
        states: &PartitionStates,
        traffic: &mut ObjectTraffic,
    ) -> Option<PartitionVerdict> {
        // A row that fails is only noted in `omissions`. A page that fails ends the walk.
        let number = end.tag.page()?.number;
        if let Tag::Object(_, merge) = end.tag {
            self.merges.get_mut(&number)?.on_end(merge, end, &mut self.omissions, traffic);
        } else if let Err(failure) = self.on_page(end, cut, states, traffic) {
            return Some(PartitionVerdict::Failed(failure));
        }
        self.merges.retain(|_, objects| !objects.is_done());

        // With a full disk here, further rows would be fetched in vain.
        if self.omissions.is_full(Here) {
            self.open.clear();
        }

        let is_over =
            self.open.is_empty() && self.awaiting_cut.is_empty() && self.pages_count() == 0;
        is_over.then(|| self.omissions.verdict(self.merging.only_gives))
    }

    /// Takes a page one step further, after one side has responded.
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
        let response = match result {
            Ok(PeerResponse::Repair(RepairResponse::Page(response))) => *response,
            Ok(_) => return Err(WalkFailure::Unmergeable),
            Err(WalkFailure::NoResponse(side)) => return self.retry(page, side),
            Err(failure) => return Err(failure),
        };

        // Rows that one side cannot read are rows that the other side may not get.
        if response.is_damaged {
            self.omissions.note(side.other(), WalkFailure::Damaged(side));
        }
        self.requeue_uncovered(&mut page, side, &response)?;

        match (side, response.content) {
            (Here, PageContent::Hashes { hashes, positions }) => {
                self.on_own_hashes(page, hashes, positions);
                Ok(())
            }
            (There, PageContent::Ranges(ranges)) if page.level > 0 => {
                self.descend(&page, ranges, cut)
            }
            (There, PageContent::Rows { packed, matched }) if page.level == 0 => {
                let mut cx = RowsContext {
                    merging: self.merging,
                    keyspaces: states.keyspaces.get(&self.partition.class),
                    omissions: &mut self.omissions,
                    traffic,
                };
                let objects = page.differences(&packed, &matched, &mut cx);
                self.merges.insert(page.id.number, objects.ok_or(WalkFailure::Unmergeable)?);
                Ok(())
            }
            // The response does not fit the request.
            (_, PageContent::Hashes { .. } | PageContent::Ranges(_) | PageContent::Rows { .. }) => {
                Err(WalkFailure::Unmergeable)
            }
        }
    }

    /// Keeps this node's hashes for a page, until `next` sends them to the peer.
    fn on_own_hashes(&mut self, mut page: WalkPage, hashes: Bytes, positions: Vec<Bytes>) {
        // A node that only hands its rows over can skip the spans in which it has none.
        if self.merging.only_gives && page.level == 0 && hashes.is_empty() {
            return;
        }
        page.stage = PageStage::Listed { hashes };
        page.positions = positions;
        self.pages.insert(page.id.number, page);
    }

    /// Opens the ranges that the peer has found to differ, one level further down. The rest of the
    /// page's spans is equal on both sides, and is done.
    fn descend(
        &mut self,
        page: &WalkPage,
        ranges: Vec<(KeySpan, Amount)>,
        cut: &mut SharedCut,
    ) -> Result<(), WalkFailure> {
        if !ranges.iter().all(|(span, _)| page.covers(&span.from)) {
            return Err(WalkFailure::Unmergeable);
        }
        if page.level == 1 {
            let weight = if page.is_of_cut { 1 } else { UNCUT_RANGE_WEIGHT };
            cut.ranges_left = cut.ranges_left.saturating_sub(weight * ranges.len());
        }
        let spans = ranges.into_iter().map(|(span, size)| OpenSpan::new(span, size));
        self.open_spans(page.level - 1, spans);
        Ok(())
    }

    /// Shortens a page to the part that a response covers, and opens the rest again. A side stops
    /// reading when it reaches the page's limit of bytes.
    fn requeue_uncovered(
        &mut self,
        page: &mut WalkPage,
        side: ExchangeSide,
        response: &TreePage,
    ) -> Result<(), WalkFailure> {
        // Only the peer's response is progress. This node may well respond before each timeout.
        if side == There {
            for open in &mut page.spans {
                open.timeouts_count = 0;
            }
        }
        page.is_of_cut &= response.is_of_cut;
        let rest = page.split_off(response.next.clone()).ok_or(WalkFailure::Unmergeable)?;

        // The peer's snapshot has ended, so it has read its live rows, and they did not fit. A
        // client that keeps appending keys could stay ahead of the walk for ever. So the rest waits
        // for a new snapshot.
        if side == There && page.level == 0 && !response.is_of_cut {
            self.awaiting_cut.extend(rest);
        } else {
            self.open_spans(page.level, rest);
        }
        Ok(())
    }

    /// Opens the spans of a page again after a timeout, unless they have timed out too often.
    fn retry(&mut self, mut page: WalkPage, side: ExchangeSide) -> Result<(), WalkFailure> {
        if page.spans.iter().any(|open| open.timeouts_count >= RETRIES_MAX) {
            return Err(WalkFailure::NoResponse(side));
        }
        for open in &mut page.spans {
            open.timeouts_count += 1;
        }
        self.open_spans(page.level, page.spans);
        Ok(())
    }

    /// Continues the walk under a new cut. The spans that waited for it go back to level 1, where
    /// the peer divides them into ranges again.
    pub(super) fn resume(&mut self) {
        let spans = std::mem::take(&mut self.awaiting_cut);
        self.open_spans(1, spans);
    }

    /// Returns the number of pages in flight.
    pub(super) fn pages_count(&self) -> usize {
        self.pages.len() + self.merges.len()
    }

    /// Returns the first key of a page in flight, if it compares rows. The detection of stalls
    /// takes it as a sign of progress.
    pub(super) fn rows_position(&self, number: u64) -> Option<&Bytes> {
        let page = self.pages.get(&number).filter(|page| page.level == 0)?;
        Some(&page.spans.first()?.span.from)
    }

    fn open_spans(&mut self, level: u8, spans: impl IntoIterator<Item = OpenSpan>) {
        for open in spans {
            self.open.insert((level, open.span.from.clone()), open);
        }
    }

    /// Builds the request for a page. Without hashes, it asks this node to list its own. With them,
    /// it asks the peer to compare.
    fn request(&self, page: &WalkPage, cut: &SharedCut, hashes: Option<Bytes>) -> ExchangeAction {
        let side = if hashes.is_some() { There } else { Here };
        let request = PageRequest {
            partition: self.partition,
            cut: cut.ids[side as usize],
            first_cut: self.first_cuts[side as usize],
            level: page.level,
            spans: page.joined_spans(),
            have: hashes,
            bytes_max: page.bytes_max,
        };
        ExchangeAction::ask(side, Tag::Page(page.id), RepairRequest::Page(Box::new(request)))
    }
}

/// What a span above level 0 counts towards the size of a page: the cost of finding it in the tree,
/// and of reading its ranges.
const UPPER_SPAN_SIZE: Amount = Amount { keys: 32, bytes: 3 * SPAN_BYTES as u64 };
/// How often a page without a response is requested again. Each time it is smaller (`yielding`).
const RETRIES_MAX: u8 = 2;
/// How many times a differing range counts against `SharedCut::ranges_left` if a side's snapshot
/// has ended. Recent writes then look like differences, so the next cut should come sooner.
const UNCUT_RANGE_WEIGHT: usize = 16;
