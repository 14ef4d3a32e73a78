//! Lookups in a subtree: a skip scan of an index whose entries begin with their collections.
//!
//! Shape: in each partition and source of entries, one search finds each collection of the subtree.
//! The requested ranges are repeated for each of these, and the page merges them. Source:
//! docs/design/queries.md#subtrees.
//! Invariant: no entry of another collection changes the page, or counts towards a limit.

use std::convert::Infallible;
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;
use shoal_protocol::index::{LookupRange, SUBTREE_COLLECTIONS_MAX};

use super::first::FirstEntries;
use super::postings::EntrySet;
use super::{IndexSearch, entry};
use crate::key::{subtree_prefixes, subtree_scope};

/// What a lookup asks of each collection of a subtree.
#[derive(Clone, Debug)]
pub(super) struct SkipScan {
    pub(super) root: Bytes,
    pub(super) ranges: Vec<LookupRange>,
}

impl IndexSearch {
    /// In a subtree, makes the ranges for the collections that a source has in the present section.
    /// `seek` returns its first entry from a key on. `wild` gives up if they are too many.
    pub(crate) fn find_collections<E>(
        &mut self,
        wild: &mut FirstEntries,
        mut seek: impl FnMut(&[u8]) -> Result<Option<Vec<u8>>, E>,
    ) -> Result<(), E> {
        let Some(SkipScan { root, ranges: requested }) = &self.skip_scan else { return Ok(()) };
        let section = self.section;
        self.ranges.clear();
        self.wild_ranges.clear();

        let prefixes = subtree_prefixes(&subtree_scope(&section.prefix(), root));
        let mut next = Some(prefixes[0].clone());
        while let Some(from) = next.take().filter(|_| wild.has_all()) {
            let Some(first) = seek(&from)? else { break };
            let is_inside = prefixes.iter().any(|prefix| first.starts_with(prefix));
            let Some(collection) = entry::collection_of(&first).filter(|_| is_inside) else {
                next = prefixes.iter().find(|prefix| **prefix > first).cloned();
                continue;
            };

            let own = &collection[..];
            self.ranges.extend(requested.iter().map(|range| section.range(Some(own), range)));
            self.wild_ranges.push(section.wild_range(Some(own), self.lists_sums));
            if self.wild_ranges.len() > SUBTREE_COLLECTIONS_MAX {
                wild.give_up();
            }

            // Skip the remaining entries of this collection.
            next = Some(section.entry(false, &[], &[own, &[0]].concat(), &[]));
        }
        Ok(())
    }

    /// Does the same for entries in memory.
    pub(super) fn find_collections_in(&mut self, entries: &EntrySet, wild: &mut FirstEntries) {
        let Ok(()) = self.find_collections::<Infallible>(wild, |from| {
            Ok(entries
                .range::<[u8], _>((Included(from), Unbounded))
                .next()
                .map(|entry| entry.to_vec()))
        });
    }
}
