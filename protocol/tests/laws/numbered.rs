//! Numbered writes count once, however often and late they arrive, and even if only some replicas receive them.

use proptest::collection::vec;
use proptest::prelude::*;
use shoal_protocol::id::Actor;
use shoal_protocol::object::{Conflict, Footprint, Numbered, Object, Operation, floors_known, merge};
use shoal_protocol::time::{Day, WallTime};

use super::history::{config, history_and_parts, operation, shown};

const SESSION: Actor = Actor::session(20_000, 1);

/// A request to bind a write: the replica that the node does not read, the replicas that its write reaches, and the
/// number of later requests after which it arrives.
#[derive(Clone, Debug)]
struct Request {
    unread: usize,
    reached: [bool; 3],
    delay: usize,
}

/// One operation of the client: some requests without a response, then one that two replicas acknowledge. At the
/// end, the request of an earlier operation is repeated.
#[derive(Clone, Debug)]
struct Step {
    operation: Operation,
    lost: Vec<Request>,
    acknowledged: (usize, usize),
    copy: (usize, Request),
}

#[derive(Default)]
struct World {
    replicas: [Object; 3],
    /// Deltas in the network: the number of the request after which each arrives, and the replicas that get it.
    on_the_way: Vec<(usize, [bool; 3], Object)>,
    requests_count: usize,
}

impl World {
    fn send_request(&mut self, number: usize, operation: &Operation, request: &Request) {
        self.requests_count += 1;
        let read = self.replicas.iter().enumerate().filter(|(at, _)| *at != request.unread);
        let found = read.fold(Object::default(), |all, (_, replica)| merge(&all, replica));
        let number = u32::try_from(number).expect("histories are short");
        let write = Numbered { session: SESSION, number, operation, seen: None };
        let delta = write.bind(&found, WallTime(0)).expect("a quorum shows all that was acknowledged");
        assert!(
            delta.authored_by(SESSION, found.context(), Day::NONE).is_ok() && floors_known(&found, &delta, Day::NONE)
        );
        assert_eq!(Object::decode(&delta.encode()).as_ref(), Ok(&delta));
        self.on_the_way.push((self.requests_count + request.delay, request.reached, delta));
        let due = self.on_the_way.extract_if(.., |(at, _, _)| *at <= self.requests_count);
        for (_, reached, delta) in due {
            for (replica, _) in self.replicas.iter_mut().zip(reached).filter(|(_, reached)| *reached) {
                replica.merge_into(&delta);
            }
        }
    }
}

fn request() -> impl Strategy<Value = Request> {
    let delay = prop_oneof![3 => Just(0), 1 => 1..12_usize];
    (0..3_usize, any::<[bool; 3]>(), delay).prop_map(|(unread, reached, delay)| Request { unread, reached, delay })
}

fn step() -> impl Strategy<Value = Step> {
    (operation(), vec(request(), 0..3), (0..3_usize, 0..3_usize), (0..9_usize, request()))
        .prop_map(|(operation, lost, acknowledged, copy)| Step { operation, lost, acknowledged, copy })
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn an_operation_binds_to_its_excerpt_as_to_the_object((_, parts) in history_and_parts(2), operations in vec(operation(), 8)) {
        let (object, wall) = (merge(&parts[0], &parts[1]), WallTime(5));
        for operation in &operations {
            let Some(footprint) = Footprint::of(operation) else { continue };
            let outcome = |found: &Object| {
                let write = |seen| Numbered { session: Actor::session(20_000, 9), number: 1, operation, seen };
                let checks = [Conflict::Siblings, Conflict::Lww, Conflict::DeleteWins].map(|conflict| {
                    let depends = operation.depends_on(found, conflict);
                    (found.check_target(operation, conflict, wall), depends)
                });
                ([None, Some(parts[0].context())].map(|seen| write(seen).bind(found, wall)), checks, found.hlc_before(operation))
            };
            let excerpt = Object::decode(&object.excerpt(&footprint).encode()).expect("an excerpt is canonical");
            prop_assert_eq!(outcome(&excerpt), outcome(&object));
        }
    }

    #[test]
    fn numbered_writes_have_the_same_result_as_if_each_was_sent_once(steps in vec(step(), 1..10)) {
        let mut world = World::default();
        let mut once = World::default();
        for (at, step) in steps.iter().enumerate() {
            let number = at + 1;
            for request in &step.lost {
                world.send_request(number, &step.operation, request);
            }
            let (unread, unreached) = step.acknowledged;
            world.send_request(number, &step.operation, &Request { unread, reached: [0, 1, 2].map(|replica| replica != unreached), delay: 0 });
            once.send_request(number, &step.operation, &Request { unread, reached: [true; 3], delay: 0 });
            let (back, copy) = &step.copy;
            if let Some(earlier) = at.checked_sub(*back) {
                world.send_request(earlier + 1, &steps[earlier].operation, copy);
            }
        }
        let left = world.on_the_way.iter().map(|(_, _, delta)| delta);
        let all = world.replicas.iter().chain(left).fold(Object::default(), |all, part| merge(&all, part));
        prop_assert_eq!(shown(&all), shown(&once.replicas[0]));
    }
}
