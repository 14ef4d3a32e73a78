//! Random sequences of steps, compared with the model.

use super::*;

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let writes = || proptest::collection::vec((0..KEYS_COUNT, any::<u8>()), 0..10);
    let step = prop_oneof![
        6 => writes().prop_map(Step::Flush),
        2 => Just(Step::Again),
        3 => (writes(), 0..4usize).prop_map(|(writes, chunks)| Step::CutShort(writes, chunks)),
        3 => writes().prop_map(Step::Ingest),
        1 => proptest::collection::btree_set(0..KEYS_COUNT, 1..3).prop_map(Step::Heal),
        2 => (0..2u16, any::<Option<bool>>(), 0..8u64, 0..3usize).prop_map(|(at, lww, kept, chunks)| Step::Drop(at, lww, kept, chunks)),
        3 => (any::<u8>(), any::<Option<bool>>()).prop_map(|(by, lww)| Step::Sweep(by, lww)),
        8 => Just(Step::Compact),
        3 => (0..16u8, 0..4usize).prop_map(|(bits, sweeps)| Step::Index(bits, sweeps)),
        2 => prop_oneof![Just(DiskSpace::Enough), Just(DiskSpace::Scarce)].prop_map(Step::FreeSpace),
        1 => (0..KEYS_COUNT, any::<usize>()).prop_map(|(row, bit)| Step::SpoilRow(row, bit)),
        1 => (any::<u8>(), any::<usize>()).prop_map(|(which, bit)| Step::SpoilRanges(which, bit)),
        1 => (any::<u8>(), any::<usize>()).prop_map(|(which, bit)| Step::SpoilCounts(which, bit)),
    ];
    proptest::collection::vec(step, 1..25)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(shoal_testkit::tier::count("cases", [32, 64, 512])))]

    #[test]
    fn ranges_counts_and_feed_describe_exactly_the_rows(steps in steps()) {
        let mut world = World { indexes: indexes::chosen(9), ..World::new() };
        for step in steps {
            world.step(step);
            world.check();
        }
        world.repair_ranges();
        world.release();
        world.spoiled.clear();
        world.check();
    }

    #[test]
    fn a_scrub_in_chunks_finds_the_same_as_a_verification_in_one_piece(steps in steps()) {
        let mut world = World::new();
        for step in steps {
            world.step(step);
        }
        for partition in world.partitions() {
            let verify_in_steps = |bytes_max| {
                let mut report = VerifyReport { next: Some(Bytes::new()), ..VerifyReport::default() };
                while let Some(from) = report.next.take() {
                    world.reader().verify_step(partition, from, bytes_max, &mut report).unwrap();
                }
                (report.rows, report.damaged_rows, report.ranges_wrong.is_empty())
            };
let whole = verify_in_steps(usize::MAX);
let chunked = verify_in_steps(1);
            prop_assert_eq!(chunked, whole);
        }
    }
}
