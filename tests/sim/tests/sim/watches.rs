//! What watches cost, in events, messages and bytes.

use bytes::Bytes;
use shoal_protocol::client::{
    ClientResponse, DataRequest, KeyspaceKind, KeyspaceSpec, Scan, ScanScope,
};
use shoal_protocol::object::{Conflict, Operation, Value};
use shoal_sim::cluster::faults::Act;
use shoal_sim::cluster::stage::{Stage, USUAL};

const LWW: KeyspaceSpec = KeyspaceSpec { kind: KeyspaceKind::merging(Conflict::Lww), ..USUAL };
/// The messages of one exchange of anti-entropy.
const NOISE: u64 = 4;

#[test]
fn a_write_gives_each_watcher_one_event_and_costs_the_same_messages_for_any_number_of_them() {
    let mut stage = Stage::new(3);
    let app = stage.create_as("app", LWW);
    // The nodes have messages of their own, so the quietest second counts.
    let write = |stage: &mut Stage| {
        let mut all = [(); 5].map(|()| stage.traffic(|stage| stage.write(app, 0..1, None)));
        all.sort_unstable();
        assert_eq!(all[0][0], all[4][0], "{all:?}");
        (all[0][0], all[0][1])
    };
    let idle = |stage: &mut Stage| (0..5).map(|_| stage.traffic(|_| ())[1]).min().unwrap();
    let background = idle(&mut stage);
    let (_, unwatched) = write(&mut stage);

    // Two other replicas each get a request for changes and one for the object, and respond to
    // both.
    for (more, count) in [(1, 1), (39, 40)] {
        stage.traffic(|stage| {
            for _ in 0..more {
                stage.add_watcher(0, Stage::place(app, 0));
            }
        });
        let (events, messages) = write(&mut stage);
        assert_eq!(events, count);
        assert!(
            messages <= unwatched + 8 + NOISE,
            "{messages} messages, and {unwatched} without watchers"
        );
    }
    assert!(idle(&mut stage) <= background + NOISE);

    stage.traffic(|stage| stage.act(Act::Crash(2)));
    assert_eq!(write(&mut stage).0, 40);
}

#[test]
fn one_copy_of_a_large_object_moves_for_a_watch_or_a_scan_at_a_node_without_it() {
    const BYTES: u64 = 100_000;
    let mut stage = Stage::new(4);
    let app = stage.create_as("app", LWW);
    let put = |stage: &mut Stage| {
        stage
            .operate(0, app, 0, Operation::Put { value: Value::json("1".repeat(BYTES as usize)) })
            .unwrap();
    };
    let unwatched = stage.traffic(put)[2] / BYTES;
    stage.traffic(|stage| {
        for number in 0..8 {
            stage.add_watcher(number % 4, Stage::place(app, 0));
        }
    });
    let [events, _, bytes] = stage.traffic(put);
    assert_eq!((events, bytes / BYTES), (8, unwatched + 1));

    let scope = ScanScope::Partition(Stage::place(app, 0).partition(LWW.class).index);
    let prefix = Bytes::new();
    let (cursor, r, from, to) = Default::default();
    let scan = Scan {
        keyspace: app,
        scope,
        prefix,
        cursor,
        reverse: false,
        limit: 10,
        values: true,
        r,
        from,
        to,
        level: None,
    };
    let mut copies_count = 0;
    for node in 0..4 {
        let [_, _, bytes] = stage.traffic(|stage| {
            let response = stage.send(node, DataRequest::Scan(scan.clone()));
            assert!(matches!(response, Ok(ClientResponse::Page(page)) if page.rows[0].object.len() as u64 > BYTES));
        });
        copies_count += bytes / BYTES;
    }
    assert_eq!(copies_count, 1, "the replicas need only digests");
}
