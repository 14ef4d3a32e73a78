//! The end of a history: the faults stop, operations with unknown outcomes are repeated, and every
//! key is read once from all replicas. Then the replicas are compared.
//!
//! Rules: all nodes serve again and believe each other alive. Every repeated operation gets a
//! definite outcome. All replicas of a key have equal bytes. Nothing is missing that was
//! acknowledged or shown. A final loss of power changes nothing.

use std::time::Duration;

use shoal_protocol::client::{
    ClientRequest, ClientResponse, DataRequest, Get, Got, MemberStatus, Row, Scan, ScanScope,
    Status,
};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::NodeId;
use shoal_protocol::object::{Object, View};
use shoal_protocol::peer::{PeerResponse, Refusal};
use shoal_protocol::time::WallTime;

use super::client::Client;
use super::faults::Act;
use super::history::BegunRead;
use super::mutant::Mutant;
use super::world::ANTI_ENTROPY_PERIOD;
use super::{Sim, oracle};

impl Sim {
    /// Ends all faults, and checks the result of the history.
    pub(super) fn end(&mut self) {
        for client in self.clients.iter_mut() {
            client.stop();
        }
        let all = (0..self.world.nodes()).filter_map(|node| self.world.status(node));
        if all.map(|status| metric(&status, "hints_refused")).sum::<u64>() > 0 {
            self.world.count("hints refused");
        }

        if self.scenario.lasting_fault && self.scenario.nodes == 3 {
            self.demand_progress_of_two();
        }
        let keeps_hints = self.scenario.handoff.hint_bytes_max > 0;
        if self.scenario.nodes == 5
            && self.scenario.newcomers == 0
            && self.scenario.loser.is_none()
            && keeps_hints
        {
            self.demand_handoff();
        }

        self.calm();
        if !self.see_leavers_off() || !self.wait_until_serving() {
            return;
        }
        // After this time every earlier message has arrived or is lost, and every deadline has
        // passed.
        self.run_for(Duration::from_secs(10));
        self.world.inspect();
        if !self.settle_unknown() {
            return;
        }
        self.settle_numbered();
        if !self.await_handoff() {
            return;
        }
        self.converge_without_reads();

        let Some(objects) = self.read_everything() else { return };
        self.run_for(Duration::from_secs(3));
        let held = self.compare_replicas();
        for (key, object) in objects.iter().enumerate() {
            oracle::judge(&mut self.world, &self.history, key, object);
            if held[key].as_ref().is_some_and(|held| held != object) {
                self.world.find(
                    "convergence",
                    format!("{:?}: reads show other content", self.history.keys[key].place),
                );
            }
        }

        self.check_numbered();
        self.scan_everything(&objects);
        self.check_watches(&objects);
        self.world.check_open_calls();
        if self.scenario.rots {
            self.rot(&objects);
        }
        self.check_keyspaces();
        self.check_swept();
        if self.scenario.dark_end {
            self.lose_power(&held);
        }
        self.check_clocks();
        self.world.inspect();
    }

    /// Checks that all replicas become equal although no client reads.
    fn converge_without_reads(&mut self) {
        // In these mutants there is no anti-entropy, so only reads repair them.
        if matches!(self.world.mutant, Some(Mutant::NoRepair | Mutant::LimitInMerge)) {
            return;
        }
        let until = self.world.now + 2 * ANTI_ENTROPY_PERIOD;
        while self.world.now < until {
            if self.probe_replicas().iter().all(|responses| Self::is_one(responses))
                && self.is_refilled()
            {
                self.world.count("equal without reads");
                return;
            }
            self.run_for(Duration::from_secs(3));
        }
        self.compare_replicas();
        if !self.is_refilled() {
            self.world
                .find("wiped", "a new store did not pull what its node holds from all others");
        }
    }

    /// Returns whether a node that lost its disk has since compared each of its partitions with all
    /// other holders, and found no difference.
    fn is_refilled(&self) -> bool {
        let status = self.scenario.loser.and_then(|node| self.world.status(node));
        status.is_none_or(|status| {
            metric(&status, "repair_partitions_never_clean") == 0 && !status.members[0].catching_up
        })
    }

    /// Returns whether all replicas that hold an object hold the same one.
    fn is_one(responses: &[Option<PeerResponse>]) -> bool {
        let mut states = responses
            .iter()
            .flatten()
            .filter(|response| matches!(response, PeerResponse::State { .. }));
        let first = states.next();
        states.all(|state| Some(state) == first)
    }

    /// Removes every node that is to leave, and waits until the cluster allows it.
    pub(super) fn see_leavers_off(&mut self) -> bool {
        self.give_up_lost_region();
        for node in self.scenario.leavers.clone() {
            let until = self.world.now + SERVE_MAX;
            while !self.let_any_leave(node) {
                if self.world.now > until {
                    self.world.find(
                        "progress",
                        format!("node {node} may not leave, long after the faults stopped"),
                    );
                    self.tell_standings();
                    return false;
                }
                self.run_for(Duration::from_secs(1));
            }
        }
        true
    }

    pub(super) fn let_any_leave(&mut self, node: usize) -> bool {
        let via = self.world.dice.index(self.world.nodes());
        self.let_leave(via, node)
    }

    /// Adds every node's state to the findings.
    fn tell_standings(&mut self) {
        for node in 0..self.world.nodes() {
            let standing = self.world.standing(node);
            self.world.find("progress", format!("node {node} {standing}"));
        }
    }

    pub(super) fn wait_until_serving(&mut self) -> bool {
        let leavers: Vec<NodeId> =
            self.scenario.leavers.iter().map(|node| self.world.id(*node)).collect();
        // All nodes must reach each other again, even those that had declared each other down.
        let is_well = |status: Status, nodes| {
            status.serving.is_ok()
                && status.under_replicated_partitions == 0
                && status.members.len() == nodes
                && status.members.iter().all(MemberStatus::is_reachable)
                && status.members.iter().all(|member| !member.catching_up)
                && status
                    .members
                    .iter()
                    .all(|member| member.in_layout != leavers.contains(&member.endpoint.node))
                && status.metrics.iter().any(|metric| *metric == ("layouts".to_owned(), 1))
        };
        let all_serve = |sim: &Self| {
            let nodes = sim.world.survivors();
            nodes.iter().all(|node| {
                sim.world.status(*node).is_some_and(|status| is_well(status, nodes.len()))
            })
        };

        let until = self.world.now + SERVE_MAX;
        // Computing a status takes time, so it is not done after every event.
        while !all_serve(self) {
            if self.world.now > until {
                self.world.find(
                    "progress",
                    "not all nodes serve, reach each other and are synced under one layout",
                );
                self.tell_standings();
                return false;
            }
            self.run_for(Duration::from_millis(100));
        }
        true
    }

    /// Repeats operations until none has an unknown outcome.
    fn settle_unknown(&mut self) -> bool {
        for _ in 0..ROUNDS_MAX {
            if !self.clients.iter().any(Client::has_unknown) {
                return true;
            }
            for client in &mut self.clients {
                client.repeat_all(&mut self.world, &mut self.history);
            }
            self.run_for(Duration::from_secs(5));
        }
        self.world.find("progress", "operations stay unknown, long after the faults stopped");
        false
    }

    /// Reads every key once from all its replicas, each key through a random node.
    fn read_everything(&mut self) -> Option<Vec<Object>> {
        let mut objects = Vec::new();
        for key in 0..self.history.keys.len() {
            let get = Get {
                place: self.history.keys[key].place.clone(),
                r: Some(self.history.space_of(key).n),
                min_ctx: None,
                level: None,
            };
            let (get, got) = self.read_patiently(get)?;
            let floor = self.history.floor(key, get.r);
            objects.push(self.history.got(
                &mut self.world,
                BegunRead { key, floor: &floor },
                &get,
                &got,
            ));
        }
        Some(objects)
    }

    /// Reads a key, and tries again after errors. By now every replica must respond, also one that
    /// lost its disk.
    pub(super) fn read_patiently(&mut self, get: Get) -> Option<(Get, Got)> {
        let mut last: Option<Result<ClientResponse, RequestError>> = None;
        let nodes = if self.scenario.is_confined() {
            self.world.owners(&get.place)
        } else {
            self.world.survivors()
        };
        for _ in 0..5 {
            let node = self.world.dice.pick(&nodes);
            last = self.request(
                node,
                ClientRequest::Data(DataRequest::Get(get.clone())),
                Duration::from_secs(3),
            );
            if let Some(Ok(ClientResponse::Got(got))) = last {
                return Some((get, got));
            }
        }
        self.world.find(
            "progress",
            format!("{:?} cannot be read, long after the faults stopped: {last:?}", get.place),
        );
        None
    }

    /// Returns the object of every key; `None` if its replicas differ, which is also reported.
    pub(super) fn compare_replicas(&mut self) -> Vec<Option<Object>> {
        let probed = self.probe_replicas();
        probed.iter().enumerate().map(|(key, responses)| self.compare(key, responses)).collect()
    }

    /// Asks every node's replica for every key, without a coordinator.
    fn probe_replicas(&mut self) -> Vec<Vec<Option<PeerResponse>>> {
        let nodes = self.world.nodes();
        let mut requests = Vec::new();
        for key in 0..self.history.keys.len() {
            let place = self.history.keys[key].place.clone();
            requests
                .push((0..nodes).map(|node| self.world.probe(node, &place)).collect::<Vec<_>>());
        }
        self.run_for(Duration::from_secs(2));
        let responses = |requests: Vec<_>| {
            requests.into_iter().map(|request| self.world.probed(request)).collect()
        };
        requests.into_iter().map(responses).collect()
    }

    fn compare(&mut self, key: usize, responses: &[Option<PeerResponse>]) -> Option<Object> {
        let place = self.history.keys[key].place.clone();
        let mut states = Vec::new();
        for response in responses {
            match response {
                Some(PeerResponse::Refused(Refusal::NotReplica)) => {}
                Some(PeerResponse::State { object, digest }) => {
                    states.push((object.clone(), *digest))
                }
                other => self
                    .world
                    .find("progress", format!("a replica does not show {place:?}: {other:?}")),
            }
        }
        if states.len() != usize::from(self.history.space_of(key).n) {
            self.world.find("placement", format!("{place:?} has {} replicas", states.len()));
        }
        if states.windows(2).any(|pair| pair[0] != pair[1]) {
            let objects: Vec<_> = states.iter().map(|(bytes, _)| Object::decode(bytes)).collect();
            self.world.find("convergence", format!("replicas of {place:?} differ: {objects:#?}"));
            return None;
        }
        let (bytes, _) = states.first()?;
        Some(Object::decode(bytes).expect("nodes hold canonical objects"))
    }

    /// Checks that scans show exactly the same as reads.
    fn scan_everything(&mut self, objects: &[Object]) {
        for space in 0..self.history.spaces.len() {
            let keys: Vec<usize> =
                (0..objects.len()).filter(|key| self.history.keys[*key].space == space).collect();
            let conflict = self.history.spaces[space].spec.conflict();
            let class = self.history.spaces[space].spec.class;
            let live = |key: &usize| objects[*key].view(conflict, WallTime(0)) != View::Absent;
            let mut expected: Vec<_> = keys.iter().filter(|key| live(key)).copied().collect();

            let mut indexes: Vec<u16> = keys
                .iter()
                .map(|key| self.history.keys[*key].place.partition(class).index)
                .collect();
            indexes.sort_unstable();
            indexes.dedup();
            for index in indexes {
                let Some(rows) = self.scan_patiently(space, index) else { return };
                for row in rows {
                    let at = expected.iter().position(|key| {
                        let place = &self.history.keys[*key].place;
                        place.key == row.key
                            && place.collection == row.collection
                            && objects[*key].encode() == row.object
                    });
                    match at {
                        Some(at) => drop(expected.remove(at)),
                        None => {
                            let scanned = Object::decode(&row.object);
                            let read = keys
                                .iter()
                                .filter(|key| self.history.keys[**key].place.key == row.key);
                            let read: Vec<&Object> = read.map(|key| &objects[*key]).collect();
                            self.world.find(
                                "scan",
                                format!("{:?} is {scanned:?}, reads show {read:?}", row.key),
                            );
                        }
                    }
                }
            }

            if !expected.is_empty() {
                self.world.find("scan", format!("rows missing at the end: {expected:?}"));
            }
        }
    }

    /// Returns all rows of a partition. Each page is read through a random node.
    fn scan_patiently(&mut self, space: usize, index: u16) -> Option<Vec<Row>> {
        let mut scan = Scan {
            keyspace: self.history.spaces[space].id,
            scope: ScanScope::Partition(index),
            prefix: bytes::Bytes::new(),
            cursor: None,
            reverse: self.world.dice.percent(50),
            limit: self.world.dice.pick(&[1, 2, 100]),
            values: true,
            r: None,
            from: None,
            to: None,
            level: None,
        };

        let mut rows = Vec::new();
        for _ in 0..30 {
            let node = self.world.dice.index(self.world.nodes());
            let response = self.request(
                node,
                ClientRequest::Data(DataRequest::Scan(scan.clone())),
                Duration::from_secs(3),
            );
            if let Some(Ok(ClientResponse::Page(page))) = response
                && page.complete
            {
                rows.extend(page.rows);
                if page.cursor.is_none() {
                    return Some(rows);
                }
                scan.cursor = page.cursor;
            }
        }
        self.world.find("progress", "a partition cannot be scanned, long after the faults stopped");
        None
    }

    /// Cuts the power of all machines at once, and checks that they lost nothing.
    fn lose_power(&mut self, before: &[Option<Object>]) {
        for node in 0..self.world.nodes() {
            self.world.act(Act::Crash(node));
        }
        for node in 0..self.world.nodes() {
            self.world.act(Act::Boot(node));
        }
        if !self.wait_until_serving() {
            return;
        }
        self.run_for(Duration::from_secs(2));
        let after = self.compare_replicas();
        for (key, (before, after)) in before.iter().zip(after).enumerate() {
            if *before != after {
                let place = &self.history.keys[key].place;
                self.world.find("durability", format!("{place:?} has changed in a loss of power"));
            }
        }
    }
}

/// Returns a metric of a node's status.
pub(super) fn metric(status: &Status, name: &str) -> u64 {
    status.metrics.iter().find(|(found, _)| found == name).map_or(0, |(_, value)| *value)
}

/// Time after the last fault in which all nodes must serve again.
const SERVE_MAX: Duration = Duration::from_secs(120);
/// Limit on the rounds in which unknown operations are repeated. A round leaves time for every
/// attempt.
const ROUNDS_MAX: usize = 12;
