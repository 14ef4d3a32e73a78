//! Compares a part of a partition's Merkle tree with the hashes of another replica.
//!
//! This is the store's side of the Merkle walk of anti-entropy (Dynamo §4.7). A request without
//! hashes gets this replica's hashes. A request with the other replica's hashes gets the ranges
//! that differ or, on level 0, the rows themselves.
//!
//! Shape: a page reads one level within some spans, until it has read its limit, and says how far
//! it came.
//! Source: docs/design/repair.md#the-walk.
//! Invariant: each position that a page covers lies in a range that is reported, or that the other
//! replica has with the same bounds and the same rows.

use std::collections::BTreeMap;

use bytes::Bytes;
use shoal_protocol::frame::PAGE_OBJECT_BYTES_MAX;
use shoal_protocol::healing::Amount;
use shoal_protocol::id::Partition;
use shoal_protocol::repair::{KeySpan, PageContent, PageRequest, Root, SPAN_BYTES, TreePage};

use super::ahead::RowsLeft;
use super::ranges::Level;
use super::snapshot::Snapshot;
use crate::effect::StoreFailure;
use crate::maintenance::cuts::TreeResult;
use crate::packed::{PackedRow, pack_rows};
use crate::rules::StorageRule;
use crate::tree::{TreeRange, TreeRoot};

type ShortHash = [u8; 8];

/// A page while it is read.
#[derive(Default)]
struct GrowingPage {
    /// The other replica's hashes, each with its index. `None` if this replica's are wanted.
    have: Option<BTreeMap<ShortHash, usize>>,
    bytes_left: usize,
    hashes: Vec<u8>,
    positions: Vec<Bytes>,
    ranges: Vec<(KeySpan, Amount)>,
    rows: Vec<PackedRow>,
    /// One bit for each of the other replica's hashes: whether a row here has it.
    matched: Vec<u8>,
    is_damaged: bool,
    suspects: Vec<Bytes>,
}

impl Snapshot {
    /// Returns the root of a partition as peers see it.
    pub(crate) fn shown_root(&self, partition: Partition) -> Result<Root, StoreFailure> {
        let TreeRoot { range, level } = self.root(partition)?;
        let hash = range.hash.map(|hash| u64::from_le_bytes(shortened(hash)));
        Ok(Root { hash, level, rows: range.rows_count, bytes: range.bytes, ..Root::default() })
    }

    /// Reads a page. `is_of_cut`: this is the snapshot that the request names.
    pub(crate) fn tree_page(
        &self,
        request: &PageRequest,
        is_of_cut: bool,
    ) -> Result<TreeResult, StoreFailure> {
        let have = request.have.as_deref().map(|have| have.as_chunks::<8>().0);
        let mut page = GrowingPage {
            have: have.map(|have| have.iter().copied().zip(0..).collect()),
            matched: vec![0; have.map_or(0, |have| have.len().div_ceil(8))],
            bytes_left: request.bytes_max.max(1) as usize,
            ..GrowingPage::default()
        };

        let mut spans = request.spans.iter();
        let mut next = None;
        let mut ahead = self.read_ahead();
        let level = Level { partition: request.partition, number: request.level };
        while next.is_none()
            && let (rest, Some(span)) = (spans.as_slice(), spans.next())
        {
            if request.level == 0 {
                ahead.spans(request.partition, rest, RowsLeft::of_bytes(page.bytes_left));
            } else {
                let starts =
                    |count| rest.iter().take(count).map(|span| span.from.clone()).collect();
                ahead.each(starts, move |snapshot, from: &Bytes| {
                    level.find(&snapshot.ranges, from).map(drop)
                });
            }
            next = match request.level {
                _ if page.bytes_left == 0 => Some(span.from.clone()),
                0 => self.diff_rows(request, span, &mut page)?,
                _ => self.diff_ranges(request, span, &mut page)?,
            };
        }

        let content = match (have, request.level) {
            (None, _) => {
                PageContent::Hashes { hashes: page.hashes.into(), positions: page.positions }
            }
            (Some(_), 0) => {
                PageContent::Rows { packed: pack_rows(&page.rows), matched: page.matched.into() }
            }
            (Some(_), _) => PageContent::Ranges(page.ranges),
        };
        let GrowingPage { is_damaged, suspects, .. } = page;
        let page = Box::new(TreePage { content, next, is_of_cut, is_damaged });
        Ok(TreeResult::Page { partition: request.partition, page, suspects })
    }

    /// Adds the ranges of a span to the page. Returns the first position of the span that is left,
    /// if any.
    fn diff_ranges(
        &self,
        request: &PageRequest,
        span: &KeySpan,
        page: &mut GrowingPage,
    ) -> Result<Option<Bytes>, StoreFailure> {
        let read = self.ranges(
            request.partition,
            request.level,
            span,
            page.bytes_left.div_ceil(RANGE_BYTES),
        )?;
        page.suspects.extend(read.suspects);
        for range in read.ranges {
            let Some(clipped) = range.span.intersection(span) else { continue };
            if page.bytes_left == 0 {
                return Ok(Some(clipped.from));
            }
            page.bytes_left =
                page.bytes_left.saturating_sub(RANGE_BYTES.max(2 * clipped.from.len()));

            match (&page.have, range_hash(&range)) {
                // The request asks for this replica's hashes.
                (None, hash) => page.hashes.extend(hash.into_iter().flatten()),
                // Both replicas have this range with the same rows.
                (Some(have), Some(hash)) if have.contains_key(&hash) => {}
                (Some(_), _)
                    if range.span.from < span.from && StorageRule::PagesCoverSpans.is_broken() => {}
                // The range differs, or is damaged here.
                (Some(_), _) => page
                    .ranges
                    .push((clipped, Amount { keys: range.rows_count, bytes: range.bytes })),
            }
        }
        page.bytes_left = page.bytes_left.saturating_sub(SPAN_BYTES);
        Ok(read.next)
    }

    /// Does the same for rows.
    fn diff_rows(
        &self,
        request: &PageRequest,
        span: &KeySpan,
        page: &mut GrowingPage,
    ) -> Result<Option<Bytes>, StoreFailure> {
        let read = self.list_rows(request.partition, span, page.bytes_left)?;
        page.bytes_left = page.bytes_left.saturating_sub(read.read_bytes.max(1));
        page.is_damaged |= read.is_damaged && !StorageRule::DamageProvesNoAbsence.is_broken();
        page.suspects.extend(read.suspects);

        let mut sent_bytes = 0;
        for row in read.rows {
            let hash = shortened(row.digest.0);
            let position = || Bytes::copy_from_slice(row.key.position());
            match page.have.as_ref().map(|have| have.get(&hash)) {
                None => {
                    page.hashes.extend(hash);
                    page.positions.push(position());
                }
                // The other replica has the same row.
                Some(Some(index)) => page.matched[index / 8] |= 1 << (index % 8),
                // The other replica lacks this row, but the page is full. Stop within the range,
                // because a whole one can take too long on a slow link.
                Some(None) if sent_bytes > request.bytes_max as usize => {
                    return Ok(Some(position()));
                }
                Some(None) => {
                    sent_bytes += row.object.len();
                    let fits = row.object.len() <= PAGE_OBJECT_BYTES_MAX as usize;
                    page.rows.push((position(), fits.then_some(row.object)));
                }
            }
        }
        Ok(read.next)
    }
}

/// Returns a hash of the rows and both bounds of a range; `None` if it is damaged. Without the end,
/// a replica that has a further bound would match by the part before it, and the rows after it
/// would be missed.
fn range_hash(TreeRange { span, hash, .. }: &TreeRange) -> Option<ShortHash> {
    let mut hasher = blake3::Hasher::new();
    hasher
        .update(&(*hash)?.to_le_bytes())
        .update(&(span.from.len() as u64).to_le_bytes())
        .update(&span.from);
    if !StorageRule::HashesCoverBounds.is_broken() {
        hasher.update(span.to.as_deref().unwrap_or_default());
    }
    hasher.finalize().as_bytes().first_chunk().copied()
}

fn shortened(hash: u128) -> ShortHash {
    (hash as u64).to_le_bytes()
}

/// Least bytes with which a range counts against the limit of a page.
const RANGE_BYTES: usize = 128;
