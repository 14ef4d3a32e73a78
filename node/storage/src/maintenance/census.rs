//! Statistics gathered while a partition is verified: its largest collection.
//!
//! Shape: rows arrive in key order, so the rows of a collection follow each other. Units: bytes of rows as
//! stored.

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::id::KeyspaceId;

/// Statistics of the verified rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Census {
    /// The largest collection before the current one.
    largest: Option<SizedCollection>,
    /// The collection of the latest rows. It may continue with the next row.
    run: Option<SizedCollection>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SizedCollection {
    pub keyspace: KeyspaceId,
    pub collection: Bytes,
    /// Rows, including tombstones.
    pub rows_count: u64,
    pub bytes: u64,
}

impl Census {
    /// Returns the largest collection, or `None` if no row belongs to one.
    #[must_use]
    pub fn largest(&self) -> Option<&SizedCollection> {
        let runs = self.largest.iter().chain(&self.run);
        runs.filter(|run| !run.collection.is_empty()).max_by_key(|run| run.bytes)
    }

    /// Adds the next row.
    pub(crate) fn count(&mut self, place: &Place, bytes: u64) {
        let Place { keyspace, collection, .. } = place;
        if self.run.as_ref().is_none_or(|run| (&run.keyspace, &run.collection) != (keyspace, collection)) {
            self.largest = self.largest().cloned();
            let collection = Bytes::copy_from_slice(collection);
            self.run = Some(SizedCollection { keyspace: *keyspace, collection, rows_count: 0, bytes: 0 });
        }
        if let Some(run) = &mut self.run {
            run.rows_count += 1;
            run.bytes += bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_collection_is_found_and_keys_outside_collections_are_ignored() {
        let of = |rows: &[(u64, &'static str, u64)]| {
            let mut census = Census::default();
            for (keyspace, collection, bytes) in rows {
                let keyspace = KeyspaceId(*keyspace);
                let collection = Bytes::from_static(collection.as_bytes());
                census.count(&Place { keyspace, collection, key: Bytes::new() }, *bytes);
            }
            census.largest().map(|one| (one.keyspace.0, one.collection.clone(), one.rows_count, one.bytes))
        };
        assert_eq!(of(&[(1, "a", 3), (1, "b", 2), (1, "b", 2), (2, "b", 1)]), Some((1, "b".into(), 2, 4)));
        assert_eq!(of(&[(1, "a", 3), (2, "a", 4)]), Some((2, "a".into(), 1, 4)));
        assert_eq!(of(&[(1, "", 3), (1, "", 4)]), None);
    }
}
