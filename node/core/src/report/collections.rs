//! The largest collections on this node, and the warning of one that outgrows it.
//!
//! Units: uncompressed bytes. Source: docs/modelling.md#the-largest-collection.

use std::cmp::Reverse;

use shoal_protocol::address::KeyspaceName;
use shoal_storage::SizedCollection;

use super::{Audience, ReportView};

impl<T: Copy> ReportView<'_, T> {
    /// Returns the largest collections in descending order, with the names of their keyspaces.
    pub(super) fn largest_collections(&self) -> impl Iterator<Item = (&KeyspaceName, &SizedCollection)> {
        // Each collection is in one partition, so none is listed twice.
        let mut largest: Vec<_> = self.stores.largest.iter().collect();
        largest.sort_by_key(|one| Reverse(one.bytes));
        let named =
            largest.into_iter().filter_map(|one| Some((&self.view.metadata.keyspace_by_id(one.keyspace)?.name, one)));
        named.take(LARGEST_COUNT)
    }

    /// Returns those of the largest collections that this node warns of.
    pub(super) fn large_collections(&self) -> impl Iterator<Item = (&KeyspaceName, &SizedCollection)> {
        self.largest_collections().filter(|(_, one)| one.bytes > self.view.own.collection_warning_bytes)
    }

    /// Returns one warning for each large collection. Replicas with equal settings give the same text.
    pub(super) fn collection_warnings(&self, audience: Audience) -> impl Iterator<Item = String> {
        self.large_collections().map(move |(keyspace, one)| {
            let subject = match audience {
                Audience::Anyone => "a collection (the grant `read:*` shows its name)".to_owned(),
                Audience::Readers => {
                    // A client has chosen the name, and must not be able to fake other lines or commands with it.
                    let name = String::from_utf8_lossy(&one.collection).escape_debug().to_string();
                    format!("collection `{keyspace}/{}`", name.replace('`', "\\u{60}"))
                }
            };
            format!(
                "{subject} is larger than {}, and each of its replicas must fit on one node: adding nodes does not help; \
                 spread its keys over several collections, or use the layout `key` \
                 (docs/runbooks/growing.md#a-collection-outgrows-a-node)",
                rounded_down(self.view.own.collection_warning_bytes)
            )
        })
    }
}

fn rounded_down(bytes: u64) -> String {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    let (shift, unit) = units.into_iter().find(|(shift, _)| bytes >> shift > 0).unwrap_or((0, "B"));
    format!("{} {unit}", bytes >> shift)
}

/// Largest collections in reports: as many as hot ones.
const LARGEST_COUNT: usize = 5;
