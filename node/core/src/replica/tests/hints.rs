//! Writes that the replica keeps for other nodes.

use shoal_protocol::id::NodeId;
use shoal_protocol::time::Day;
use shoal_storage::hint_partition;

use super::*;

#[test]
fn while_space_is_scarce_a_principal_can_leave_few_removals_as_hints() {
    check_share(&Operation::Delete);
}

#[test]
fn while_space_is_scarce_hints_count_towards_the_share_of_their_principal() {
    check_share(&Operation::Enable);
}

#[test]
fn a_hint_that_is_handed_on_is_stored_and_reported_unless_its_actor_has_ended() {
    for (last_day, has_ended) in [(Day(4), true), (Day(5), false)] {
        let mut bench = Bench::new();
        bench.replica.calendar.today = Day(5);
        let dot = Dot { actor: Actor::incarnation(1).until(last_day), n: 1 };
        let delta = Object::of_context([dot].into_iter().collect()).encode();
        let request = ReplicaRequest::StoreHint { target: NodeId(2), place: place(0), delta };
        let incoming = IncomingRequest::new(
            OTHER,
            bench.now.instant + PAST,
            hint_partition(PARTITION),
            None,
            request,
        );
        bench.replica.handle_request(bench.now, incoming, &mut bench.out);

        let is_stored =
            bench.out.iter().any(|effect| matches!(effect, ReplicaEffect::HintStored(_)));
        let is_refused = matches!(bench.responses(OTHER)[..], [PeerResponse::Refused(_)]);
        assert_eq!((is_stored, is_refused), (!has_ended, has_ended));
    }
}

fn check_share(operation: &Operation) {
    let mut bench = Bench::new();
    let delta = delta(1, operation, &Object::default()).encode();
    bench.replica.stored(bench.now, StoreDone::Space(DiskSpace::Scarce), &mut bench.out);
    let mut is_refused = |from, key| {
        bench.out.clear();
        bench.now.instant = bench.now.instant + PAST;
        let request = ReplicaRequest::StoreHint {
            target: NodeId(2),
            place: place(key),
            delta: delta.clone(),
        };
        let deadline = bench.now.instant + Duration::from_secs(60);
        let tenant = Some(Tenant::of(from));
        let incoming =
            IncomingRequest::new(from, deadline, hint_partition(PARTITION), tenant, request);
        bench.replica.handle_request(bench.now, incoming, &mut bench.out);
        bench.responses(from) == [&PeerResponse::Refused(Refusal::Full)]
    };
    assert!((0..160_000).position(|key| is_refused(HOG, key)).is_some_and(|count| count > 1_000));
    assert!(!is_refused(OTHER, 0));
}
