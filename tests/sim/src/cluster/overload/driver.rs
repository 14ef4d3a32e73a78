//! Runs the tasks of a hostile and an honest load against a cluster, and counts what they get.
//!
//! Shape: a task has one open request. After a failure it pauses for a fixed time, whatever the
//! node has asked for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use shoal_core::node::Principal;
use shoal_protocol::access::{Credential, Grant, LimitsChange, Proof, Right, Rights, token_hash};
use shoal_protocol::causality::Dot;
use shoal_protocol::client::{
    AccessRequest, ClientCall, ClientRequest, ClientResponse, SessionGrant,
};
use shoal_protocol::time::Instant;

use super::requests::{Dataset, Occasion, RequestKind};
use super::workloads::Load;
use super::{Phase, Served};
use crate::cluster::Sim;
use crate::cluster::paper::{is_at_rest, quiet_with};
use crate::cluster::world::{ClientMessage, Outcome, Outside, Wake, client_clock};

#[derive(Debug)]
pub(super) struct Driver {
    pub(super) sim: Sim,
    pub(super) dataset: Dataset,
    /// The hostile side, and the honest one.
    sides: [Party; 2],
    /// The running tasks. No number is used twice.
    tasks: BTreeMap<usize, Task>,
    tasks_count: usize,
    attempts_count: u64,
}

/// A credential, and what its tasks got in this period.
#[derive(Debug)]
struct Party {
    credential: Credential,
    latencies: Vec<Duration>,
    errors: BTreeMap<&'static str, u64>,
}

#[derive(Debug)]
struct Task {
    side: usize,
    load: Load,
    kind: RequestKind,
    client: usize,
    session: SessionGrant,
    round: usize,
    /// The time of the first attempt since the last success.
    began: Option<Instant>,
    cursor: Option<Bytes>,
}

impl Driver {
    /// Starts a cluster with the data that these loads need.
    pub(super) fn new(hostile: Load, honest: Load) -> Self {
        Self::prepared_for(
            hostile.tasks.iter().chain(honest.tasks).map(|(_, kind)| *kind).collect(),
        )
    }

    /// Starts a cluster with the data for these kinds of requests. Client 0 is a user of the
    /// hostile credential.
    pub(super) fn prepared_for(kinds: BTreeSet<RequestKind>) -> Self {
        let mut sim = quiet_with(NODES_COUNT, 0, |scenario| {
            scenario.is_loaded = true;
            scenario.storage.budget_bytes = 8 << 20;
            scenario.scrub_period_s = scenario.repair.scrub_period_s;
            // Queries are to use up the CPU. If their rows do not quite fit into the cache, the
            // figures depend on which pages it happens to keep.
            if kinds.contains(&RequestKind::Query) {
                scenario.page_cache_bytes = 1 << 20;
            }
        });
        while !(0..NODES_COUNT)
            .all(|node| sim.world.status(node).is_some_and(|said| is_at_rest(&said, NODES_COUNT)))
        {
            assert!(sim.world.now < Instant(0) + QUIET, "the cluster does not form");
            sim.run_for(Duration::from_millis(500));
        }

        let dataset = Dataset::create(&mut sim);
        let sides = ["hostile", "honest"].map(|name| Party::register(&mut sim, name));

        // The hostile tenant writes the data, so that no node has seen another one lately.
        sim.run_for(Duration::from_secs(2));
        sim.world.principals.insert(0, sides[0].user(0));
        sim.leave_session();
        for request in kinds.into_iter().flat_map(|kind| dataset.preparations(kind)) {
            sim.insist(0, &request).expect("a response").expect("the write succeeds");
        }
        sim.run_for(Duration::from_secs(12));
        sim.world.is_timed = true;
        Self { sim, dataset, sides, tasks: BTreeMap::new(), tasks_count: 0, attempts_count: 0 }
    }

    /// Lets the operator set the weight of the honest credential. No load may run yet.
    pub(super) fn set_honest_weight(&mut self, weight: u16) {
        self.sim.world.principals.insert(0, Arc::new(Principal::operator()));
        self.sim.leave_session();
        let change = LimitsChange { weight: Some(weight), ..LimitsChange::default() };
        let set = AccessRequest::SetLimits { name: self.sides[1].credential.name.clone(), change };
        self.sim
            .insist(0, &ClientRequest::Access(set))
            .expect("a response")
            .expect("the weight is stored");
    }

    pub(super) fn skip_dice(&mut self, count: u64) {
        for _ in 0..count {
            _ = self.sim.world.dice.seed();
        }
    }

    pub(super) fn start_hostile(&mut self, load: Load) {
        self.start(0, load);
    }

    /// Replaces the honest load.
    pub(super) fn start_honest(&mut self, load: Load) {
        self.start(1, load);
    }

    /// Lets the loads settle for half a period, and measures a whole one.
    pub(super) fn measure(&mut self, period: Duration) -> Phase {
        self.run_for(period / 2);
        for side in &mut self.sides {
            side.latencies.clear();
            side.errors.clear();
        }
        let before = self.sim.world.busy_times();
        self.run_for(period);
        self.sim.world.inspect();

        let worked =
            |(device, time)| (time - before.get(&device).copied().unwrap_or_default(), device);
        let (busy, device): (Duration, _) =
            self.sim.world.busy_times().into_iter().map(worked).max().expect("work");
        let hostile = self.served(0, period);
        let honest = self.served(1, period);
        Phase {
            hostile,
            honest,
            bottleneck: format!("{device:?}"),
            idle: 1.0 - busy.div_duration_f64(period),
        }
    }

    /// Stops all tasks, and checks that the nodes come to rest. Returns the broken rules.
    pub(super) fn finish(mut self) -> Vec<String> {
        self.tasks.clear();
        self.run_for(QUIET);
        self.sim.world.inspect();
        self.sim.world.check_open_calls();
        self.sim.world.check_rest();
        self.sim.world.findings
    }

    fn start(&mut self, side: usize, load: Load) {
        self.tasks.retain(|_, task| task.side != side);
        let world = &mut self.sim.world;
        let connect = |subject| {
            let client = world.principals.len();
            world.principals.insert(client, self.sides[side].user(subject));
            (client, world.grant_session(client, 0).expect("a session"))
        };
        let clients: Vec<_> = (0..load.subjects_count).map(connect).collect();

        let kinds = load.tasks.iter().flat_map(|(count, kind)| std::iter::repeat_n(*kind, *count));
        for (kind, (client, session)) in kinds.zip(clients.into_iter().cycle()) {
            let task =
                Task { side, load, kind, client, session, round: 0, began: None, cursor: None };
            self.tasks.insert(self.tasks_count, task);
            let after = world.dice.millis((0, 100));
            world.wake(after, Wake::Client(self.tasks_count));
            self.tasks_count += 1;
        }
    }

    fn run_for(&mut self, time: Duration) {
        let end = self.sim.world.now + time;
        while let Some(outside) = self.sim.world.next(end) {
            match outside {
                Outside::Wake(Wake::Client(task)) => self.send(task),
                Outside::Response { attempt, outcome, .. } => {
                    self.receive((attempt >> 32) as usize, *outcome)
                }
                Outside::Wake(_) => {}
            }
        }
    }

    fn send(&mut self, number: usize) {
        let (Some(task), world) = (self.tasks.get_mut(&number), &mut self.sim.world) else {
            return;
        };
        self.attempts_count += 1;
        let occasion = Occasion {
            task: number,
            round: task.round,
            dot: Dot { actor: task.session.actor, n: self.attempts_count },
            wall: client_clock(world.now, 0).wall,
            cursor: task.cursor.clone(),
        };
        task.round += 1;
        task.began.get_or_insert(world.now);

        let call =
            ClientCall::new(task.load.deadline_ms, self.dataset.request(task.kind, &occasion));
        let node = number % task.load.nodes_count;
        let attempt = (number as u64) << 32 | self.attempts_count;
        world.send_request(
            task.client,
            node,
            attempt,
            ClientMessage::Call(task.session, Box::new(call)),
        );
        if let Some(after) = task.load.hangs_up_after {
            world.plan_hang_up(after, node, task.client, task.session);
        }
    }

    fn receive(&mut self, number: usize, outcome: Outcome) {
        let (Some(task), world) = (self.tasks.get_mut(&number), &mut self.sim.world) else {
            return;
        };
        let results = match outcome {
            Outcome::Response(Ok(ClientResponse::Batch(items))) => items,
            Outcome::Response(result) => vec![result],
            Outcome::Welcome(_) | Outcome::NotSent | Outcome::Lost => return self.send(number),
        };

        let side = &mut self.sides[task.side];
        let latency = world.now.since(task.began.expect("the task has sent a request"));
        for result in results {
            match result {
                Ok(response) => {
                    side.latencies.push(latency);
                    task.began = None;
                    if let ClientResponse::Changes(changes) = response {
                        task.cursor = changes.cursor;
                    }
                }
                Err(error) => *side.errors.entry(error.code()).or_default() += 1,
            }
        }
        world.wake(
            if task.began.is_none() { task.load.pause } else { RETRY_AFTER },
            Wake::Client(number),
        );
    }

    fn served(&mut self, side: usize, period: Duration) -> Served {
        let Party { latencies, errors, .. } = &mut self.sides[side];
        latencies.sort_unstable();
        let oldest = self
            .tasks
            .values()
            .filter(|task| task.side == side)
            .filter_map(|task| task.began)
            .min();
        let open = oldest.map(|began| self.sim.world.now.since(began));
        let latency_max = open.max(latencies.last().copied()).unwrap_or_default();
        Served {
            per_s: latencies.len() as f64 / period.as_secs_f64(),
            latency_median: latencies.get(latencies.len() / 2).copied().unwrap_or(latency_max),
            latency_max,
            errors: errors.clone(),
        }
    }
}

impl Party {
    /// Registers a signing key whose users may read and write everything.
    fn register(sim: &mut Sim, name: &str) -> Self {
        let proof = Proof::SigningKey(token_hash(name));
        let grants = vec![Grant::everywhere(Right::Write)];
        let credential = Credential { name: name.into(), proof, grants, expires_at: None };
        let add = ClientRequest::Access(AccessRequest::Add(credential.clone()));
        sim.insist(0, &add).expect("a response").expect("the credential is stored");
        Self { credential, latencies: Vec::new(), errors: BTreeMap::new() }
    }

    fn user(&self, subject: usize) -> Arc<Principal> {
        let named = Principal::named(&self.credential.name, Some(&subject.to_string()));
        Arc::new(Principal {
            rights: Rights::of(&self.credential.grants),
            credential: Some(self.credential.id()),
            ..named
        })
    }
}

pub(super) const NODES_COUNT: usize = 3;
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// A time without requests after which a node remembers no client.
const QUIET: Duration = Duration::from_secs(35);
