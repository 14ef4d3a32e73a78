//! The chaos test: real nodes in their own processes and real faults. The check uses only the
//! responses that clients got.
//!
//! Shape: `servers` are the nodes and the network between them. `workers` write and read all the
//! time. `callers` write conditionally and take locks. The clients of `bank` make transactions.
//! `shoal::chaos` draws the faults, as for `shoal dev`. `history` checks the responses. After each
//! round all nodes must have recovered. At the end each node must be able to read everything.
//! Invariants: the test needs no privileges. It waits for conditions, never for a time. If a
//! condition never holds, the test runner ends the test and prints the last state. A seed gives the
//! same faults and the same random choices. But processes run at their own pace, so no two
//! histories are equal.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "nodes are real processes with files"
)]

mod bank;
mod callers;
pub mod history;
mod servers;
mod upgrade;
mod workers;

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use futures_util::future::{join_all, join4};
use shoal::chaos::recovery::is_whole;
use shoal::chaos::storm::{Fault, Round, Storm};
use shoal_client::{Client, KeyspaceLayout, KeyspaceSpec};
use shoal_sim::cluster::dice::Dice;
use shoal_sim::cluster::stage::{CONSISTENT, USUAL};

use self::bank::Bank;
use self::callers::SharedCalls;
use self::servers::Servers;
pub use self::upgrade::upgrade;
use self::workers::{KEYSPACE, Work, Worker, read};

/// The result of a chaos test.
#[derive(Clone, Debug)]
pub struct Report {
    /// Number of events by name.
    pub metrics: BTreeMap<String, usize>,
    /// The broken promises.
    pub findings: Vec<String>,
    /// The history of the transactions, for tests/porcupine.
    pub transactions: serde_json::Value,
}

/// Number of rounds in which each kind of fault happens once.
pub const ROUNDS_LEAST: usize = Fault::ALL.len();

/// Starts a cluster of `program`, runs this number of rounds with faults, and checks the responses
/// of all clients.
pub async fn play(seed: u64, rounds: usize, program: &Path) -> Report {
    let mut servers = Servers::start(NODES_COUNT, program).await;
    let (interval, calls_per_round) =
        if rounds > ROUNDS_LEAST { (1, BANK_CALLS_PER_ROUND) } else { (BANK_INTERVAL, 0) };
    let work = Work::default();
    live_through(seed, &mut servers, work, interval, async |dice, servers, probes, work, bank| {
        let mut storm = Storm::new(dice.number(), &Fault::ALL, NODES_COUNT);
        for round in 1..=rounds {
            let Round { first, second, lasting } = storm.round();
            for (node, fault) in [first].into_iter().chain(second) {
                println!("{fault} node{node}, for {lasting} operations");
                servers.inject(node, fault).await;
            }
            work.operations(lasting.into()).await;
            servers.heal().await;
            until_whole(probes, work).await;
            while bank.successes_count() < round * calls_per_round {
                work.operations(OPERATIONS_BETWEEN_LOOKS).await;
            }
        }
    })
    .await
}

/// Runs clients while `events` happen to the cluster, and checks the responses. `work` may have
/// earlier writes.
async fn live_through(
    seed: u64,
    servers: &mut Servers,
    work: Work,
    bank_interval: u64,
    events: impl AsyncFnOnce(&mut Dice, &mut Servers, &[Client], &Work, &Bank),
) -> Report {
    let mut dice = Dice::new(seed);
    let first = servers.client(Client::builder()).await;
    create(&first, KEYSPACE, SPEC).await;
    let mut callers = Vec::new();
    for _ in 0..CALLERS_COUNT {
        create(&first, callers::KEYSPACE, CONSISTENT).await;
        callers.push((servers.client(Client::builder()).await, dice.number()));
    }

    let mut workers = Vec::new();
    for number in 0..WORKERS_COUNT {
        let builder = Client::builder();
        let builder = if number % 3 == 0 { builder.sessionless() } else { builder };
        let client = servers.client(builder).await;
        workers.push(Worker::new(format!("client{number}"), client, dice.number(), &work).await);
    }
    let probes = join_all((0..servers.count()).map(|node| servers.client_of(node))).await;
    let bank = Bank::new();
    let happen = async {
        events(&mut dice, servers, &probes, &work, &bank).await;
        work.end();
    };
    let shared = SharedCalls::new();
    let transfer = callers
        .clone()
        .into_iter()
        .map(|(client, seed)| bank.call_randomly(client, !seed, &work, bank_interval));
    let call = callers.into_iter().map(|(client, seed)| shared.call_randomly(client, seed, &work));
    join4(
        happen,
        join_all(workers.into_iter().map(Worker::run)),
        join_all(call),
        join_all(transfer),
    )
    .await;
    let bank_findings = bank.close(&first).await;
    shared.read_all(&first).await;

    let places: Vec<_> = work.history().places().collect();
    join_all(probes.iter().enumerate().map(async |(node, probe)| {
        let keyspace = probe.keyspace(KEYSPACE).await.unwrap();
        for place in &places {
            while let seen @ (Err(_) | Ok(false)) =
                read(&keyspace, *place, &work, &format!("node{node}")).await
            {
                println!("node{node} does not show {place}: {seen:?}");
            }
        }
    }))
    .await;
    let mut metrics = work.history().metrics();
    let calls = shared.calls.into_inner().unwrap();
    for ending in calls.endings() {
        *metrics.entry(ending.into()).or_default() += 1;
    }
    for kind in bank.kinds() {
        *metrics.entry(kind.into()).or_default() += 1;
    }
    let findings = [work.findings(), calls.findings(), bank_findings].concat();
    let report = Report { metrics, findings, transactions: bank.history() };
    if !report.findings.is_empty() {
        println!("data and logs of the nodes are in {}", servers.keep_files().display());
    }
    report
}

async fn create(client: &Client, name: &str, spec: KeyspaceSpec) {
    while let Err(error) = client.keyspace(name).await {
        println!("no keyspace yet: {error}");
        let _ = client.create_keyspace(name, spec).await;
    }
}

/// Waits until every node serves, is connected to every other one, and has complete data.
async fn until_whole(probes: &[Client], work: &Work) {
    let mut last = String::new();
    while let Err(lacking) = is_whole(probes).await {
        if lacking != last {
            println!("the cluster has not recovered yet: {lacking}");
            last = lacking;
        }
        // Wait for a few operations first, because the clients need the processor, too.
        work.operations(OPERATIONS_BETWEEN_LOOKS).await;
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (what, times) in &self.metrics {
            writeln!(f, "  {times:>7} {what}")?;
        }
        self.findings.iter().try_for_each(|finding| writeln!(f, "BROKEN {finding}"))
    }
}

/// Each key is on three of the nodes, so one of them is left even if two nodes fail.
const NODES_COUNT: usize = 5;
/// Number of clients. Every third one works without a session.
const WORKERS_COUNT: usize = 6;
/// Number of clients that write conditionally.
const CALLERS_COUNT: usize = 4;
/// Operations of the workers between two transactions of such a client in a short test.
/// Transactions are costly.
const BANK_INTERVAL: u64 = 50;
/// A test of more than `ROUNDS_LEAST` rounds waits for this many successful calls of the bank per
/// round, on average.
const BANK_CALLS_PER_ROUND: usize = 70;
const OPERATIONS_BETWEEN_LOOKS: u64 = 10;
const SPEC: KeyspaceSpec = KeyspaceSpec { layout: KeyspaceLayout::Collection, ..USUAL };
