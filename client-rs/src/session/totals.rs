//! The running totals of the session, by key and path of the counter.
//!
//! Invariant: a total is never forgotten during the session; without capacity for another one, the
//! session is over. So a missing path means that the session never added to it.

use serde::{Deserialize, Serialize};
use shoal_protocol::address::Place;
use shoal_protocol::object::{Path, Totals};
use shoal_protocol::sorted::SortedMap;

#[derive(Clone, Debug, Default)]
pub(super) struct TotalsTable(SortedMap<(Place, Path), Running>);

/// The session's part of one counter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Running {
    pub(super) totals: Totals,
    /// The dot of the patch that has added last, while its outcome is not known. A further total
    /// would deliver that addition without the other parts of the patch.
    pub(super) patch: Option<u64>,
    /// The hash of the region for which the patches in the totals were bound; 0 without patches or
    /// regions. Another region may lack them.
    #[serde(default)]
    pub(super) region: u32,
}

impl TotalsTable {
    pub(super) fn of(&self, place: &Place, path: &Path) -> Running {
        self.0.get(&(place.clone(), path.clone())).copied().unwrap_or_default()
    }

    pub(super) fn places(&self) -> impl Iterator<Item = &Place> {
        self.0
            .iter()
            .filter(|(_, running)| running.totals != Totals::default())
            .map(|((place, _), _)| place)
    }

    /// Returns whether there is capacity for this counter's total.
    pub(super) fn has_capacity(&self, place: &Place, path: &Path) -> bool {
        self.0.len() < COUNTERS_MAX || self.0.contains_key(&(place.clone(), path.clone()))
    }

    pub(super) fn set(&mut self, place: &Place, path: &Path, total: Running) {
        self.0.insert((place.clone(), path.clone()), total);
    }

    /// Notes that the outcome of the latest addition to this counter is known.
    pub(super) fn release(&mut self, place: &Place, path: &Path) {
        if let Some(running) = self.0.get_mut(&(place.clone(), path.clone())) {
            running.patch = None;
        }
    }

    /// Lets this counter wait for ever, as for a patch whose outcome stays unknown.
    pub(super) fn block(&mut self, place: &Place, path: &Path) {
        if let Some(running) = self.0.get_mut(&(place.clone(), path.clone())) {
            running.patch = Some(0);
        }
    }

    /// Notes that the patch `dot`, whose outcome was unknown, was sent again and stored.
    pub(super) fn release_all(&mut self, dot: u64) {
        for (_, running) in self.0.iter_mut() {
            running.patch.take_if(|patch| *patch == dot);
        }
    }

    /// Subtracts `by`, which the latest operation on this counter had added.
    pub(super) fn take_back(&mut self, place: &Place, path: &Path, by: i64) {
        if let Some(Running { totals: total, .. }) = self.0.get_mut(&(place.clone(), path.clone()))
        {
            let part = if by >= 0 { &mut total.p } else { &mut total.n };
            *part -= by.unsigned_abs();
        }
    }

    pub(super) fn into_parts(self) -> Vec<((Place, Path), Running)> {
        self.0.into_iter().collect()
    }

    pub(super) fn from_parts(totals: Vec<((Place, Path), Running)>) -> Self {
        Self(totals.into_iter().collect())
    }
}

/// Most counters of a session: about 10 MiB with keys of usual length.
const COUNTERS_MAX: usize = 1 << 16;

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use shoal_protocol::id::KeyspaceId;

    use super::*;

    #[test]
    fn a_full_table_has_capacity_only_for_its_own_counters() {
        let place = |n: usize| Place {
            keyspace: KeyspaceId(1),
            collection: Bytes::new(),
            key: Bytes::from(format!("k{n}")),
        };
        let mut table = TotalsTable::default();
        for n in 0..COUNTERS_MAX {
            assert!(table.has_capacity(&place(n), &vec![]));
            table.set(&place(n), &vec![], Running::default());
        }
        assert!(!table.has_capacity(&place(COUNTERS_MAX), &vec![]));
        assert!(table.has_capacity(&place(0), &vec![]));
        assert!(!table.has_capacity(&place(0), &vec!["field".into()]));
    }
}
