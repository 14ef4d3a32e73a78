//! Operations without a session.

use shoal_protocol::time::Day;

use super::*;

#[test]
fn a_loss_replaces_the_actor_of_its_partition_and_a_failure_those_of_all() {
    let mut bench = Bench::new();
    let partitions = [PARTITION, Partition { index: 1, ..PARTITION }];
    let actors = |bench: &Bench| {
        partitions.map(|partition| bench.replica.minter.next(partition, Day(5)).actor)
    };

    let first = actors(&bench);
    bench.replica.note_loss(PARTITION);
    let second = actors(&bench);
    assert!(second[0] != first[0] && second[1] == first[1]);

    bench.replica.stored(bench.now, StoreDone::Failed(StoreFailure::Full), &mut bench.out);
    let third = actors(&bench);
    assert!((0..2).all(|index| ![first[index], second[index]].contains(&third[index])));
}
