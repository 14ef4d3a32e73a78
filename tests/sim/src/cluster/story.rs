//! Stories: scripted histories, each of which shows that one promise is kept, while clients work as
//! usual.
//!
//! Shape: the steps run in order, and concern one key of the story's own. A step names a machine by
//! its *part*, a number that does not depend on the seed: first come the machines that hold the
//! key, then the others, then those that join later. After the last step all faults end. Then all
//! holders must hold the same object, and reads through every node must show the values in `ends`.
//! The usual end of a history follows. Source:
//! docs/design/README.md#failures.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::causality::EncodedContext;
use shoal_protocol::client::{
    ClientRequest, ClientResponse, ClusterRequest, DataRequest, Get, Got, Operate, QuorumMode,
};
use shoal_protocol::cluster::LayoutNode;
use shoal_protocol::id::ReplicationClass;
use shoal_protocol::layout::NodeState;
use shoal_protocol::object::{Conflict, Object, Operation, Value, View};
use shoal_protocol::peer::PeerResponse;
use shoal_protocol::time::WallTime;

use super::Sim;
use super::faults::{Act, Talk};
use super::scenario::{COLLECTION, NetworkProfile, Scenario};
use super::world::{ANTI_ENTROPY_PERIOD, Pair};

/// A scripted history.
#[derive(Clone, Copy, Debug)]
pub struct Story {
    /// Number of nodes that form the cluster.
    pub nodes: usize,
    /// Number of nodes that can join later.
    pub newcomers: usize,
    /// Nodes that leave at the latest when the steps are through.
    pub leavers: &'static [usize],
    /// The machine that loses its disk, if one does.
    pub loser: Option<usize>,
    /// The number of replicas, and how many of them a read and a write wait for.
    pub class: (u8, u8, u8),
    /// Whether the acks of fallbacks count.
    pub quorum: QuorumMode,
    /// Whether one node of three stays unreachable at the end, and the other two must continue.
    pub lasting_fault: bool,
    /// Whether bits flip on one machine's disk at the end.
    pub rots: bool,
    /// Whether nodes have no space for hints.
    pub keeps_no_hints: bool,
    pub steps: &'static [Step],
    /// The values of the key at the end.
    pub ends: &'static [&'static str],
}

/// One step of a story. The first number is a machine's part.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    /// Cut the machine's power.
    Off(usize),
    /// Start the machine.
    On(usize),
    /// Tell the node that it will be stopped.
    Drain(usize),
    /// Cut the machine's power and replace its disk by an empty one.
    Wipe(usize),
    /// Cut the machine's power and restore the disk as it was before the last start.
    Restore(usize),
    /// Start a second process under the machine's name, on a copy of its disk.
    Copy(usize),
    /// End the second process for good.
    EndCopy(usize),
    /// Suspend the process for this number of seconds.
    Freeze(usize, u64),
    /// Cut the network between these machines and all others.
    Apart(&'static [usize]),
    /// Connect the network again.
    Together,
    /// Lose all requests on this topic from the node and to it.
    Hush(usize, Talk),
    /// Deliver these requests again.
    Hear(usize),
    /// Ask the first node to remove the second from the layout.
    Leave(usize, usize),
    /// Replace what the key shows by this value, through this node.
    Write(usize, &'static str),
    /// Add a sibling to the key, through this node.
    Add(usize, &'static str),
    /// Delete the key, through this node.
    Delete(usize),
    /// Check that a write through this node is not acknowledged.
    CannotWrite(usize),
    /// Check that a read through this node shows these values.
    Shows(usize, &'static [&'static str]),
    /// Check that a read through this node shows these values or fails.
    ShowsIfAny(usize, &'static [&'static str]),
    /// Check that the node's replica does not report the key as absent.
    CallsNothingAbsent(usize),
    /// Check for this number of seconds that the node's two processes never serve at the same time.
    ServesOnce(usize, u64),
    /// Wait for this number of seconds.
    Pause(u64),
    /// Wait until all nodes serve, hold all their partitions under one layout, and have no writes
    /// left for each other.
    Settle,
}

impl Story {
    /// Three nodes, without any steps.
    pub const THREE: Self = Self {
        nodes: 3,
        newcomers: 0,
        leavers: &[],
        loser: None,
        class: (3, 0, 0),
        quorum: QuorumMode::Strict,
        lasting_fault: false,
        rots: false,
        keeps_no_hints: false,
        steps: &[],
        ends: &[],
    };

    /// Adapts a random scenario to the story: it gets the story's cluster, no other faults, and a
    /// calm network.
    pub(super) fn set(&self, scenario: &mut Scenario) {
        scenario.nodes = self.nodes;
        scenario.newcomers = self.newcomers;
        scenario.leavers = self.leavers.to_vec();
        scenario.loser = self.loser;
        scenario.lasting_fault = self.lasting_fault;
        scenario.rots = self.rots;
        let is_copied = self.steps.iter().any(|step| matches!(step, Step::Copy(_)));
        scenario.duplicates = self.loser.into_iter().filter(|_| is_copied).collect();
        scenario.faults.kinds.clear();
        if self.keeps_no_hints {
            scenario.handoff.hint_bytes_max = 0;
        }
        scenario.network = NetworkProfile::CALM;
        scenario.scrub_period_s = if self.rots { 20 } else { 3_600 };
        let (n, r, w) = self.class;
        for (_, spec) in &mut scenario.keyspaces {
            spec.kind = spec.with_quorum(self.quorum).kind;
            spec.class = ReplicationClass::new(n, r, w);
        }
    }
}

/// A story while it runs.
struct Telling {
    place: Place,
    /// The machines in the order of their parts.
    cast: Vec<usize>,
    cut: Vec<Pair>,
}

impl Sim {
    /// Runs a story.
    pub(super) fn tell(&mut self, story: &Story) {
        self.admin.forget_session();
        let Some(info) = self.demand_keyspace_of(0, self.scenario.keyspaces[0].1.class) else {
            return;
        };
        let place = Place { keyspace: info.id, collection: COLLECTION.into(), key: "story".into() };
        // Until then all nodes have heard of the keyspace.
        self.run_for(Duration::from_secs(5));

        let mut cast: Vec<usize> = self.held(&place).into_iter().map(|(node, _)| node).collect();
        let holders_count = cast.len();
        let others = (0..self.world.nodes()).filter(|node| !cast.contains(node));
        cast.extend(others.collect::<Vec<_>>());

        let mut telling = Telling { place, cast, cut: Vec::new() };
        for step in story.steps {
            self.step(&mut telling, *step);
        }

        self.calm();
        if !self.see_leavers_off() || !self.wait_until_serving() || !self.await_handoff() {
            return;
        }
        for node in 0..self.world.nodes() {
            self.demand_shown(&telling.place, node, story.ends);
        }
        self.run_for(2 * ANTI_ENTROPY_PERIOD);
        self.compare_held(&telling.place, holders_count);
    }

    fn step(&mut self, telling: &mut Telling, step: Step) {
        let part = |part: usize| telling.cast[part];
        let act = match step {
            Step::Off(node) => Act::Crash(part(node)),
            Step::On(node) => Act::Boot(part(node)),
            Step::Wipe(node) => Act::Wipe(part(node)),
            Step::Restore(node) => Act::Restore(part(node)),
            Step::Copy(node) => Act::Copy(part(node)),
            Step::EndCopy(node) => match self.world.duplicate_of(part(node)) {
                Some(copy) => Act::Lose(copy),
                None => return,
            },
            Step::Drain(node) => Act::Drain(part(node)),
            Step::Freeze(node, seconds) => Act::Freeze(part(node), Duration::from_secs(seconds)),
            Step::Apart(side) => {
                let side: Vec<usize> = side.iter().map(|node| part(*node)).collect();
                let pairs = telling.cast.iter().flat_map(|a| telling.cast.iter().map(|b| (*a, *b)));
                telling.cut = pairs.filter(|(a, b)| side.contains(a) != side.contains(b)).collect();
                Act::Stop(telling.cut.clone())
            }
            Step::Together => Act::Free(std::mem::take(&mut telling.cut)),
            Step::Hush(node, talk) => Act::Hush(part(node), talk),
            Step::Hear(node) => Act::Hear(part(node)),
            Step::Leave(via, node) => return self.demand_leave(part(via), part(node)),
            Step::CannotWrite(node) => return self.demand_refusal(&telling.place, part(node)),
            Step::Write(node, value) => {
                let operation = Operation::Replace { value: Value::json(value) };
                return self.demand_change(&telling.place, part(node), operation);
            }
            Step::Add(node, value) => {
                let operation = Operation::AddSibling { value: Value::json(value) };
                return self.demand_written(&telling.place, part(node), operation, None);
            }
            Step::Delete(node) => {
                return self.demand_change(&telling.place, part(node), Operation::Delete);
            }
            Step::Shows(node, values) => {
                return self.demand_shown(&telling.place, part(node), values);
            }
            Step::ShowsIfAny(node, values) => {
                let got = self.try_read(&telling.place, part(node));
                if let Some(got) = got {
                    self.check_shown(&got, values);
                }
                return;
            }
            Step::CallsNothingAbsent(node) => {
                return self.check_not_called_absent(&telling.place, part(node));
            }
            Step::ServesOnce(node, seconds) => return self.check_serves_once(part(node), seconds),
            Step::Pause(seconds) => return self.run_for(Duration::from_secs(seconds)),
            Step::Settle => {
                _ = self.wait_until_serving() && self.await_handoff();
                return;
            }
        };
        self.world.act(act);
    }

    /// Asks a node to remove another one, until this succeeds or the node asked has seen the
    /// removal in its layouts.
    fn demand_leave(&mut self, via: usize, node: usize) {
        let id = self.world.id(node);
        let leaves = |known: &LayoutNode| {
            known.node == id
                && known.role.as_ref().is_some_and(|role| role.state == NodeState::Leaving)
        };
        for _ in 0..TRIES_MAX {
            if self.let_leave(via, node) {
                return;
            }
            let layouts = self.request(
                via,
                ClientRequest::Cluster(ClusterRequest::Layouts),
                Duration::from_secs(1),
            );
            if matches!(layouts, Some(Ok(ClientResponse::Layouts(now))) if now.nodes.iter().any(leaves))
            {
                return;
            }
            self.run_for(Duration::from_secs(1));
        }
        self.world.find("story", format!("node {node} may not leave"));
    }

    /// Reads the key and changes it, like a client that knows its values.
    fn demand_change(&mut self, place: &Place, node: usize, operation: Operation) {
        if let Some(got) = self.demand_got(place, node) {
            self.demand_written(place, node, operation, Some(got.context));
        }
    }

    fn demand_written(
        &mut self,
        place: &Place,
        node: usize,
        operation: Operation,
        context: Option<EncodedContext>,
    ) {
        let operate = Operate {
            place: place.clone(),
            operation,
            context,
            w: None,
            quorum: None,
            level: None,
            is_lifetime_new: false,
        };
        let response = self.insist_long(node, &ClientRequest::Data(DataRequest::Operate(operate)));
        if !matches!(response, Some(ClientResponse::Written(_))) {
            self.world.find("story", format!("a write through node {node} fails"));
        }
    }

    fn demand_refusal(&mut self, place: &Place, node: usize) {
        let operation = Operation::AddSibling { value: Value::json(NOT_ACKNOWLEDGED) };
        let operate = Operate {
            place: place.clone(),
            operation,
            context: None,
            w: None,
            quorum: None,
            level: None,
            is_lifetime_new: false,
        };
        let response = self.request(
            node,
            ClientRequest::Data(DataRequest::Operate(operate)),
            Duration::from_secs(2),
        );
        if matches!(response, Some(Ok(_))) {
            self.world.find("story", format!("node {node} acknowledges a write: {response:?}"));
        }
    }

    fn demand_shown(&mut self, place: &Place, node: usize, values: &[&str]) {
        if let Some(got) = self.demand_got(place, node) {
            self.check_shown(&got, values);
        }
    }

    fn demand_got(&mut self, place: &Place, node: usize) -> Option<Got> {
        let get = Get { place: place.clone(), r: None, min_ctx: None, level: None };
        match self.insist_long(node, &ClientRequest::Data(DataRequest::Get(get))) {
            Some(ClientResponse::Got(got)) => Some(got),
            Some(_) | None => {
                self.world.find("story", format!("a read through node {node} fails"));
                None
            }
        }
    }

    /// Reads once; `None` after any error.
    fn try_read(&mut self, place: &Place, node: usize) -> Option<Got> {
        let get = Get { place: place.clone(), r: None, min_ctx: None, level: None };
        match self.request(node, ClientRequest::Data(DataRequest::Get(get)), Duration::from_secs(1))
        {
            Some(Ok(ClientResponse::Got(got))) => Some(got),
            Some(_) | None => None,
        }
    }

    fn check_shown(&mut self, got: &Got, expected: &[&str]) {
        let object = Object::decode(&got.object).expect("nodes send canonical objects");
        let shown: BTreeSet<Bytes> = match object.view(Conflict::Siblings, WallTime(0)) {
            View::Absent => BTreeSet::new(),
            View::Register { values } => values.iter().map(|value| value.bytes.clone()).collect(),
            other => return self.world.find("story", format!("the key is {other:?}")),
        };
        let text = |value: &&str| Bytes::copy_from_slice(value.as_bytes());
        // The write that was not acknowledged may be there or not.
        let shown: BTreeSet<Bytes> =
            shown.into_iter().filter(|value| *value != text(&NOT_ACKNOWLEDGED)).collect();
        if shown != expected.iter().map(text).collect() {
            self.world.find("story", format!("the key shows {shown:?}, not {expected:?}"));
        }
    }

    fn check_not_called_absent(&mut self, place: &Place, node: usize) {
        let request = self.world.probe(node, place);
        self.run_for(Duration::from_secs(1));
        match self.world.probed(request) {
            Some(PeerResponse::State { object, .. })
                if Object::decode(&object).is_ok_and(|object| object.is_vacant()) =>
            {
                self.world.find("story", format!("node {node} reports the key as absent"));
            }
            Some(_) => {}
            None => self.world.find("story", format!("node {node} does not respond")),
        }
    }

    fn check_serves_once(&mut self, node: usize, seconds: u64) {
        let Some(copy) = self.world.duplicate_of(node) else { return };
        for _ in 0..seconds * 100 {
            self.run_for(Duration::from_millis(10));
            if [node, copy]
                .iter()
                .all(|one| self.world.status(*one).is_some_and(|status| status.serving.is_ok()))
            {
                return self.world.find("story", format!("both processes of node {node} serve"));
            }
        }
    }

    /// Repeats a request until it succeeds, because a node needs some time after a fault.
    fn insist_long(&mut self, node: usize, request: &ClientRequest) -> Option<ClientResponse> {
        for _ in 0..TRIES_MAX {
            if let Some(Ok(response)) = self.insist(node, request) {
                return Some(response);
            }
            self.admin.forget_session();
            self.run_for(Duration::from_secs(1));
        }
        None
    }
}

/// The value of a write that must not be acknowledged.
const NOT_ACKNOWLEDGED: &str = "0";
/// Limit on the attempts of a request that has to succeed.
const TRIES_MAX: usize = 20;
