//! Pages of scans, merged from the rows of replicas.

use shoal_protocol::client::{Scan, ScanScope};

use super::*;

#[test]
fn a_short_page_passes_many_deleted_rows_in_few_questions() {
    let mut scene = Scene::new();
    let scope = ScanScope::Collection("c".into());
    let prefix = Bytes::new();
    let cursor = None;
    let reverse = false;
    let limit = 1;
    let values = false;
    scene.start(DataRequest::Scan(Scan {
        keyspace: KeyspaceId(7),
        scope,
        prefix,
        cursor,
        reverse,
        limit,
        values,
        r: None,
    }));

    let (deleted, live) = (Object::of_context(put(1).context().clone()).encode(), put(1).encode());
    let (mut shown, mut rounds) = (0, 0);
    while scene.answered.is_none() {
        let rows_max: u32 = scene.trace.trim().rsplit(' ').next().unwrap().parse().unwrap();
        let row = |number: u32| {
            let object = if number < 10_000 { deleted.clone() } else { live.clone() };
            (Bytes::from("c"), Bytes::from(number.to_be_bytes().to_vec()), object)
        };
        let rows = || PeerResponse::Rows { rows: (shown..shown + rows_max).map(row).collect(), finished: false };
        for (ask, _) in std::mem::take(&mut scene.asks) {
            scene.run(|coordinator, around, out| coordinator.answered(around, ask, rows(), out));
        }
        (shown, rounds) = (shown + rows_max, rounds + 1);
    }

    assert!(scene.trace.ends_with("answer 9 1 rows, complete true\n"), "{}", scene.trace);
    assert!(rounds <= 13, "{rounds} rounds of questions");
}
