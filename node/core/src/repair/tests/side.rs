//! One node of a test, with a map of objects in place of a store.

use super::*;

/// A node. All of its data is synced.
pub(super) struct Side {
    pub(super) repair: Repair,
    pub(super) server: RowServer<Requester>,
    pub(super) objects: Objects,
    pub(super) pulled: Vec<(Partition, NodeId)>,
    pub(super) is_synced: bool,
    /// The key of an object that does not fit into a frame.
    pub(super) too_large: Option<Place>,
    /// Most keys in a list.
    pub(super) page_rows: usize,
}

impl Side {
    pub(super) fn new(index: usize, objects: Objects) -> Self {
        let config = RepairConfig { bytes_per_s: 1 << 40, objects_per_s: 1 << 40, ..RepairConfig::default() };
        let repair = Repair::new(NODES[index], config, [index as u8; 32]);
        let (server, page_rows) = (RowServer::new(1), 2 + index);
        Self { repair, server, objects, pulled: Vec::new(), is_synced: true, too_large: None, page_rows }
    }

    pub(super) fn digests(&self, partition: Partition) -> PartitionDigests {
        let mut buckets: BTreeMap<u16, BucketDigest> = BTreeMap::new();
        for (key, object) in self.objects.iter().filter(|(key, _)| key.partition() == partition) {
            let bucket = buckets.entry(bucket_of(&key.place())).or_default();
            bucket.count += 1;
            bucket.sum = bucket.sum.wrapping_add(object.digest(&DIGEST_KEY, &key.place()).0);
        }
        let rows_count = buckets.values().map(|bucket| u64::from(bucket.count)).sum();
        PartitionDigests {
            buckets: buckets.into_iter().collect(),
            rows_count,
            recomputed: false,
            through: Lsn(0),
            at: Default::default(),
        }
    }

    /// Lists keys. The list ends early, as a long one would.
    pub(super) fn list(&self, partition: Partition, buckets: &BTreeSet<u16>, paging: &KeyPaging) -> BucketKeys {
        let after = match paging {
            KeyPaging::After(place) => Some(RowKey::new(partition, place)),
            KeyPaging::FirstPage => None,
        };
        let mut through = *buckets.iter().nth(buckets.len() / 2).unwrap();
        let bucket = |key: &RowKey| bucket_of(&key.place());
        let listed = self.objects.iter().filter(|(key, _)| {
            key.partition() == partition
                && buckets.range(..=through).any(|of| *of == bucket(key))
                && Some(*key) > after.as_ref()
        });
        let mut keys: Vec<(RowKey, Digest)> =
            listed.map(|(key, object)| (key.clone(), object.digest(&DIGEST_KEY, &key.place()))).collect();
        keys.sort_by_key(|(key, _)| bucket(key));

        let mut cut_after = None;
        let count = self.page_rows;
        if keys.len() > count {
            keys.truncate(count);
            (through, cut_after) = (bucket(&keys[count - 1].0), Some(keys[count - 1].0.clone()));
        }
        BucketKeys { keys, through, cut_after, ..BucketKeys::default() }
    }

    /// Returns what the node's replica returns.
    pub(super) fn respond(&mut self, request: &PeerRequest) -> PeerResponse {
        match request {
            PeerRequest::Replica(ReplicaRequest::Get { place, .. }) if self.too_large.as_ref() == Some(place) => {
                PeerResponse::Refused(Refusal::Request(RequestError::Limit {
                    limit: "frame".into(),
                    actual: 2,
                    max: 1,
                }))
            }
            PeerRequest::Replica(ReplicaRequest::Scan(_)) if self.too_large.is_some() => {
                PeerResponse::TooLarge { key: Bytes::new(), bytes: u32::MAX, collection: Bytes::new() }
            }
            PeerRequest::Replica(ReplicaRequest::Get { place, have, .. }) => {
                let object = self.objects.get(&RowKey::new(place.partition(CLASS), place)).cloned().unwrap_or_default();
                let digest = object.digest(&DIGEST_KEY, place);
                if *have == Some(digest) {
                    PeerResponse::Same
                } else {
                    PeerResponse::State { object: object.encode(), digest }
                }
            }
            PeerRequest::Replica(ReplicaRequest::Apply { place, delta, .. }) => {
                let key = RowKey::new(place.partition(CLASS), place);
                self.objects.entry(key).or_default().merge_into(&Object::decode(delta).unwrap());
                self.server.changed(shoal_storage::CellId::HOME, None);
                let store = StoreGeneration { generation: 0, incarnation: Actor(1), refill: RefillCount(0) };
                PeerResponse::Applied(Applied { store, cell: 0, lsn: Default::default(), known: Vec::new() })
            }
            PeerRequest::Replica(ReplicaRequest::Scan(scan)) => {
                let after = scan.after.as_ref().map(|(collection, key)| {
                    let place = Place { keyspace: scan.keyspace, collection: collection.clone(), key: key.clone() };
                    RowKey::new(scan.partition, &place)
                });
                let of = |key: &RowKey| key.partition() == scan.partition && key.keyspace() == scan.keyspace;
                let rows = self.objects.iter().filter(|(key, _)| of(key) && Some(*key) > after.as_ref());
                let mut rows: Vec<_> =
                    rows.map(|(key, object)| (key.place().collection, key.place().key, object.encode())).collect();
                // Small pages, so that there are several.
                let finished = rows.len() <= 2;
                rows.truncate(2);
                PeerResponse::Rows { rows, finished }
            }
            PeerRequest::Replica(_) | PeerRequest::Repair(_) | PeerRequest::Node(_) => {
                panic!("repair does not send {request:?}")
            }
        }
    }
}
