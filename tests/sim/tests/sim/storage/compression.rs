//! Crashes and flipped bits in a store whose rows need pieces and dictionaries.

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::object::{Object, Operation, Value};
use shoal_sim::cluster::disk::{SimDisk, Survival};
use shoal_sim::storage::{History, Rig, SIBLINGS, noise, options, partition, verify};
use shoal_storage::RowKey;
use shoal_storage::engine::OpenOptions;
use shoal_storage::engine::inspect::StoppedStore;
use shoal_testkit::tier;

/// Loads four batches of rows, of which the first and the third cause a dictionary. Returns the
/// durable rows.
fn load(disk: &SimDisk) -> Vec<(RowKey, Bytes)> {
    let mut durable = Vec::new();
    let Ok(mut rig) = Rig::open_with(disk, &OpenOptions { cache_bytes: 32 << 10, ..options() })
    else {
        return durable;
    };
    rig.settle();
    for batch in 0..4 {
        let row = |number: u64| {
            // Later rows sort first, so that they are the samples.
            let name = format!("{}-{number:02}", 9 - batch);
            let key = RowKey::new(
                partition(),
                &Place { keyspace: SIBLINGS, collection: "".into(), key: name.into() },
            );
            let own = noise(100 * batch + number + 2, if number == 0 { 20_000 } else { 300 });
            let value = Value::json(format!("\"{}{own}\"", noise(batch / 2, 700)));
            let object = History::default().delta(&key, Operation::Put { value }).encode();
            (key, object)
        };
        let rows: Vec<_> = (0..45).map(row).collect();
        rig.store.ingest(rows.clone(), &mut rig.out);
        rig.settle();
        if rig.has_failed() {
            break;
        }
        durable.extend(rows);
    }
    durable
}

#[test]
fn no_crash_leaves_a_row_without_its_pieces_or_its_dictionary() {
    let whole = SimDisk::default();
    load(&whole);
    let count = whole.operations();
    assert!(StoppedStore::open(&whole).unwrap().inspect().unwrap().dictionaries_count >= 2);

    for point in tier::sample("crash points", 12, (1..=count).step_by(7)) {
        let disk = SimDisk::default();
        disk.crash_at(point);
        let durable = load(&disk);
        let image = disk.crash(Survival::ALL[usize::try_from(point).unwrap() % 4], point);
        let mut rig = Rig::open(&image).unwrap();
        for (key, object) in durable {
            assert_eq!(rig.read(&key).map(|read| read.encode()), Some(object), "crash at {point}");
        }
        drop(rig);
        verify(&image, &format!("crash at {point}"));
    }
}

#[test]
fn a_flipped_bit_in_any_page_never_changes_a_compressed_value() {
    let disk = SimDisk::default();
    let rows = load(&disk);
    let bytes = disk.bytes("rows.redb");
    let mut damaged_count = 0;
    for at in
        tier::sample("flipped bits", 40, (0..bytes.len()).step_by(499).filter(|at| bytes[*at] != 0))
    {
        let copy = disk.copy();
        copy.flip("rows.redb", at, 2);
        let Ok(mut rig) = Rig::open(&copy) else { continue };
        for (key, object) in &rows {
            let read = rig.read(key);
            damaged_count += usize::from(read.is_none());
            // The tests in `damage` cover rows that a damaged page hides.
            assert!(
                read.is_none_or(|read| read.encode() == object || read == Object::default()),
                "byte {at}"
            );
        }
    }
    assert!(damaged_count > 0);
}
