//! Pieces, compression and dictionaries.

use redb::ReadableTableMetadata;

use super::documents::Documents;
use super::*;
use crate::engine::rows::objects::{DICTIONARIES, ROW_PIECES};

const SHOP: KeyspaceId = KeyspaceId(1);

/// A file with the usual chunks, into which whole documents are put.
struct Shop {
    world: World,
    documents: Documents,
    no_dictionary: Arc<BTreeSet<KeyspaceId>>,
    /// Bytes of the keys and values that were put.
    user_bytes: usize,
}

impl Shop {
    fn new() -> Self {
        let mut world = World::new();
        world.writer.bounds = Bounds::default();
        world.writer.training_bytes = 32 << 10;
        Self { world, documents: Documents(1), no_dictionary: Arc::default(), user_bytes: 0 }
    }

    /// Flushes new documents under random keys, as three nodes would write them.
    fn put(
        &mut self,
        keyspace: KeyspaceId,
        count: usize,
        document: impl Fn(&mut Documents) -> Vec<u8>,
    ) -> Vec<RowKey> {
        let mut frozen = Memtable::default();
        let mut keys = Vec::new();
        for _ in 0..count {
            let name = self.documents.uuid();
            let bytes = document(&mut self.documents);
            let lsn = self.world.next_lsn();
            self.user_bytes += name.len() + bytes.len();
            let key = RowKey::new(
                partition(0),
                &Place { keyspace, collection: "orders".into(), key: name.into() },
            );
            let dot = Dot {
                actor: Actor::incarnation(Documents(lsn.0 % 3).below(u64::MAX)),
                n: 1_000_000 + lsn.0,
            };
            let hlc = Hlc(0).next_write(WallTime(1_790_000_000_000 + 997 * lsn.0));
            let put = Operation::Put { value: Value::json(bytes) };
            let object =
                bind(&put, &Mint { dot, prev: 0, hlc, total: None }, &Object::default()).unwrap();
            frozen
                .join(&key, Delta { object: &object, bytes: &object.encode(), lsn, heals: false });
            self.world.model.insert(key.clone(), object);
            keys.push(key);
        }
        let work =
            Flush { no_dictionary: Arc::clone(&self.no_dictionary), ..self.world.frozen(frozen) };
        self.world.flush(work);
        keys
    }

    /// Returns the number of unreadable rows. All others must have their object.
    fn damaged_count(&self) -> usize {
        let snapshot = self.world.reader();
        let is_damaged = |(key, object): &(&RowKey, &Object)| {
            let StoreDone::Loaded { rows, .. } = snapshot.load(vec![(*key).clone()]).unwrap()
            else {
                unreachable!()
            };
            match &rows[0].row {
                Some(RowRead::Found(row)) if row.object == object.encode() => false,
                Some(RowRead::Damaged { .. }) => true,
                other => panic!("{key:?} was read as {other:?}"),
            }
        };
        self.world.model.iter().filter(is_damaged).count()
    }

    fn compressed_count(&self, keys: &[RowKey]) -> usize {
        let snapshot = self.world.reader();
        let is_compressed = |key: &&[u8]| {
            Row::decode(key, snapshot.rows.get(*key).unwrap().unwrap().value())
                .unwrap()
                .packed
                .is_compressed
        };
        keys.iter().map(RowKey::as_bytes).filter(is_compressed).count()
    }

    fn dictionaries_count(&self) -> usize {
        self.world.pairs(DICTIONARIES).len().div_ceil(2)
    }

    /// Empties the caches, as a restart does.
    fn restart(&mut self) {
        self.world.writer.codec = Codec::default();
        self.world.writer.commit(|_| Ok(())).unwrap();
    }

    fn compact(&mut self) {
        while self.world.compact() {}
    }

    /// Returns the pages of all tables, compared with the keys and values.
    fn space(&self) -> f64 {
        // Later commits free the pages that the last flush has replaced.
        let pages = [(); 4].map(|()| {
            self.world.writer.commit(|all| Ok(all.raw.stats().unwrap().allocated_pages())).unwrap()
        });
        (pages[3] * 4096) as f64 / self.user_bytes as f64
    }
}

/// Returns a maker of documents that only a dictionary can compress. Those of different kinds have
/// nothing in common.
fn of_kind(kind: u64) -> impl Fn(&mut Documents) -> Vec<u8> {
    move |documents| [Documents(kind << 32).noise(500), documents.noise(200)].concat()
}

#[test]
fn orders_in_random_order_take_three_quarters_of_their_keys_and_json() {
    let mut shop = Shop::new();
    // As in a large file, few rows are older than the dictionary.
    shop.world.writer.training_bytes = 1 << 20;
    for _ in 0..20 {
        _ = shop.put(SHOP, 1_100, Documents::order);
    }
    assert!(shop.space() <= 0.75, "{}", shop.space());
}

#[test]
fn large_values_that_do_not_compress_take_little_more_than_their_size() {
    // The second and third size have the longest tail and the shortest piece.
    for bytes in [16_500, 18_200, 18_250, 33_000, 535_000] {
        let mut shop = Shop::new();
        let value = Documents(1).noise(bytes);
        for _ in 0..4 {
            _ = shop.put(SHOP, 3_000_000 / bytes, |_| value.clone());
        }
        assert!(shop.space() <= 1.15, "{} for {bytes} bytes", shop.space());
    }
}

#[test]
fn the_search_for_a_neighbour_fetches_nothing_of_a_large_value() {
    let mut shop = Shop::new();
    for bytes in (3_900..4_100).step_by(7).chain([6_000, 6_200, 8_100, 65_500, 200_000]) {
        shop.put(SHOP, 1, |documents| documents.noise(bytes));
    }
    assert!(
        shop.world.pairs(ROWS).iter().all(|(key, value)| key.len() + value.len() <= 4_096 - 12)
    );
    let pieces = &shop.world.reader().objects.pieces;
    assert_eq!(pieces.stats().unwrap().leaf_pages(), pieces.len().unwrap());
    shop.compact();
    assert_eq!(shop.damaged_count(), 0);
}

#[test]
fn a_row_with_a_damaged_piece_or_header_is_reported_and_leaves_no_piece_behind() {
    let mut shop = Shop::new();
    let row = shop.put(SHOP, 1, |documents| documents.noise(30_000)).remove(0);
    let pieces = shop.world.pairs(ROW_PIECES);
    assert_eq!(pieces.len(), 3);
    for (key, piece) in pieces {
        shop.world.spoil(ROW_PIECES, &key, 9_999);
        assert_eq!(
            (shop.damaged_count(), shop.world.verified().damaged_rows),
            (1, vec![row.clone()])
        );
        shop.world.remove(ROW_PIECES, &key);
        assert_eq!(shop.damaged_count(), 1);
        shop.world.put(ROW_PIECES, &key, &piece);
    }

    shop.world.spoil(ROWS, row.as_bytes(), 300);
    let lsn = shop.world.next_lsn();
    shop.world.ingest(&[IngestRow { key: row, object: Object::default().encode(), lsn }]);
    assert_eq!((shop.damaged_count(), shop.world.pairs(ROW_PIECES).len()), (1, 0));

    shop.put(LWW, 1, |documents| documents.noise(30_000));
    shop.world.sweep(0, Some(LWW));
    assert_eq!(shop.world.pairs(ROW_PIECES).len(), 0);
}

#[test]
fn loads_and_chunks_are_limited_by_plain_bytes() {
    let mut shop = Shop::new();
    let keys = shop.put(SHOP, 4, |_| vec![b'1'; 200_000]);
    let counts = shop.world.sweep(0, None).keyspaces[&SHOP];
    assert!(counts.bytes < 2_000 && counts.plain_bytes > 800_000, "{counts:?}");
    assert!(shop.world.reader().sizes().unwrap()[&partition(0)].bytes > 800_000);

    let StoreDone::Loaded { rows, .. } = shop.world.reader().load(keys).unwrap() else {
        unreachable!()
    };
    assert_eq!(rows.iter().filter(|loaded| loaded.row.is_some()).count(), 1);

    shop.put(SHOP, 4, |_| vec![b'1'; 200_000]);
    shop.world.writer.bounds.bytes_max = 100_000;
    let again = shop.world.last_flush.take().unwrap();
    assert_eq!(shop.world.writer.flush(&again, &mut |_| ()).unwrap().0.chunks, 4);
}

#[test]
fn a_keyspace_gets_a_dictionary_and_another_one_when_its_values_change() {
    let mut shop = Shop::new();
    for (kind, count, dictionaries_count) in [(1, 10, 0), (1, 50, 1), (1, 50, 1), (2, 50, 2)] {
        shop.put(SHOP, count, of_kind(kind));
        assert_eq!(shop.dictionaries_count(), dictionaries_count);
    }
    shop.restart();
    let keys = shop.put(SHOP, 10, of_kind(2));
    assert_eq!((shop.compressed_count(&keys), shop.damaged_count()), (10, 0));
}

#[test]
fn values_that_do_not_shrink_are_stored_plain_and_seldom_tried() {
    let mut shop = Shop::new();
    let keys = shop.put(SHOP, 200, |documents| documents.noise(300));
    assert_eq!((shop.compressed_count(&keys), shop.dictionaries_count()), (0, 0));
    let keys = shop.put(SHOP, 40, |_| vec![b'1'; 300]);
    assert!((8..40).contains(&shop.compressed_count(&keys)));

    shop.put(SHOP, 100, |documents| documents.noise(300));
    for dictionaries_count in [0, 1] {
        shop.put(SHOP, 50, of_kind(1));
        assert_eq!(shop.dictionaries_count(), dictionaries_count, "the pause has doubled");
    }
}

#[test]
fn dictionaries_are_limited_and_a_copy_drops_the_unused_ones() {
    let mut shop = Shop::new();
    shop.put(SHOP, 50, of_kind(1));
    for kind in 1..20 {
        _ = shop.put(SHOP, 50, of_kind(kind));
    }
    assert_eq!(shop.dictionaries_count(), 16);
    shop.compact();
    shop.put(SHOP, 5, of_kind(16));
    shop.restart();
    assert_eq!((shop.dictionaries_count(), shop.damaged_count()), (1, 0));
}

#[test]
fn a_damaged_copy_of_a_dictionary_is_restored_and_the_loss_of_both_is_reported() {
    let mut shop = Shop::new();
    shop.put(SHOP, 50, of_kind(1));
    shop.put(SHOP, 5, of_kind(1));
    let copies = shop.world.pairs(DICTIONARIES);
    for (key, _) in &copies {
        shop.world.spoil(DICTIONARIES, key, 4_000);
        shop.restart();
        assert_eq!(shop.damaged_count(), 0);
        shop.world.sweep(0, None);
        assert!(shop.world.pairs(DICTIONARIES) == copies);
    }

    shop.put(SHOP, 5, of_kind(1));
    for (key, _) in copies.iter() {
        _ = shop.world.spoil(DICTIONARIES, key, 4_000);
    }
    for _ in 0..3 {
        _ = shop.world.sweep(0, None);
    }
    assert_eq!(shop.world.verified().damaged_rows.len(), 10);
    shop.put(SHOP, 50, of_kind(1));
    shop.restart();
    assert_eq!((shop.dictionaries_count(), shop.damaged_count()), (1, 10));
}

#[test]
fn a_keyspace_that_refuses_dictionaries_or_was_dropped_has_none() {
    let mut shop = Shop { no_dictionary: Arc::new([LWW].into()), ..Shop::new() };
    shop.put(SHOP, 50, of_kind(1));
    let keys = shop.put(LWW, 50, of_kind(1));
    assert_eq!((shop.dictionaries_count(), shop.compressed_count(&keys)), (1, 0));
    shop.put(SHOP, 5, of_kind(1));
    shop.world.sweep(0, Some(SHOP));
    assert_eq!((shop.dictionaries_count(), shop.world.verified().first_damage), (0, None));
}
