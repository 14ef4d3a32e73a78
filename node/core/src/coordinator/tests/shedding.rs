//! Load shedding: when requests are refused because earlier ones have timed out.

use shoal_protocol::client::{QuorumMode, Scan, ScanScope};
use shoal_protocol::id::Tenant;

use super::*;

impl Scene {
    /// Sends a request `count` times, and returns how many were admitted.
    fn offer(&mut self, count: usize, request: impl Into<DataRequest>) -> usize {
        self.offer_as(0, count, request)
    }

    fn offer_as(&mut self, subject: u64, count: usize, request: impl Into<DataRequest>) -> usize {
        let request: DataRequest = request.into();
        self.trace.clear();
        for _ in 0..count {
            let account =
                self.coordinator.budget.account(Tenant { subject, ..Tenant::from(self.tenant) });
            let call = Call { account, ..self.call(request.clone()) };
            self.run(|coordinator, cluster, out| coordinator.start(cluster, 9, call, out));
        }
        self.coordinator.check_invariants().unwrap();
        count - self.trace.matches("response 9 overloaded").count()
    }

    fn hang_up_after(&mut self, ms: u64) {
        self.wait(ms);
        self.coordinator.forget(self.now.instant, |_| true);
    }

    /// Creates a coordinator whose clients have given up on their requests, and on the retries.
    fn overloaded_by(request: impl Into<DataRequest>) -> Self {
        let request: DataRequest = request.into();
        let mut scene = Self { deadline: Duration::from_secs(10), ..Self::new() };
        for _ in 0..2 {
            assert_eq!(scene.offer(4, request.clone()), 4);
            scene.hang_up_after(1_000);
        }
        scene
    }

    fn serve_reads_after(&mut self, ms: u64) {
        self.now.instant = self.now.instant + Duration::from_millis(ms);
        let state = self.state(&put(1));
        for (request_id, _) in std::mem::take(&mut self.requests) {
            self.run(|coordinator, cluster, out| {
                coordinator.on_response(cluster, request_id, state.clone(), out)
            });
        }
    }
}

#[test]
fn responses_raise_the_concurrency_limit_and_timeouts_lower_it() {
    let mut scene = Scene::overloaded_by(get(Some(1)));
    assert_eq!(scene.offer(100, get(Some(1))), 16);
    scene.serve_reads_after(10);
    assert_eq!(scene.offer(100, get(Some(1))), 32);
    scene.serve_reads_after(600);
    assert_eq!(scene.offer(100, get(Some(1))), 36);
    scene.hang_up_after(1_000);
    assert_eq!(scene.offer(100, get(Some(1))), 16);
    scene.wait(5_000);
    assert_eq!(scene.offer(100, get(Some(1))), 100);
}

#[test]
fn slow_responses_and_clients_that_exit_cause_no_refusals() {
    let mut scene = Scene { deadline: Duration::from_secs(10), ..Scene::new() };
    for _ in 0..3 {
        assert_eq!(scene.offer(100, get(Some(1))), 100);
        scene.hang_up_after(1_000);
        assert_eq!(scene.offer(100, get(Some(1))), 100);
        scene.serve_reads_after(3_000);
    }
}

#[test]
fn groups_of_responses_do_not_hide_the_timeouts_that_outnumber_them() {
    let mut scene = Scene { deadline: Duration::from_secs(10), ..Scene::new() };
    for _ in 0..5 {
        assert_eq!(scene.offer(40, get(Some(1))), 40);
        scene.hang_up_after(100);
        assert_eq!(scene.offer(10, get(Some(1))), 10);
        scene.serve_reads_after(10);
    }
    scene.offer(40, get(Some(1)));
    scene.hang_up_after(100);
    assert_eq!(scene.offer(100, get(Some(1))), 16);
}

#[test]
fn a_timeout_long_after_a_client_has_exited_sets_no_limit() {
    let mut scene = Scene { deadline: Duration::from_secs(10), ..Scene::new() };
    scene.offer(100, get(Some(1)));
    scene.hang_up_after(1_000);
    scene.offer(10, get(Some(1)));
    scene.serve_reads_after(200);

    scene.offer(1, get(Some(1)));
    scene.hang_up_after(1_000);
    assert_eq!(scene.offer(100, get(Some(1))), 100);
}

#[test]
fn missed_deadlines_set_a_limit_until_a_lost_node_explains_them() {
    let mut scene = Scene::new();
    for admitted_count in [20, 20, 16] {
        assert_eq!(scene.offer(20, write(None)), admitted_count);
        scene.wait(1_000);
    }
    scene.down(3);
    assert_eq!(scene.offer(20, write(None)), 20);
}

#[test]
fn a_concurrency_limit_spares_other_classes_subjects_and_credentials() {
    let mut scene = Scene::overloaded_by(write(None));
    assert_eq!([scene.offer(20, write(None)), scene.offer(20, get(None))], [16, 20]);
    assert_eq!(scene.offer_as(1, 20, write(None)), 20);
    scene.tenant = "bob";
    assert_eq!(scene.offer(20, write(None)), 20);
}

#[test]
fn timeouts_of_strict_writes_refuse_no_weak_or_sloppy_ones() {
    let mut scene = Scene::overloaded_by(write(None));
    let sloppy = BatchItem::Write(client::Write {
        quorum: Some(QuorumMode::Sloppy),
        ..bound(put(1).encode())
    });
    assert_eq!(
        [write(None), write(Some(1)), sloppy].map(|request| scene.offer(20, request)),
        [16, 20, 20]
    );
}

#[test]
fn timeouts_of_many_subjects_limit_their_credential_unless_others_are_served() {
    for (served_count, admitted_count) in [(0, 16), (1, 40)] {
        let mut scene = Scene::overloaded_by(get(Some(1)));
        for subject in 1..=8 {
            scene.offer_as(subject, 1, get(Some(1)));
            scene.hang_up_after(200);
            scene.offer_as(100, served_count, get(Some(1)));
            scene.serve_reads_after(1);
        }
        assert_eq!(
            [101, 102].map(|subject| scene.offer_as(subject, 40, get(Some(1)))),
            [admitted_count; 2]
        );
    }
}

#[test]
fn abandoned_pages_keep_their_places_until_the_replicas_respond() {
    let scan = DataRequest::Scan(Scan::new(KeyspaceId(7), ScanScope::Collection("c".into()), 10));
    let mut scene = Scene::overloaded_by(scan.clone());
    scene.wait(3_000);
    assert_eq!(scene.offer(4, scan.clone()), 0);
    scene.serve_reads_after(0);
    assert_eq!(scene.offer(4, scan), 2);
}
