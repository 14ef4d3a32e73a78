//! Decides whether a row belongs to the result, from the copies that replicas have sent or from a
//! read.
//!
//! Differing objects are merged, and each replica is sent what it lacks (read repair). A replica
//! can also send only a *summary*: the row's digest and size, and whether it has content. Summaries
//! decide only if they are equal, and so do the digests that come with the entries of an index.
//!
//! Invariants: conditions are checked on the merged object, or on a copy that a quorum has. In a
//! consistent keyspace, a Paxos read decides unless a majority has voted for that copy.

use bytes::Bytes;
use shoal_protocol::client::Got;
use shoal_protocol::id::NodeId;
use shoal_protocol::object::Object;
use shoal_protocol::peer::{
    ApplyCause, Mismatch, NamedRow, ReplicaRequest, RowFilter, RowMatch, RowRun, RowSummary,
};
use shoal_protocol::time::WallTime;

use super::STEP_WEIGHT_MAX;
use super::selection::{Position, Selection};
use crate::quorum::OpContext;
use crate::rules::Rule;

/// What the replicas of a list have at one position.
#[derive(Debug)]
pub(super) struct RowCopies {
    pub(super) position: Position,
    /// The position that the walk has passed before this one.
    pub(super) before: Option<Position>,
    /// `None` for a replica without the row.
    pub(super) shown: Vec<(NodeId, Option<Content>)>,
}

/// What one replica shows of a row.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Content {
    /// Canonical bytes.
    Object(Bytes),
    Summary(RowSummary),
    /// An index names the row. The replica may have added what it has at the key.
    Entry(Option<NamedRow>),
    /// The object is too large for a page.
    TooLarge,
}

pub(super) enum Verdict {
    /// The row matches, and has this position in the result. The position holds its term.
    Match(Position, RowMatch),
    /// The row is deleted or has expired.
    Deleted,
    /// The row does not match, or belongs to an earlier page.
    Filtered,
    TooLarge(Position),
    /// A read must decide. For a backup, it must not show an older state than this object.
    Read(Option<Bytes>),
}

/// The work that a page has done under its present plan.
#[derive(Debug, Default)]
pub(super) struct PageWork {
    pub(super) rows_count: usize,
    /// Rows that earlier plans have examined.
    pub(super) earlier_rows_count: usize,
    /// The size of the objects that reads have returned.
    pub(super) read_bytes: usize,
    /// The weight of the objects that were decoded, and their bytes for each pass of the query.
    pub(super) weight: usize,
    /// The part of `weight` that comes from differing copies.
    pub(super) merged_weight: usize,
}

/// The context in which one row is examined.
pub(super) struct Examiner<'a, 'b> {
    pub(super) cx: &'a mut OpContext<'b>,
    pub(super) selection: &'a Selection,
    pub(super) work: &'a mut PageWork,
}

impl Examiner<'_, '_> {
    /// Examines a row as the replicas have shown it.
    pub(super) fn copies(&mut self, copies: &RowCopies) -> Verdict {
        if !self.selection.selects(&copies.position) {
            let is_deleted = copies.contents().all(|content| self.is_deleted(content));
            return if is_deleted { Verdict::Deleted } else { Verdict::Filtered };
        }
        if copies.contents().any(|content| *content == Content::TooLarge) {
            return Verdict::TooLarge(copies.position.clone());
        }

        // Equal objects have equal bytes, so most rows need no merge.
        let is_same = copies.shown.windows(2).all(|pair| pair[0].1 == pair[1].1);
        let object = match copies.contents().next() {
            Some(Content::Object(object)) if is_same => object.clone(),
            Some(Content::Summary(_)) if is_same || Rule::DifferingSummariesAreRead.is_broken() => {
                return self.summaries(copies);
            }
            _ if copies.contents().all(|content| content.object().is_some()) => self.merge(copies),
            _ => return Verdict::Read(None),
        };

        if self.selection.has_votes() {
            return self.votes(
                &copies.position,
                object,
                is_same || Rule::ScansNeedVotes.is_broken(),
            );
        }
        let wall = self.cx.cluster.now.wall;
        let is_match =
            |copy: &Bytes| matches!(self.object(&copies.position, copy, wall), Verdict::Match(..));
        if Rule::OneFieldAtReplicas.is_broken()
            && !copies.contents().filter_map(Content::object).any(is_match)
        {
            return Verdict::Filtered;
        }
        self.object(&copies.position, &object, wall)
    }

    /// Examines the newest state that the replicas of a consistent key have sent. Unless all have
    /// the same, Paxos may never decide on that state, so a read must tell.
    fn votes(&mut self, position: &Position, object: Bytes, is_same: bool) -> Verdict {
        let filter = row_filter(self.selection, self.cx.cluster.now.wall);
        let is_pinned = self.selection.pinned.is_some();
        match filter.check_vote(&object, &mut self.work.weight) {
            Some(checked) if is_same && (checked.is_err() || !is_pinned) => {
                self.verdict(position, checked)
            }
            Some(_) | None => Verdict::Read(is_pinned.then_some(object)),
        }
    }

    /// Examines a row as a read has shown it.
    pub(super) fn read(&mut self, named_at: &Position, got: Got) -> Verdict {
        // In a consistent keyspace, the proposer has decided what has expired.
        let wall = if self.selection.has_votes() { WallTime(0) } else { self.cx.cluster.now.wall };
        self.object(named_at, &got.object, wall)
    }

    fn is_deleted(&self, content: &Content) -> bool {
        let conflict = self.selection.info.spec.conflict();
        let wall = self.cx.cluster.now.wall;
        match content {
            Content::Object(object) => Object::is_absent_in(object, conflict, wall).unwrap_or(true),
            Content::Summary(summary) => !summary.may_be_live,
            Content::Entry(_) | Content::TooLarge => false,
        }
    }

    fn summaries(&self, copies: &RowCopies) -> Verdict {
        let selection = self.selection;
        if copies.contents().all(|content| self.is_deleted(content)) {
            Verdict::Deleted
        } else if selection.scan.values || selection.query.reads_fields() || selection.has_votes() {
            Verdict::Read(None)
        } else {
            Verdict::Match(copies.position.clone(), RowMatch::default())
        }
    }

    /// Checks all conditions.
    fn object(&mut self, named_at: &Position, object: &Bytes, wall: WallTime) -> Verdict {
        let checked = row_filter(self.selection, wall).check(object, &mut self.work.weight);
        self.verdict(named_at, checked)
    }

    fn verdict(&self, named_at: &Position, checked: Result<RowMatch, Mismatch>) -> Verdict {
        match checked {
            Ok(found) => self.locate(named_at.clone(), found),
            Err(Mismatch::Deleted) => Verdict::Deleted,
            Err(Mismatch::Filtered) => Verdict::Filtered,
        }
    }

    /// Finds the position of a matching row in the result. An index may have named it elsewhere,
    /// under an old value or another element of an array. A row that belongs to an earlier page is
    /// filtered out.
    pub(super) fn locate(&self, named_at: Position, mut found: RowMatch) -> Verdict {
        let mut position = named_at;
        let term = std::mem::take(&mut found.term);
        if self.selection.is_by_key() {
            position.entry.term = Bytes::new();
        } else if !Rule::OwnPositionOnly.is_broken() || position.entry.term.is_empty() {
            position.entry.term = term;
        }
        if self.selection.after.as_ref().is_some_and(|after| position <= *after) {
            return Verdict::Filtered;
        }
        Verdict::Match(position, found)
    }

    /// Merges objects that differ between replicas, and sends each replica what it lacks.
    fn merge(&mut self, copies: &RowCopies) -> Bytes {
        let decoded =
            |content: &Option<Content>| Object::decode_shared(content.as_ref()?.object()?).ok();
        let shown: Vec<(NodeId, Object)> = copies
            .shown
            .iter()
            .map(|(node, content)| (*node, decoded(content).unwrap_or_default()))
            .collect();
        let mut merged = Object::default();
        for (_, object) in &shown {
            merged.merge_into(object);
            self.work.weight += object.weight();
            self.work.merged_weight += object.weight();
        }
        if self.selection.info.spec.conflict().is_lww() {
            merged.prune_lww();
        }

        let horizon = self.cx.cluster.calendar.horizon;
        for (node, held) in shown.iter().filter(|(_, held)| {
            *held != merged && !merged.is_purged_by(held, self.selection.info.id, horizon)
        }) {
            let place = self.selection.place(&copies.position);
            let delta = merged.delta_for(held).encode();
            self.cx.notify(
                *node,
                ReplicaRequest::Apply { place, delta, cause: ApplyCause::ReadRepair },
            );
        }
        merged.encode()
    }
}

const fn row_filter(selection: &Selection, wall: WallTime) -> RowFilter<'_> {
    let Selection { info, scan, compiled, .. } = selection;
    RowFilter { query: compiled, values: scan.values, conflict: info.spec.conflict(), wall }
}

impl RowCopies {
    pub(super) fn contents(&self) -> impl Iterator<Item = &Content> {
        self.shown.iter().filter_map(|(_, content)| content.as_ref())
    }

    /// Takes the row that one replica has sent with its entry, if all have sent the same digest.
    /// That is a quorum read of the key.
    pub(super) fn take_agreed_run(&mut self) -> Option<RowRun> {
        let digest_of = |content: &Option<Content>| match content {
            Some(Content::Entry(row)) => row.as_ref().map(|row| row.digest),
            Some(Content::Object(_) | Content::Summary(_) | Content::TooLarge) | None => None,
        };
        let mut digests = self.shown.iter().map(|(_, content)| digest_of(content));
        let first = digests.next()?;
        if !digests.all(|digest| digest == first) && !Rule::NamedRowsAreCompared.is_broken() {
            return None;
        }
        self.shown.iter_mut().find_map(|(_, content)| {
            if let Some(Content::Entry(Some(row))) = content { row.run.take() } else { None }
        })
    }

    /// Returns the bytes that a replica has read for this row, with its names.
    pub(super) fn stored_bytes(&self) -> usize {
        let bytes = |content: &Content| {
            if let Content::Summary(summary) = content {
                summary.bytes as usize
            } else {
                content.held_bytes()
            }
        };
        self.position.entry.bytes_count() + self.contents().map(bytes).max().unwrap_or(0)
    }
}

impl Content {
    const fn object(&self) -> Option<&Bytes> {
        if let Self::Object(object) = self { Some(object) } else { None }
    }

    pub(super) fn held_bytes(&self) -> usize {
        match self {
            Self::Object(object) => object.len(),
            Self::Entry(row) => row.as_ref().map_or(0, NamedRow::shown_bytes),
            Self::Summary(_) | Self::TooLarge => 0,
        }
    }
}

impl PageWork {
    /// Returns whether the page has done all that it may do, if a full page has `bytes_max`.
    pub(super) const fn is_spent(&self, bytes_max: usize) -> bool {
        self.read_bytes >= EXAMINED_PAGES_MAX * bytes_max || self.weight >= PAGE_WEIGHT_MAX
    }
}

/// Bytes that one page examines, in full pages.
pub(super) const EXAMINED_PAGES_MAX: usize = 2;
/// Weight that one page decodes. Guess: only crafted rows reach it before the limit on bytes. With
/// less, ordinary pages would end early; with more, one page could take more processor time.
const PAGE_WEIGHT_MAX: usize = 64 * STEP_WEIGHT_MAX;
