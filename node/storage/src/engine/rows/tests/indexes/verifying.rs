//! Indexes with lost entries, flipped bits and rows in quarantine.

use super::*;

#[test]
fn the_scrub_finds_a_lost_entry_and_has_its_index_built_again() {
    let mut rig = IndexedStore::filled(1);
    rig.world.remove(INDEXES, &rig.world.pairs(INDEXES)[4].0);
    rig.scrub();
    assert_eq!(rig.named(), Err(Refusal::NotIndexed));
    rig.sweep(20);
    assert_eq!(rig.named().unwrap(), "0123456789");
}

#[test]
fn an_index_names_no_keys_while_its_rows_are_in_quarantine() {
    let mut rig = IndexedStore::filled(1);
    rig.world.remove(ROWS, key("c/3").as_bytes());
    rig.scrub();
    assert_eq!(rig.named(), Err(Refusal::NotIndexed));
}

#[test]
fn a_flipped_bit_in_an_entry_or_a_header_hides_no_key_from_lookups_flushes_or_copies() {
    let mut whole = IndexedStore::new(1);
    let file = damage::SharedFile::default();
    whole.world.open(&file);
    for number in 0..6 {
        whole.put(&format!("c/{number}"), 2 * number);
    }
    whole.flush();
    whole.world.writer = World::new().writer;
    let bytes = file.bytes();
    let id = spec(false).id().0.to_be_bytes();
    let places = bytes.windows(8).enumerate().filter(|(_, window)| *window == id).map(|(at, _)| at);
    let flips: Vec<_> =
        places.flat_map(|at| [(at, 0x40), (at + 7, 1), (at + 12, 0x80), (at - 1, 1)]).collect();
    assert_eq!(flips.len(), 7 * 4);

    for (case, (at, bit)) in flips.into_iter().enumerate() {
        let mut rig = IndexedStore::new(1);
        rig.world.open(&damage::SharedFile::flipped(&bytes, at, bit));
        // The last of these has an lsn that the file has not used.
        for _ in 0..7 {
            rig.put("c/k", 5);
        }
        match case % 3 {
            0 => rig.flush(),
            1 => while rig.world.compact() {},
            _ => {}
        }
        assert_eq!(rig.named(), Err(Refusal::NotIndexed), "{case}");
        rig.sweep(4);
        assert_eq!(rig.named().unwrap(), "012k345", "{case}");
    }
}
