//! Pinned reads: the reads of a backup, which need certain replicas in addition to their quorum.
//!
//! A backup notes a position in the change feeds of some replicas, and the next incremental backup
//! reads only the keys that have changed there since. So this backup must contain all that these
//! replicas had at that position, even a write that no other replica has.
//!
//! Source: docs/design/backups.md#positions.

use shoal_protocol::address::Place;
use shoal_protocol::client::{ClientResponse, Got, Page, Row};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{KeyspaceId, NodeId};

use super::Read;
use crate::quorum::{ClusterView, backup};

#[derive(Debug)]
pub(super) struct PinnedRead {
    /// Whether the keyspace is a consistent one, whose replicas also hold values that Paxos has not
    /// decided.
    has_votes: bool,
}

impl Read {
    /// Makes this a read of a backup, which needs the replies of all `replicas`.
    pub(crate) fn pin(
        mut self,
        cluster: ClusterView<'_>,
        replicas: &[NodeId],
    ) -> Result<Self, RequestError> {
        self.tally.add_quorums(backup::all_of(cluster, self.partition, replicas)?);
        self.quorum.is_relaxed = false;

        let info = cluster.keyspaces.get(&self.place.keyspace);
        let has_votes = info.is_some_and(|info| info.spec.kind.has_votes());
        self.pinned = Some(PinnedRead { has_votes });
        Ok(self)
    }

    pub(crate) const fn is_pinned(&self) -> bool {
        self.pinned.is_some()
    }

    /// Returns the response to a pinned read. It is a page with one row, so that it can be
    /// confirmed like the page of a scan (`task::confirming`).
    pub(super) fn page_of(&self, Got { object, context, horizon, .. }: Got) -> ClientResponse {
        let Place { collection, key, .. } = self.place.clone();
        let rows = vec![Row { collection, key, object, context: Some(context) }];
        ClientResponse::Page(Page { rows, complete: true, horizon, ..Page::default() })
    }

    /// Returns the keyspace, if a Paxos read must confirm the response before the client gets it.
    pub(crate) fn unconfirmed_keyspace(&self) -> Option<KeyspaceId> {
        let has_votes = self.pinned.as_ref().is_some_and(|pinned| pinned.has_votes);
        has_votes.then_some(self.place.keyspace)
    }
}
