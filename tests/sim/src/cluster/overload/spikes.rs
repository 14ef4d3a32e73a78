//! Spikes: whether an overload ends when its cause does.
//!
//! Shape: requests arrive at three times the capacity of the cluster, and then at half of it. The
//! clients behave like plain HTTP libraries: they close their connection long before the deadline,
//! and try again at once, also after `overloaded`. So they send twice the capacity for as long as
//! their attempts fail.
//! Source: docs/design/testing.md#fairness.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use shoal_protocol::causality::Dot;
use shoal_protocol::client::{ClientCall, ClientResponse, SessionGrant};

use super::driver::{Driver, NODES_COUNT};
use super::requests::{Occasion, RequestKind};
use crate::cluster::world::{ClientMessage, Outcome, Outside, client_clock};

/// A spike of one kind of request.
#[derive(Clone, Copy, Debug)]
pub struct Spike {
    pub name: &'static str,
    kind: RequestKind,
    /// So many open requests keep the cluster busy, and none times out. A multiple of the number of
    /// nodes.
    tasks_count: usize,
}

/// What the clients got during and after a spike.
#[derive(Clone, Debug)]
pub struct SpikeFigures {
    pub name: &'static str,
    pub capacity_per_s: usize,
    pub timeouts_count: usize,
    pub errors_count: usize,
    /// The seconds after the spike until the last one in which more than a tenth of the attempts
    /// failed.
    pub recovery_s: usize,
    /// Broken rules, such as an overload that does not end.
    pub findings: Vec<String>,
}

#[derive(Debug)]
struct RetryingClients {
    driver: Driver,
    spike: Spike,
    /// The attempts of one tick share a client, whose connections are closed together.
    clients: Vec<usize>,
    session: SessionGrant,
    attempts_count: u64,
    /// The open attempts, each with the number of earlier ones for its request.
    open: BTreeMap<u64, usize>,
    /// That number for each attempt of the next tick.
    due: Vec<usize>,
    served_count: usize,
    timeouts_count: usize,
    errors_count: usize,
}

impl Spike {
    /// Measures the capacity, and runs the spike. Each small `seed` gives other delays.
    ///
    /// # Panics
    /// If the cluster does not form, or refuses the data that the requests need.
    #[must_use]
    pub fn measure(&self, seed: u64) -> SpikeFigures {
        let mut clients = RetryingClients::new(*self, seed);
        // The first second fills the caches.
        clients.saturate();
        let capacity_per_s = clients.saturate();
        for _ in 0..SPIKE_S {
            clients.offer(3 * capacity_per_s);
        }

        let mut after_s = 0;
        let mut recovery_s = 0;
        while after_s < recovery_s + HEALTHY_S && recovery_s <= RECOVERY_S_MAX {
            after_s += 1;
            if !clients.offer(capacity_per_s / 2) {
                recovery_s = after_s;
            }
        }

        let RetryingClients { driver, timeouts_count, errors_count, .. } = clients;
        let mut findings = driver.finish();
        if recovery_s > RECOVERY_S_MAX {
            findings.push(format!("the overload goes on {RECOVERY_S_MAX} s after the spike"));
        }
        SpikeFigures {
            name: self.name,
            capacity_per_s,
            timeouts_count,
            errors_count,
            recovery_s,
            findings,
        }
    }
}

impl RetryingClients {
    fn new(spike: Spike, seed: u64) -> Self {
        let mut driver = Driver::prepared_for([spike.kind].into());
        driver.skip_dice(seed);
        let world = &mut driver.sim.world;
        let principal = world.principals[&0].clone();
        let first = world.principals.len();
        let clients: Vec<usize> = (first..first + 2 * TICKS_PER_S).collect();
        world.principals.extend(clients.iter().map(|client| (*client, principal.clone())));
        let session = world.grant_session(first, 0).expect("a session");

        let (attempts_count, open, due, served_count, timeouts_count, errors_count) =
            Default::default();
        Self {
            driver,
            spike,
            clients,
            session,
            attempts_count,
            open,
            due,
            served_count,
            timeouts_count,
            errors_count,
        }
    }

    /// Keeps a fixed number of requests open for a second. Returns how many were served.
    fn saturate(&mut self) -> usize {
        self.served_count = 0;
        for _ in 0..TICKS_PER_S {
            self.tick(self.spike.tasks_count - self.open.len() - self.due.len());
        }
        self.served_count
    }

    /// Begins `count` requests within a second. Returns whether nine of ten attempts that ended
    /// meanwhile were served.
    fn offer(&mut self, count: usize) -> bool {
        self.driver.sim.world.prolong();
        let failed_count = self.timeouts_count + self.errors_count;
        self.served_count = 0;
        for tick in 0..TICKS_PER_S {
            self.tick(count * (tick + 1) / TICKS_PER_S - count * tick / TICKS_PER_S);
        }
        self.served_count > 9 * (self.timeouts_count + self.errors_count - failed_count)
    }

    /// Sends the retries and `new_count` further requests, and runs the cluster until the next
    /// tick.
    fn tick(&mut self, new_count: usize) {
        self.clients.rotate_left(1);
        let world = &mut self.driver.sim.world;
        let client = self.clients[0];
        for earlier_count in self.due.drain(..).chain(std::iter::repeat_n(0, new_count)) {
            self.attempts_count += 1;
            self.open.insert(self.attempts_count, earlier_count);
            let task = self.attempts_count as usize % self.spike.tasks_count;
            let dot = Dot { actor: self.session.actor, n: self.attempts_count };
            let occasion = Occasion {
                task,
                round: 0,
                dot,
                wall: client_clock(world.now, 0).wall,
                cursor: None,
            };
            let request = self.driver.dataset.request(self.spike.kind, &occasion);
            let message =
                ClientMessage::Call(self.session, Box::new(ClientCall::new(DEADLINE_MS, request)));
            world.send_request(client, task % NODES_COUNT, self.attempts_count, message);
        }
        for node in 0..NODES_COUNT {
            world.plan_hang_up(TIMEOUT, node, client, self.session);
        }

        let end = world.now + Duration::from_secs(1) / TICKS_PER_S as u32;
        while let Some(outside) = self.driver.sim.world.next(end) {
            if let Outside::Response { attempt, outcome, .. } = outside {
                self.receive(attempt, *outcome);
            }
        }
    }

    fn receive(&mut self, attempt: u64, outcome: Outcome) {
        let Some(earlier_count) = self.open.remove(&attempt) else { return };
        match outcome {
            Outcome::Response(Ok(ClientResponse::Batch(items)))
                if items.iter().any(Result::is_err) =>
            {
                self.errors_count += 1;
            }
            Outcome::Response(Ok(_)) => {
                self.served_count += 1;
                return;
            }
            Outcome::Response(Err(_)) | Outcome::Welcome(_) | Outcome::NotSent => {
                self.errors_count += 1
            }
            Outcome::Lost => self.timeouts_count += 1,
        }
        if earlier_count + 1 < ATTEMPTS_COUNT_MAX {
            self.due.push(earlier_count + 1);
        }
    }
}

impl SpikeFigures {
    /// The head of a table whose rows are displayed figures.
    pub const HEAD: &str = "spike             capacity/s  timeouts    errors  recovery s";
}

impl fmt::Display for SpikeFigures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, capacity_per_s, timeouts_count, errors_count, recovery_s, findings } =
            self;
        write!(
            f,
            "{name:<17} {capacity_per_s:>10} {timeouts_count:>9} {errors_count:>9} {recovery_s:>11}"
        )?;
        findings.iter().try_for_each(|finding| write!(f, "\nBROKEN {finding}"))
    }
}

/// Those with the fewest requests come first.
pub static SPIKES: [Spike; 7] = [
    Spike { name: "spike-scans", kind: RequestKind::Scan, tasks_count: 24 },
    Spike { name: "spike-queries", kind: RequestKind::KeyspaceQuery, tasks_count: 12 },
    Spike { name: "spike-batches", kind: RequestKind::Batch, tasks_count: 12 },
    Spike { name: "spike-conditional", kind: RequestKind::ConditionalAdd, tasks_count: 600 },
    Spike { name: "spike-writes", kind: RequestKind::SmallWrite, tasks_count: 900 },
    Spike { name: "spike-watches", kind: RequestKind::Watch, tasks_count: 900 },
    Spike { name: "spike-reads", kind: RequestKind::SmallRead, tasks_count: 900 },
];

const TICKS_PER_S: usize = 50;
const TIMEOUT: Duration = Duration::from_secs(1);
const ATTEMPTS_COUNT_MAX: usize = 4;
/// The default of the JSON API.
const DEADLINE_MS: u32 = 10_000;
const SPIKE_S: usize = 3;
/// A run ends after so many good seconds in a row.
const HEALTHY_S: usize = 3;
/// Replicas can work for the requests of the spike until their deadline.
const RECOVERY_S_MAX: usize = 15;
