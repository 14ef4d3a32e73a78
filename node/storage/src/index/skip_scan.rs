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

use super::LookupRequest;
use super::entry::{self, EntryRange};
use super::postings::EntrySet;
use crate::key::{subtree_prefixes, subtree_scope};

/// What a lookup asks of each collection of a subtree.
#[derive(Clone, Debug)]
pub(super) struct SkipScan {
    pub(super) root: Bytes,
    pub(super) ranges: Vec<LookupRange>,
}

impl LookupRequest {
    /// In a subtree, makes the ranges for the collections that a source has in the present section.
    /// `seek` returns its first entry from a key on.
    pub(crate) fn find_collections<E>(
        &mut self,
        mut seek: impl FnMut(&[u8]) -> Result<Option<Vec<u8>>, E>,
    ) -> Result<(), E> {
        let Some(SkipScan { root, ranges: requested }) = &self.skip_scan else { return Ok(()) };
        let section = self.section;
        let [(ranges, _), (wild_ranges, wild)] = &mut self.searches;
        ranges.clear();
        wild_ranges.clear();

        let prefixes = subtree_prefixes(&subtree_scope(&section.prefix(), root));
        let mut next = Some(prefixes[0].clone());
        while let Some(from) = next.take().filter(|_| wild.has_all()) {
            let Some(first) = seek(&from)? else { break };
            let is_inside = prefixes.iter().any(|prefix| first.starts_with(prefix));
            let Some(found) = entry::decode(&first, false).filter(|_| is_inside) else {
                next = prefixes.iter().find(|prefix| **prefix > first).cloned();
                continue;
            };

            let own = &found.collection[..];
            for range in requested {
                ranges.push(EntryRange {
                    merged: Some(found.collection.clone()),
                    ..section.range(Some(own), range)
                });
            }
            wild_ranges.push(section.wild_range(Some(own), self.lists_sums));
            if wild_ranges.len() > SUBTREE_COLLECTIONS_MAX {
                wild.give_up();
            }

            // Skip the remaining entries of this collection.
            next = Some(section.entry(false, &[], &[own, &[0]].concat(), &[]));
        }
        Ok(())
    }

    /// Does the same for entries in memory.
    pub(super) fn find_collections_in(&mut self, entries: &EntrySet) {
        let Ok(()) = self.find_collections::<Infallible>(|from| {
            Ok(entries
                .range::<[u8], _>((Included(from), Unbounded))
                .next()
                .map(|entry| entry.to_vec()))
        });
    }
}
