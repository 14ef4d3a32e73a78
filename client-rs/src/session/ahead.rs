//! The keys with values whose timestamps are ahead of the session's clock.
//!
//! Invariant: such a timestamp raises later writes to its own key only. Otherwise a client with a
//! fast clock would decide which writes of others win, at keys that it may not even write to.

use serde::{Deserialize, Serialize};
use shoal_protocol::address::Place;
use shoal_protocol::time::Hlc;

/// The latest date at each place, from the highest to the lowest. If there are too many places,
/// those with the lowest dates are forgotten, because the session's clock passes these first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Ahead(Vec<(Place, Hlc)>);

impl Ahead {
    /// Returns the latest date at `place`; 0 if there is none ahead of the session's clock.
    pub(super) fn at(&self, place: &Place) -> Hlc {
        self.0.iter().find(|(known, _)| known == place).map_or(Hlc(0), |(_, date)| *date)
    }

    pub(super) fn note(&mut self, place: &Place, date: Hlc) {
        let date = date.max(self.at(place));
        self.0.retain(|(known, _)| known != place);
        let index = self.0.iter().filter(|(_, other)| *other > date).count();
        self.0.insert(index, (place.clone(), date));
        self.0.truncate(PLACES_MAX);
    }
}

/// Most places remembered. Guess: more than a client reads within a minute that were written with a
/// fast clock. With fewer, a write to a forgotten key can lose against the value that was read.
/// More would slow down each write, which searches the list.
const PLACES_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use shoal_protocol::id::KeyspaceId;

    use super::*;

    #[test]
    fn the_place_with_the_lowest_date_is_forgotten_first() {
        let place = |n: u64| Place {
            keyspace: KeyspaceId(1),
            collection: Bytes::new(),
            key: n.to_string().into(),
        };
        let mut ahead = Ahead::default();
        for n in (1..=PLACES_MAX as u64).rev() {
            ahead.note(&place(n), Hlc(n));
        }
        ahead.note(&place(1), Hlc(1_000));
        ahead.note(&place(1), Hlc(5));
        ahead.note(&place(0), Hlc(500));
        assert_eq!([0, 1, 2, 3].map(|n| ahead.at(&place(n))), [500, 1_000, 0, 3].map(Hlc));
    }
}
