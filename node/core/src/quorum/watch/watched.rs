//! What is watched, and how many of its replicas a watch needs.

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::client::KeyspaceLayout;
use shoal_protocol::error::{RequestError, saturating_u8};
use shoal_protocol::id::{PARTITIONS_COUNT, Partition};
use shoal_protocol::object::Conflict;
use shoal_protocol::time::Day;

use super::cursor::Marks;
use crate::quorum::scope::local_quorum;
use crate::quorum::tally::Tally;
use crate::quorum::{ClusterView, Scope, validate};

/// A key, a collection, or a subtree or a keyspace in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Watched {
    pub(super) place: Place,
    /// Whether the request has named the partition. `place` then is the root of a subtree, or has
    /// only the keyspace.
    spans_collections: bool,
    pub(super) partition: Partition,
    pub(super) conflict: Conflict,
    pub(super) has_votes: bool,
    /// Ties a cursor to the place. The hashes of a keyspace's partitions differ in one byte only,
    /// so that their cursors can be compressed together.
    pub(super) hash: u64,
}

impl Watched {
    pub(super) fn new(
        cluster: ClusterView<'_>,
        place: Place,
        partition: Option<u16>,
    ) -> Result<Self, RequestError> {
        let bad = |reason: &str| Err(RequestError::BadRequest { reason: reason.into() });
        let info = validate::keyspace(cluster, place.keyspace)?;
        validate::names(&place.collection, &place.key)?;

        let spans_collections = partition.is_some();
        let is_subtree = spans_collections && !place.collection.is_empty();
        if is_subtree && info.spec.layout == KeyspaceLayout::Key {
            return bad("a keyspace with layout key has no collections to watch");
        }
        let hash = place.row_hash()
            ^ u64::from(partition.unwrap_or(0))
            ^ (u64::from(is_subtree) << u16::BITS);
        let partition = if let Some(index) = partition {
            if index >= PARTITIONS_COUNT || !place.key.is_empty() {
                return bad("a watch of a partition needs a valid partition number, and no key");
            }
            Partition { class: info.spec.class, index }
        } else if !place.key.is_empty() {
            validate::place(info, &place)?
        } else if info.spec.layout == KeyspaceLayout::Key || place.collection.is_empty() {
            return bad("a watch needs a key, a collection or a partition");
        } else {
            place.partition(info.spec.class)
        };

        // A watch waits for long, and must not keep the whole buffer in which its request has
        // arrived.
        let collection = Bytes::copy_from_slice(&place.collection);
        let key = Bytes::copy_from_slice(&place.key);
        let conflict = info.spec.conflict();
        let has_votes = info.spec.kind.has_votes();
        Ok(Self {
            place: Place { collection, key, ..place },
            spans_collections,
            partition,
            conflict,
            has_votes,
            hash,
        })
    }

    /// Returns the horizon for a cursor that is up to date.
    pub(super) const fn horizon(&self, cluster: ClusterView<'_>) -> Day {
        if self.has_votes { cluster.calendar.horizon } else { Day::NONE }
    }

    /// Returns the index of the partition, if a keyspace or a subtree is watched in it.
    pub(super) fn whole_partition(&self) -> Option<u16> {
        self.spans_collections.then_some(self.partition.index)
    }

    /// Returns the place of a key that a replica names. Its collection counts only if several are
    /// watched.
    pub(super) fn place_of(&self, named: &[u8], key: &[u8]) -> Place {
        let collection = if self.spans_collections {
            Bytes::copy_from_slice(named)
        } else {
            self.place.collection.clone()
        };
        Place { keyspace: self.place.keyspace, collection, key: Bytes::copy_from_slice(key) }
    }

    /// Returns a tally that needs enough replicas of each active layout to include one with every
    /// acknowledged write. The client's first request needs more replicas: the client reads all
    /// data after it, and each of these reads must ask one of the replicas that the cursor has a
    /// mark for.
    pub(super) fn quorum(&self, cluster: ClusterView<'_>, is_beginning: bool) -> Tally {
        local_quorum(cluster, self.partition, |numbers| {
            let met_by_reads = if is_beginning { numbers.n - numbers.r + 1 } else { 0 };
            saturating_u8(numbers.pulls()).max(met_by_reads)
        })
    }

    /// Returns whether a watch can go on from `marks` without missing an acknowledged write. In
    /// some layout, the replicas that were followed without a gap (changes that they could not
    /// list) must overlap with every write quorum.
    pub(super) fn can_continue_from(&self, cluster: ClusterView<'_>, marks: &Marks) -> bool {
        cluster
            .rings
            .iter()
            .filter_map(|ring| Scope::LOCAL.own_set(cluster, ring, self.partition))
            .any(|set| {
                let followed = set
                    .primaries
                    .iter()
                    .filter(|node| marks.get(*node).is_some_and(|seen| seen.is_whole));
                followed.count() >= set.numbers.pulls()
            })
    }
}
