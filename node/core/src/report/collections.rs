//! The largest collections on this node, and the warnings of one that outgrows it or is hot.
//!
//! Units: uncompressed bytes. Source: docs/guides/modelling.md#the-largest-collection.

use std::cmp::Reverse;

use shoal_protocol::address::{KeyspaceName, Place};
use shoal_protocol::time::Instant;
use shoal_storage::SizedCollection;

use super::{Audience, ReportView};
use crate::coordinator::HotCollection;

impl<T: Copy> ReportView<'_, T> {
    /// Returns the largest collections in descending order, with the names of their keyspaces.
    pub(super) fn largest_collections(
        &self,
    ) -> impl Iterator<Item = (&KeyspaceName, &SizedCollection)> {
        // Each collection is in one partition, so none is listed twice.
        let mut largest: Vec<_> = self.store.largest.iter().collect();
        largest.sort_by_key(|one| Reverse(one.bytes));
        let named = largest.into_iter().filter_map(|one| {
            Some((&self.view.metadata.visible_keyspace(one.keyspace)?.name, one))
        });
        named.take(LARGEST_COUNT)
    }

    /// Returns those of the largest collections that this node warns of.
    pub(super) fn large_collections(
        &self,
    ) -> impl Iterator<Item = (&KeyspaceName, &SizedCollection)> {
        self.largest_collections()
            .filter(|(_, one)| one.bytes > self.view.own.collection_warning_bytes)
    }

    /// Returns one warning for each large collection. Replicas with equal settings give the same
    /// text.
    pub(super) fn collection_warnings(&self, audience: Audience) -> impl Iterator<Item = String> {
        self.large_collections().map(move |(keyspace, one)| {
            let subject = subject("collection", keyspace, &one.collection, audience);
            format!(
                "{subject} is larger than {}, and each of its replicas must fit on one node: adding nodes does not help; \
                 spread its keys over several collections, or use the layout `key` \
                 (docs/runbooks/growing.md#a-collection-outgrows-a-node)",
                rounded_down(self.view.own.collection_warning_bytes)
            )
        })
    }

    /// Returns one warning for each hot key or collection. All coordinators give the same text.
    pub(super) fn hot_warnings(
        &self,
        now: Instant,
        audience: Audience,
    ) -> impl Iterator<Item = String> {
        self.coordinator.busiest(now).into_iter().filter_map(move |busy| {
            let info = self.view.metadata.visible_keyspace(busy.spot.keyspace)?;
            let HotCollection { keyspace, collection, key, .. } = busy.spot.clone();
            let place = Place { keyspace, collection, key: key.clone().unwrap_or_default() };
            let nodes = self.view.rings?.target().preference(place.partition(info.spec.class));

            // If clients spread their requests evenly, each coordinator sees a collection's true
            // share. It is too large from one in N on, for N nodes and three replicas.
            let all_count = nodes.primaries.len() + nodes.fallbacks.len();
            let mut divisor = 3 * all_count / nodes.primaries.len().max(1);
            // The Rust client sends them straight to the replicas, so these see a larger share.
            if nodes.primaries.contains(&self.view.own.node) {
                divisor = 3;
            }
            if !busy.exceeds_one_in(divisor) {
                return None;
            }

            let (subject, remedy) = match &key {
                Some(key) => (
                    subject("key", &info.name, key, audience),
                    "cache it, or spread its content over several keys",
                ),
                // Without fallbacks, every node is a replica of the collection, so splitting it
                // would not spread the load.
                None if nodes.fallbacks.is_empty() => return None,
                None => (
                    subject("collection", &info.name, &place.collection, audience),
                    "split it into several collections by a hash of the key, such as `NAME:0` to `NAME:15`, \
                     or use the layout `key`",
                ),
            };
            Some(format!(
                "{subject} is hot: it gets too large a share of the requests for a cluster of this size, and only its \
                 replicas can serve them; {remedy} (docs/runbooks/growing.md#a-key-or-collection-is-hot)"
            ))
        })
    }
}

/// Names a key or collection, if the audience may know its name.
fn subject(noun: &str, keyspace: &KeyspaceName, name: &[u8], audience: Audience) -> String {
    match audience {
        Audience::Anyone => format!("a {noun} (the grant `read:*` shows its name)"),
        Audience::Readers => {
            // A client has chosen the name, and must not be able to fake other lines or commands
            // with it.
            let name = String::from_utf8_lossy(name).escape_debug().to_string();
            format!("{noun} `{keyspace}/{}`", name.replace('`', "\\u{60}"))
        }
    }
}

fn rounded_down(bytes: u64) -> String {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    let (shift, unit) = units.into_iter().find(|(shift, _)| bytes >> shift > 0).unwrap_or((0, "B"));
    format!("{} {unit}", bytes >> shift)
}

/// Largest collections in reports: as many as hot ones.
const LARGEST_COUNT: usize = 5;
