//! The table `quarantine`: for each partition, the spans of keys in which rows may be missing.
//!
//! If a range of the Merkle tree does not match its rows, a row was lost, and its key is unknown.
//! The range is then put into *quarantine*: it serves no reads and equals no other replica's range,
//! until repair has restored it.
//!
//! Shape: partition (5) -> sealed MessagePack: serial, whether rows are known to be lost, the
//! spans. The table is almost always empty, so each snapshot holds all of it.
//! Source: docs/design/repair.md#damaged-ranges.
//! Invariant: a span is quarantined in the transaction that replaces its wrong sum.

use std::collections::BTreeMap;

use bytes::Bytes;
use redb::ReadableTable;
use shoal_protocol::codec;
use shoal_protocol::id::Partition;

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::key::{encode_partition, split_partition};
use crate::row::{SealedKind, seal, unseal};
use crate::tree::{KeySpan, Quarantine};

use super::objects::ReadPairs;
use super::snapshot::Snapshot;
use super::transaction;

pub(super) type Quarantines = BTreeMap<Partition, Quarantine>;

impl Snapshot {
    /// Returns the spans of a partition that are in quarantine.
    pub(super) fn quarantined(&self, partition: Partition) -> impl Iterator<Item = &KeySpan> {
        self.quarantines.get(&partition).into_iter().flat_map(|quarantine| &quarantine.spans)
    }
}

pub(super) fn read(table: &impl ReadPairs) -> Result<Quarantines, StoreFailure> {
    let pairs = table.iter().map_err(failed)?;
    pairs
        .map(|pair| {
            pair.map_err(failed).and_then(|(key, sealed)| decode(key.value(), sealed.value()))
        })
        .collect()
}

pub(super) fn add(
    table: &mut transaction::Bytes<'_>,
    partition: Partition,
    mut span: KeySpan,
    has_lost_rows: bool,
) -> Result<(), StoreFailure> {
    let key = encode_partition(partition);
    let stored = table
        .get(key.as_slice())
        .map_err(failed)?
        .map(|sealed| decode(&key, sealed.value()))
        .transpose()?;
    let mut quarantine = stored.map(|(_, quarantine)| quarantine).unwrap_or_default();
    quarantine.serial += 1;
    quarantine.has_lost_rows |= has_lost_rows;

    // Merge the span with those that it overlaps.
    let new = span.clone();
    for old in quarantine.spans.extract_if(.., |old| old.overlaps(&new)) {
        span = KeySpan {
            from: span.from.min(old.from),
            to: span.to.zip(old.to).map(|(one, other)| one.max(other)),
        };
    }
    quarantine.spans.push(span);
    quarantine.spans.sort_by(|a, b| a.from.cmp(&b.from));
    if quarantine.spans.len() > SPANS_MAX {
        join_nearest(&mut quarantine.spans);
    }
    put(table, partition, &quarantine)
}

/// Joins the two spans whose gap has bounds with the longest common prefix, and so probably the
/// fewest rows.
fn join_nearest(spans: &mut Vec<KeySpan>) {
    let common_len = |at: &usize| {
        spans[at - 1].to.iter().flatten().zip(&spans[*at].from).take_while(|(a, b)| a == b).count()
    };
    if let Some(at) = (1..spans.len()).max_by_key(common_len) {
        let later = spans.remove(at);
        spans[at - 1].to = later.to;
    }
}

/// Writes a quarantine, or removes it if it has no spans.
pub(super) fn put(
    table: &mut transaction::Bytes<'_>,
    partition: Partition,
    quarantine: &Quarantine,
) -> Result<(), StoreFailure> {
    let key = encode_partition(partition);
    if quarantine.spans.is_empty() {
        return table.remove(key.as_slice()).map(drop).map_err(failed);
    }
    let spans = quarantine.spans.iter().map(|span| (span.from.clone(), span.to.clone())).collect();
    let body: StoredQuarantine = (quarantine.serial, quarantine.has_lost_rows, spans);
    let sealed = seal(SealedKind::Quarantine, &key, &[&codec::encode(&body)]);
    table.insert(key.as_slice(), sealed.as_slice()).map(drop).map_err(failed)
}

fn decode(key: &[u8], sealed: &[u8]) -> Result<(Partition, Quarantine), StoreFailure> {
    let body: Option<StoredQuarantine> =
        unseal(SealedKind::Quarantine, key, sealed).and_then(|body| codec::decode(body).ok());
    let Some(((partition, _), (serial, has_lost_rows, spans))) = split_partition(key).zip(body)
    else {
        return Err(StoreFailure::Damaged {
            reason: "the list of damaged ranges is unreadable".into(),
        });
    };
    let spans = spans.into_iter().map(|(from, to)| KeySpan { from, to }).collect();
    Ok((partition, Quarantine { serial, spans, has_lost_rows }))
}

type StoredQuarantine = (u64, bool, Vec<(Bytes, Option<Bytes>)>);

/// Spans of a partition beyond which neighbors are joined. Guess: with more, the disk is failing.
/// Every read searches the spans of its partition, so more would slow reads down. Fewer would put
/// more intact rows into quarantine.
const SPANS_MAX: usize = 256;
