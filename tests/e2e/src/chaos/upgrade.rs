//! Upgrades a cluster from another program to this build, by docs/runbooks/upgrading.md.
//!
//! Shape: if both programs speak one version of the protocol, the nodes are replaced one by one
//! while clients work. Otherwise all nodes stop. This build's client cannot talk to the old nodes
//! then, so the old program's commands make the earlier writes. Both kinds of writes go into one
//! history, and to the same places.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::Value;
use shoal_sim::cluster::dice::Dice;

use super::history::{Change, Fate, Kind, Place};
use super::servers::Servers;
use super::workers::{KEY, KEYSPACE, Work};
use super::{BANK_INTERVAL, Report, live_through, until_whole};
use crate::programs::beside;

/// Starts a cluster with the program `from`, upgrades it to this build, and goes back. Checks the
/// responses of all clients.
pub async fn upgrade(seed: u64, from: &Path) -> Report {
    let mut servers = Servers::start(NODES_COUNT, from).await;
    let own = beside("shoal");
    match servers.try_run(&own, &["status"]).await {
        Ok(_) => roll(seed, &mut servers, from, &own).await,
        Err(error) => {
            assert!(names_both_versions(&error), "{error}");
            stop_all(seed, &mut servers, from, &own).await
        }
    }
}

/// Upgrades, goes back, and upgrades again, one node after the other.
async fn roll(seed: u64, servers: &mut Servers, old: &Path, new: &Path) -> Report {
    let work = Work::default();
    live_through(seed, servers, work, BANK_INTERVAL, async |_, servers, probes, work, _| {
        for program in [new, old, new] {
            for node in 0..NODES_COUNT {
                println!("node{node} is replaced by {}", program.display());
                servers.stop(node).await;
                work.operations(OPERATIONS_WITHOUT_A_NODE).await;
                servers.install(node, program);
                servers.start_again(node);
                until_whole(probes, work).await;
            }
        }
    })
    .await
}

/// Upgrades to another version of the protocol, and goes back by a backup.
async fn stop_all(seed: u64, servers: &mut Servers, old: &Path, new: &Path) -> Report {
    println!("the programs have no common protocol version, so all nodes stop");
    let work = Work::default();
    let mut writer =
        OldWriter { program: old, work: &work, dice: Dice::new(seed), own: Vec::new() };
    writer.create_keyspaces(servers).await;
    writer.write(servers).await;
    // The last node misses some writes, which the new program must repair.
    servers.stop(2).await;
    writer.write(servers).await;
    let before = records(servers, old).await;

    servers.run(old, &["backup", "init", REPOSITORY]).await;
    servers.run(old, &["backup", "create", REPOSITORY]).await;
    let listed = servers.run(old, &["backup", "list", REPOSITORY, "--json"]).await;
    servers.stop(0).await;
    servers.stop(1).await;
    check_mixed_nodes(servers, old, new).await;
    start_all(servers, new).await;
    assert_eq!(records(servers, new).await, before, "the upgrade has changed the content");

    let report = live_through(seed, servers, work, BANK_INTERVAL, async |_, _, probes, work, _| {
        until_whole(probes, work).await;
        work.operations(OPERATIONS_AFTER_THE_UPGRADE).await;
    })
    .await;
    if !report.findings.is_empty() {
        return report;
    }
    // Backups go on in the same repository.
    servers.run(new, &["backup", "create", REPOSITORY]).await;
    servers.run(new, &["backup", "verify", REPOSITORY]).await;

    println!("going back to {}", old.display());
    for node in 0..NODES_COUNT {
        servers.stop(node).await;
        let config = format!("node{node}.toml");
        let start = ["server", "--config", &config, "--until-stdin-closes"];
        let refusal = servers.try_run(old, &start).await.expect_err("the old program has started");
        assert!(refusal.contains("error[data_dir]") && refusal.contains("has format"), "{refusal}");
        servers.wipe(node);
    }
    start_all(servers, old).await;
    let listed: Value = serde_json::from_str(&listed).unwrap();
    let backup = listed["id"].as_str().unwrap();
    servers.run(old, &["restore", REPOSITORY, "--backup", backup]).await;
    assert_eq!(records(servers, old).await, before, "the backup has another content");
    report
}

/// Starts a new node beside an old one, as an operator does who has forgotten one. Checks that each
/// refuses the other and its clients with the reason, and stops them again.
async fn check_mixed_nodes(servers: &mut Servers, old: &Path, new: &Path) {
    let programs = [new, old];
    for (node, program) in programs.into_iter().enumerate() {
        servers.install(node, program);
        servers.start_again(node);
    }

    for (node, program) in programs.into_iter().enumerate() {
        let address = servers.address(node).to_string();
        let members = loop {
            let has_met = names_both_versions(&servers.log(node));
            match servers.try_run(program, &["--via", &address, "members", "--json"]).await {
                Ok(members) if has_met => break members,
                seen => println!("node{node} has not refused the other node yet: {seen:?}"),
            }
        };
        let members: Vec<Value> = serde_json::from_str(&members).unwrap();
        for member in members.iter().filter(|member| member["name"] != format!("node{node}")) {
            assert!(member["linked"] == false && member["state"] != "alive", "{member}");
        }

        let other = programs[1 - node];
        let refusal = servers.try_run(other, &["--via", &address, "status"]).await;
        assert!(refusal.as_ref().is_err_and(|error| names_both_versions(error)), "{refusal:?}");
    }
    servers.stop(0).await;
    servers.stop(1).await;
}

fn names_both_versions(error: &str) -> bool {
    error.contains("incompatible: this node supports protocol versions")
}

/// Starts all nodes with `program`, and waits until the cluster has all its replicas.
async fn start_all(servers: &mut Servers, program: &Path) {
    for node in 0..NODES_COUNT {
        servers.install(node, program);
        servers.start_again(node);
    }
    let is_whole = |members: &str| {
        let members: Vec<Value> = serde_json::from_str(members).unwrap();
        let serves = |member: &&Value| {
            member["linked"] == true
                && member["in_layout"] == true
                && member["catching_up"] == false
        };
        members.iter().filter(serves).count() == NODES_COUNT
    };
    for node in 0..NODES_COUNT {
        let address = servers.address(node).to_string();
        let arguments = ["--via", &address, "members", "--json"];
        while !servers.try_run(program, &arguments).await.is_ok_and(|members| is_whole(&members)) {}
    }
}

/// Returns the records of the keyspaces that the old program has written.
async fn records(servers: &Servers, program: &Path) -> BTreeSet<String> {
    let mut records = BTreeSet::new();
    for keyspace in [KEYSPACE, "docs", "stock"] {
        for line in servers.run(program, &["export", keyspace]).await.lines() {
            let mut record: Value = serde_json::from_str(line).unwrap();
            // Siblings have no fixed order.
            if let Some(Value::Array(siblings)) = record.get_mut("values") {
                siblings.sort_by_key(Value::to_string);
            }
            records.insert(format!("{keyspace} {record}"));
        }
    }
    records
}

/// Writes with the commands of the old program.
struct OldWriter<'a> {
    program: &'a Path,
    work: &'a Work,
    dice: Dice,
    /// Elements whose additions were acknowledged, and that were not removed.
    own: Vec<(Place, i64)>,
}

impl OldWriter<'_> {
    async fn create_keyspaces(&self, servers: &Servers) {
        for arguments in [
            &["keyspace", "create", KEYSPACE, "--conflict", "siblings"][..],
            &["keyspace", "create", "docs", "--conflict", "delete_wins"],
            &["keyspace", "create", "stock", "--consistent"],
        ] {
            servers.run(self.program, arguments).await;
        }
    }

    async fn write(&mut self, servers: &Servers) {
        for _ in 0..OLD_WRITES_COUNT {
            if self.dice.percent(15) && !self.own.is_empty() {
                let (place, element) = self.own.swap_remove(self.dice.index(self.own.len()));
                self.apply(servers, place, Change::Remove(element)).await;
                continue;
            }
            let kind =
                self.dice.pick(&[Kind::Register, Kind::Set, Kind::Collection, Kind::Counter]);
            let place = Place { kind, number: 0 };
            let number = self.work.history().now().cast_signed();
            let change =
                if kind == Kind::Counter { Change::Count(number) } else { Change::Add(number) };
            if self.apply(servers, place, change).await
                && matches!(kind, Kind::Set | Kind::Collection)
            {
                self.own.push((place, number));
            }
        }

        // The history has no documents and no consistent keys. Their records are compared instead.
        for arguments in [
            &["put", "docs/posts/1", r#"{"views":10,"tags":["a"]}"#, "--document"][..],
            &["patch", "docs/posts/1", "--add", "views=5", "--set-add", "tags=b"],
            &["add", "stock/shelf/lamp", "3"],
        ] {
            servers.run(self.program, arguments).await;
        }
    }

    /// Performs a write and records it. Returns whether it was acknowledged.
    async fn apply(&self, servers: &Servers, place: Place, change: Change) -> bool {
        let collection = format!("{KEYSPACE}/{place}");
        let command = match (place.kind, change) {
            (Kind::Register, Change::Add(n)) => format!("put {collection}/{KEY} [{n}] --blind"),
            (Kind::Set, Change::Add(n)) => format!("set add {collection}/{KEY} --int {n}"),
            (Kind::Set, Change::Remove(n)) => format!("set remove {collection}/{KEY} --int {n}"),
            (Kind::Collection, Change::Add(n)) => format!("put {collection}/{n} {n}"),
            (Kind::Collection, Change::Remove(n)) => format!("del {collection}/{n}"),
            (Kind::Counter, Change::Count(n)) => format!("counter add {collection}/{KEY} {n}"),
            _ => unreachable!("the writer draws no such change"),
        };
        let write = self.work.history().begin_write(place, change);
        let arguments: Vec<_> = command.split(' ').collect();
        let done = servers.try_run(self.program, &arguments).await;
        match &done {
            Ok(_) => self.work.history().end_write(write, Fate::Acknowledged),
            // The outcome stays unknown.
            Err(error) => println!("{command}: {error}"),
        }
        done.is_ok()
    }
}

/// The smallest cluster in which each key has a quorum while one node is replaced.
const NODES_COUNT: usize = 3;
const OPERATIONS_WITHOUT_A_NODE: u64 = 100;
/// Enough for the workers to go through the places of the old program, and on to new ones.
const OPERATIONS_AFTER_THE_UPGRADE: u64 = 600;
/// Writes of the old program with all nodes, and again without one. A quarter of them add a sibling
/// to one register, which must stay below its limit.
const OLD_WRITES_COUNT: usize = 50;
/// The directory of the backups.
const REPOSITORY: &str = "repository";
