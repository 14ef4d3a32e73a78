//! Copies a partition that this node lacks, or most of it. Its rows arrive in order, page by page, and are
//! written straight to the rows file.
//!
//! Shape: the keyspaces of the partition's replication class are copied one after the other. Each page begins after the
//! last row written. If the source is lost, the position is kept, and a stream from another node can continue there:
//! the exchange that follows (`merkle_diff`) finds rows that a stream left out.
//! A client can write ahead of a stream for ever. So a long stream asks for the size of the partition, and ends when it has
//! copied that much more.
//! Invariants: a page is written as a whole, or not at all. The next page is requested when this one is durable.

use std::collections::BTreeSet;

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::id::{KeyspaceId, Partition};
use shoal_protocol::object::Object;
use shoal_protocol::peer::{PeerRequest, PeerResponse, PeerScan, ReplicaRequest};
use shoal_protocol::repair::{RepairRequest, RepairResponse};
use shoal_protocol::time::Day;
use shoal_storage::RowKey;

use super::merkle_diff::{DiffRequestKind, DiffStep, ExchangeSide};
use super::yielding::Stride;
use crate::repair::rate_limit::Moved;

/// Where to continue a stream: after this row of this keyspace; `None` is the beginning of the keyspace.
pub(crate) type StreamPosition = (KeyspaceId, Option<(Bytes, Bytes)>);

#[derive(Debug)]
pub(crate) struct RowStream {
    partition: Partition,
    /// The keyspaces that are left, the current one first.
    keyspaces: Vec<KeyspaceId>,
    after: Option<(Bytes, Bytes)>,
    state: StreamState,
    /// The bytes that may still be copied.
    bytes_left: u64,
    /// Whether `bytes_left` includes the size of the partition.
    is_measured: bool,
}

#[derive(Debug)]
enum StreamState {
    Idle,
    Requested,
    /// A page has arrived, and is to be written.
    Page(Vec<(RowKey, Bytes)>, After),
    Ingesting(After),
}

/// The state of the stream after a page is written: its last row, and whether the keyspace has no more.
#[derive(Debug)]
struct After {
    row: Option<(Bytes, Bytes)>,
    finished: bool,
}

/// The result of checking a page, or a size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Paged {
    Good(Moved),
    /// The peer cannot provide rows in order.
    Refused,
    /// The page contains something else than was requested.
    Malformed,
}

impl RowStream {
    /// Begins a stream of these keyspaces, at a position if there is one.
    pub(crate) fn new(partition: Partition, keyspaces: &BTreeSet<KeyspaceId>, from: Option<&StreamPosition>) -> Self {
        let left = keyspaces.iter().filter(|id| from.is_none_or(|(at, _)| *at <= **id)).copied();
        let keyspaces: Vec<KeyspaceId> = left.collect();
        let after = from.filter(|(at, _)| keyspaces.first() == Some(at)).and_then(|(_, after)| after.clone());
        Self { partition, keyspaces, after, state: StreamState::Idle, bytes_left: UNMEASURED_BYTES, is_measured: false }
    }

    /// Returns where to continue; `None` when all rows were copied.
    pub(crate) fn position(&self) -> Option<StreamPosition> {
        Some((*self.keyspaces.first()?, self.after.clone()))
    }

    pub(crate) fn next(&mut self, stride: Stride) -> Option<DiffStep> {
        let keyspace = *self.keyspaces.first()?;
        match std::mem::replace(&mut self.state, StreamState::Requested) {
            StreamState::Idle if self.bytes_left == 0 => {
                let request = Box::new(PeerRequest::Repair(RepairRequest::Sizes));
                Some(DiffStep::Request { side: ExchangeSide::There, kind: DiffRequestKind::Size, request })
            }
            StreamState::Idle => {
                let scan = PeerScan {
                    partition: self.partition,
                    keyspace,
                    collection: None,
                    prefix: Bytes::new(),
                    after: self.after.clone(),
                    reverse: false,
                    rows_max: stride.rows_max,
                    bytes_max: stride.bytes_max,
                };
                let request = Box::new(PeerRequest::Replica(ReplicaRequest::Scan(scan)));
                Some(DiffStep::Request { side: ExchangeSide::There, kind: DiffRequestKind::Page, request })
            }
            StreamState::Page(rows, after) => {
                self.state = StreamState::Ingesting(after);
                Some(DiffStep::Ingest { rows })
            }
            other @ (StreamState::Requested | StreamState::Ingesting(_)) => {
                self.state = other;
                None
            }
        }
    }

    /// Handles the response to the request for the size of the partition.
    pub(crate) fn measured(&mut self, response: PeerResponse) -> Paged {
        let PeerResponse::Repair(RepairResponse::Sizes(sizes)) = response else { return Paged::Refused };
        let size = sizes.iter().find(|(partition, _)| *partition == self.partition).map_or(0, |(_, size)| size.bytes);
        (self.bytes_left, self.is_measured) = (size.saturating_add(UNMEASURED_BYTES), true);
        self.state = StreamState::Idle;
        Paged::Good(Moved::default())
    }

    /// Handles the response to the request for a page. Rows of which nothing is left at `horizon` are not copied.
    pub(crate) fn on_response(&mut self, response: PeerResponse, horizon: Day) -> Paged {
        let PeerResponse::Rows { rows, finished } = response else { return Paged::Refused };
        let Some(keyspace) = self.keyspaces.first().copied() else { return Paged::Malformed };

        let mut page = Vec::with_capacity(rows.len());
        let (mut bytes, mut gone) = (0, BTreeSet::new());
        let after = After { row: rows.last().map(|(collection, key, _)| (collection.clone(), key.clone())), finished };
        for (collection, key, object) in rows {
            let place = Place { keyspace, collection, key };
            let is_ours = place.partition(self.partition.class) == self.partition;
            let Some(decoded) = Object::decode(&object).ok().filter(|_| is_ours) else { return Paged::Malformed };
            gone.extend(decoded.is_gone_at(horizon).then(|| RowKey::new(self.partition, &place)));
            bytes += (object.len() + place.collection.len() + place.key.len()) as u64;
            page.push((RowKey::new(self.partition, &place), object));
        }

        // The page must continue where the last one ended, in row order.
        let begin = self.after.as_ref().map(|(collection, key)| {
            RowKey::new(self.partition, &Place { keyspace, collection: collection.clone(), key: key.clone() })
        });
        let goes_on = begin.is_none_or(|begin| page.first().is_none_or(|(first, _)| begin < *first));
        if !goes_on || !page.is_sorted_by(|a, b| a.0 < b.0) || page.is_empty() && !finished {
            return Paged::Malformed;
        }

        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        let objects = page.len() as u64;
        page.retain(|(key, _)| !gone.contains(key));
        if page.is_empty() {
            self.state = StreamState::Ingesting(after);
            self.ingested();
        } else {
            self.state = StreamState::Page(page, after);
        }
        Paged::Good(Moved { bytes, objects })
    }

    /// Continues after the page was made durable.
    pub(crate) fn ingested(&mut self) {
        let StreamState::Ingesting(after) = &mut self.state else { return };
        self.after = after.row.take();
        let finished = after.finished;
        self.state = StreamState::Idle;
        if self.is_measured && self.bytes_left == 0 {
            self.keyspaces.clear();
        } else if finished {
            self.keyspaces.remove(0);
            self.after = None;
        }
    }

    pub(crate) fn is_over(&self) -> bool {
        self.keyspaces.is_empty()
    }
}

/// Bytes that a stream copies before it asks for the size of its partition, and beyond that size: a second at the default rate.
const UNMEASURED_BYTES: u64 = 8 << 20;

#[cfg(test)]
mod tests {
    use shoal_protocol::causality::Dot;
    use shoal_protocol::healing::Amount;
    use shoal_protocol::id::{Actor, ReplicationClass};
    use shoal_protocol::object::{Mint, Operation, Value, bind};
    use shoal_protocol::time::Hlc;

    use super::*;

    /// Returns how many rows of a mebibyte a stream copies from a source that has `count` of them and reports `reported_count`.
    fn copied_count(count: u64, reported_count: u64) -> u64 {
        let place = Place { keyspace: KeyspaceId(1), collection: "c".into(), key: "k".into() };
        let partition = place.partition(ReplicationClass { n: 3, r: 0, w: 0 });
        let mint = Mint { dot: Dot { actor: Actor(7), n: 1 }, prev: 0, hlc: Hlc(1), total: None };
        let put = Operation::Put { value: Value::json("1".repeat(1 << 20)) };
        let object = bind(&put, &mint, &Object::default()).unwrap().encode();

        let (mut stream, mut copied) = (RowStream::new(partition, &[place.keyspace].into(), None), 0);
        while let Some(step) = stream.next(Stride::default()) {
            match step {
                DiffStep::Request { kind: DiffRequestKind::Size, .. } => {
                    let size = Amount { keys: reported_count, bytes: reported_count * object.len() as u64 };
                    stream.measured(PeerResponse::Repair(RepairResponse::Sizes(vec![(partition, size)])));
                }
                DiffStep::Request { .. } => {
                    copied += 1;
                    let rows = vec![(place.collection.clone(), format!("{copied:09}").into(), object.clone())];
                    stream.on_response(PeerResponse::Rows { rows, finished: copied == count }, Day::NONE);
                }
                DiffStep::Ingest { .. } => stream.ingested(),
            }
        }
        assert!(stream.is_over() && stream.position().is_none());
        copied
    }

    #[test]
    fn a_stream_copies_a_large_partition_whole_and_does_not_follow_a_writer_for_ever() {
        assert_eq!(copied_count(100, 100), 100);
        assert_eq!(copied_count(1_000, 10), 10 + 2 * (UNMEASURED_BYTES >> 20));
    }
}
