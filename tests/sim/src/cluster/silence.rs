//! Writes without a session while a replica does not respond.
//!
//! What: a node that does not hold a counter adds to it. Meanwhile each of the three replicas is
//! silent in turn: its process stands still, it cannot be reached, or it receives everything and
//! its responses are lost. Rules: every addition is acknowledged, and the counter shows each of
//! them once.
//! Source: docs/design/requests.md#writes-without-a-session. Units: virtual time.

use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::address::{KeyspaceName, Place};
use shoal_protocol::client::{
    ClientRequest, ClientResponse, DataRequest, Get, KeyspaceRequest, Operate, Written,
};
use shoal_protocol::object::{Conflict, Object, Operation, View};
use shoal_protocol::time::WallTime;

use super::Sim;
use super::faults::Act;
use super::paper::{is_at_rest, quiet};
use super::stage::USUAL;

/// The results of the additions.
#[derive(Debug)]
pub struct Adds {
    /// Number of additions; each adds 1.
    pub count: i64,
    /// Responses other than an acknowledgement.
    pub failures: Vec<String>,
    /// Longest time of an addition.
    pub longest: Duration,
    /// The counter after all faults have ended.
    pub shown: View,
}

/// Adds to a counter while each of its replicas is silent, in each way.
///
/// # Panics
/// If the cluster does not form, or does not come to rest between two adds.
#[must_use]
pub fn add_past_silent_replicas() -> Adds {
    let mut sim = quiet(NODES, 0);
    rest(&mut sim);

    let create = ClientRequest::Keyspace(KeyspaceRequest::Create {
        name: KeyspaceName::new("app").expect("a name"),
        spec: USUAL,
        area: None,
    });
    let response = sim.insist(COORDINATOR, &create);
    let Some(Ok(ClientResponse::Keyspace(made))) = response else {
        panic!("no keyspace: {response:?}")
    };
    sim.run_for(Duration::from_secs(5));

    let (place, holders) =
        foreign_key(&mut sim, |key| Place { keyspace: made.id, collection: Bytes::new(), key });
    let mut adds =
        Adds { count: 0, failures: Vec::new(), longest: Duration::ZERO, shown: View::Absent };
    for silent in holders {
        let to = (COORDINATOR, silent);
        let from = (silent, COORDINATOR);
        for (begin, end) in [
            (Act::Freeze(silent, Duration::from_secs(3)), None),
            (Act::Stop(vec![to, from]), Some(Act::Free(vec![to, from]))),
            (Act::Stop(vec![from]), Some(Act::Free(vec![from]))),
        ] {
            sim.world.act(begin);
            adds.add(&mut sim, &place);
            sim.run_for(Duration::from_secs(5));
            if let Some(end) = end {
                sim.world.act(end);
            }
            rest(&mut sim);
        }
    }

    let response = sim.insist(
        COORDINATOR,
        &ClientRequest::Data(DataRequest::Get(Get {
            place,
            r: Some(3),
            min_ctx: None,
            level: None,
        })),
    );
    let Some(Ok(ClientResponse::Got(got))) = response else { panic!("no counter: {response:?}") };
    let object = Object::decode(&got.object).expect("nodes send canonical objects");
    adds.shown = object.view(Conflict::Siblings, WallTime(0));
    adds
}

impl Adds {
    fn add(&mut self, sim: &mut Sim, place: &Place) {
        let operation = Operation::CounterAdd { by: 1 };
        let operate = Operate {
            place: place.clone(),
            operation,
            context: None,
            w: None,
            quorum: None,
            level: None,
            is_lifetime_new: false,
        };
        let began = sim.world.now;
        match sim.request(
            COORDINATOR,
            ClientRequest::Data(DataRequest::Operate(operate)),
            Duration::from_secs(2),
        ) {
            Some(Ok(ClientResponse::Written(Written { .. }))) => {}
            other => self.failures.push(format!("{other:?}")),
        }
        self.count += 1;
        self.longest = self.longest.max(sim.world.now.since(began));
    }
}

/// Returns a key that the asked node does not hold, and the nodes that hold it.
fn foreign_key(sim: &mut Sim, place: impl Fn(Bytes) -> Place) -> (Place, Vec<usize>) {
    let keys = (0..KEYS_MAX).map(|n| place(format!("key-{n}").into()));
    let held = keys.map(|key| {
        let holders: Vec<usize> = sim.held(&key).into_iter().map(|(node, _)| node).collect();
        (key, holders)
    });
    let mut foreign = held.filter(|(_, holders)| !holders.contains(&COORDINATOR));
    foreign.next().expect("the coordinator does not hold everything")
}

fn rest(sim: &mut Sim) {
    let until = sim.world.now + PATIENCE;
    let is_ready = |sim: &Sim| {
        (0..NODES).all(|node| sim.world.status(node).is_some_and(|said| is_at_rest(&said, NODES)))
    };
    while !is_ready(sim) {
        assert!(sim.world.now < until, "the cluster does not come to rest");
        sim.run_for(Duration::from_millis(100));
    }
}

const NODES: usize = 5;
/// The node that clients ask.
const COORDINATOR: usize = 0;
/// Number of keys to try. A node does not hold two of five keys.
const KEYS_MAX: usize = 100;
/// Longest time to wait for a condition.
const PATIENCE: Duration = Duration::from_secs(120);
