//! The reads that confirm the rows of a consistent keyspace.

use shoal_protocol::client::{Page, Row};

use super::*;
use crate::quorum::CONFIRMED_ROWS_MAX;
use crate::task::Task;
use crate::task::confirming::Confirming;

impl Scene {
    /// Lets the coordinator confirm a full page.
    fn confirm_page(&mut self) {
        for info in self.keyspaces.values_mut() {
            info.spec.kind = KeyspaceKind::Consistent;
        }
        let row = |key: usize| Row {
            collection: "c".into(),
            key: key.to_string().into(),
            object: Bytes::new(),
            context: None,
        };
        let rows = (0..CONFIRMED_ROWS_MAX).map(row).collect();
        let page = Page { rows, complete: true, horizon: Day::NONE, ..Page::default() };
        let confirming = Confirming::new(place().keyspace, false, ClientResponse::Page(page));
        let call = self.call(Task::Confirming(Box::new(confirming)));
        let reply = ReplySlot::outside(9, &call.account);
        self.run(|coordinator, cluster, out| coordinator.start_task(cluster, reply, call, out));
    }
}

#[test]
fn many_responses_of_one_client_are_confirmed_with_few_reads_at_a_time() {
    let mut scene = Scene::new();
    scene.occupy_processor();
    for _ in 0..100 {
        scene.confirm_page();
    }
    scene.resume();
    assert!(
        scene.coordinator.in_flight() <= CONFIRMED_ROWS_MAX + 100,
        "{}",
        scene.coordinator.in_flight()
    );
    assert!(
        scene.requests.len() < 100,
        "the reads wait for the processor: {}",
        scene.requests.len()
    );

    let mut responses_count = 0;
    let mut reads_count = 0;
    while scene.coordinator.in_flight() > 0 {
        for (request_id, _) in std::mem::take(&mut scene.requests) {
            reads_count += 1;
            let current = PeerResponse::Current { object: put(1).encode() };
            scene.run(|coordinator, cluster, out| {
                coordinator.on_response(cluster, request_id, current, out)
            });
            responses_count += usize::from(scene.response.take().map(Result::unwrap).is_some());
        }
        scene.resume();
    }
    assert_eq!((responses_count, reads_count), (100, 100 * CONFIRMED_ROWS_MAX));
}
