//! Histories of real nodes in which a day lasts seconds, so that the nodes purge tombstones while
//! all faults happen.
//!
//! Shape: the users of `crate::days` work for some weeks. In addition to the faults of the
//! scenario, nodes stay down for days, or the network is split for days while both sides take
//! sloppy writes and writes with one ack. Then the faults end, some keys are deleted, and all
//! actors end.
//! Rules: each read shows what `crate::days` expects. At the end the horizon moves again, the
//! replicas are equal, and no tombstone is left.

use std::time::Duration;

use shoal_client::session::{BoundOperation, Observed};
use shoal_core::gc::GcConfig;
use shoal_protocol::address::Place;
use shoal_protocol::client::{
    ClientCall, ClientRequest, ClientResponse, DataRequest, Get, KeyspaceLayout, LoadPage, Operate,
    QuorumMode, SessionGrant,
};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::Actor;
use shoal_protocol::object::{Limits, Object, Operation};
use shoal_protocol::peer::PeerResponse;
use shoal_protocol::region::Level;
use shoal_protocol::time::{Day, Now};

use super::Sim;
use super::dice::Dice;
use super::faults::Act;
use super::scenario::{COLLECTION, Scenario};
use super::world::{ClientMessage, Outcome as Ending, client_clock};
use crate::days::{Cluster, Key, Kind, Outcome, Users};

impl Scenario {
    /// Makes days short, spreads the faults of the mix over them, and lets nodes stay down for
    /// days.
    pub fn shorten_days(&mut self, dice: &mut Dice) {
        self.tombstone_gc = GcConfig { day_ms: dice.pick(&[2_000, 3_000, 5_000]) };
        self.limits = Limits::default();
        self.rots = false;
        self.keyspaces.truncate(2);
        for at in self.planned_times() {
            *at *= 8;
        }
        self.faults.pause_ms = dice.pick(&[(200, 2_000), (2_000, 10_000), (5_000, 20_000)]);

        // A second process would take the place of an original that is down.
        let day_ms = self.tombstone_gc.day_ms as u64;
        for _ in 0..if self.duplicates.is_empty() { dice.between(1, 3) } else { 0 } {
            let node = dice.index(self.nodes);
            let from = dice.millis((2 * day_ms, (WORK_DAYS - 6) * day_ms));
            let until = from + dice.millis((2 * day_ms, 14 * day_ms));
            let links = self.draw_split(dice, node);
            self.script.extend(if dice.percent(30) {
                [(from, Act::Lose(node)), (until, Act::Return(node))]
            } else {
                [(from, Act::Stop(links.clone())), (until, Act::Free(links))]
            });
        }
    }

    /// Returns the links that cut a node off, alone or with a second one.
    pub(super) fn draw_split(&self, dice: &mut Dice, node: usize) -> Vec<(usize, usize)> {
        let side = [node, if dice.percent(50) { node } else { dice.index(self.nodes) }];
        let pairs =
            (0..self.hosts()).flat_map(|one| (0..self.hosts()).map(move |other| (one, other)));
        pairs.filter(|(one, other)| side.contains(one) != side.contains(other)).collect()
    }

    /// Returns whether no disk loses data. Otherwise a write with one ack, or with the acks of
    /// fallbacks, can be lost.
    fn keeps_disks(&self) -> bool {
        self.loser.is_none() && self.duplicates.is_empty() && self.doomed_region().is_none()
    }
}

impl Sim {
    /// Lets users work for some weeks, and checks the result.
    pub(super) fn live_days(&mut self) {
        let mut users = Users::new(self.draw_keys());
        let day = Duration::from_millis(self.scenario.tombstone_gc.day_ms as u64);
        let until = self.world.now + day * WORK_DAYS as u32;
        let mut leavers = self.scenario.leavers.clone();
        let mut undropped = None;
        while self.world.now < until {
            users.step(self);
            if self.world.dice.percent(30) {
                self.step_undropped(&mut undropped, day);
            }
            if self.wrong_clocks.is_none() && self.world.dice.percent(1) {
                self.start_with_wrong_clocks(true, |sim| users.step(sim));
            }
            if !leavers.is_empty() && self.world.dice.percent(2) {
                leavers.retain(|node| !self.let_any_leave(*node));
            }
            let pause = self.world.dice.micros((0, day.as_micros() as u64 / 8));
            self.run_for(pause);
            self.report(&mut users);
        }
        if self.sum("gc_purged_rows") > 0 {
            self.world.count("rows purged during faults");
        }

        self.calm();
        if self.see_leavers_off() && self.wait_until_serving() && self.await_horizon(0) {
            self.end_days(&mut users);
            self.end_undropped(undropped);
            self.check_clocks();
        }
        self.report(&mut users);
        self.world.inspect();
    }

    /// Runs until the horizon of every member has passed the day that is `days` from today. Returns
    /// whether it has.
    pub(super) fn await_horizon(&mut self, days: u16) -> bool {
        let reports = |sim: &Self| {
            let members =
                (0..sim.world.nodes()).filter(|node| !sim.scenario.leavers.contains(node));
            members
                .filter_map(|node| sim.world.status(node))
                .map(|status| status.tombstone_gc)
                .collect::<Vec<_>>()
        };
        let goal =
            reports(self).iter().map(|report| report.today).max().unwrap_or_default().plus(days);
        let day = Duration::from_millis(self.scenario.tombstone_gc.day_ms as u64);
        let until = self.world.now.max(self.world.repair_deadline)
            + day * (u32::from(days) + 2)
            + ROUND_MAX;
        while reports(self).iter().any(|report| report.horizon <= goal) {
            if self.world.now > until {
                self.world.find(
                    "progress",
                    format!("the horizon does not pass {goal:?}: {:?}", reports(self)),
                );
                return false;
            }
            self.run_for(day / 4);
        }
        true
    }

    /// Splits the network for a week without other faults, which could hold the horizon up by
    /// chance. Returns whether the horizon moves afterwards.
    fn split_for_days(&mut self, users: &mut Users) -> bool {
        let GcConfig { day_ms } = self.scenario.tombstone_gc;
        let node = self.world.dice.index(self.scenario.nodes);
        let links = self.scenario.draw_split(&mut self.world.dice, node);
        self.world.act(Act::Stop(links.clone()));
        for key in (0..users.keys.len()).cycle().take(SPLIT_WRITES_COUNT) {
            users.add(self, key);
        }
        self.run_for(Duration::from_millis(7 * day_ms as u64));
        self.world.act(Act::Free(links));
        for _ in 0..SPLIT_WRITES_COUNT / 2 {
            users.step(self);
        }
        self.await_horizon(1)
    }

    fn end_days(&mut self, users: &mut Users) {
        if self.scenario.keeps_disks() && self.world.dice.percent(50) && !self.split_for_days(users)
        {
            return;
        }
        if self.scenario.keeps_disks() {
            users.require_all_acks();
            for key in 0..users.keys.len() {
                (0..TRIES_MAX).any(|_| users.read(self, key).is_some());
            }
            if self.world.metrics.contains_key("directories set aside") {
                self.world.find(
                    "no damage",
                    "a node has set its files aside, although no disk was replaced",
                );
            }
        }
        for key in (0..users.keys.len()).step_by(2) {
            (0..TRIES_MAX).any(|_| users.delete(self, key));
        }
        if !self.await_horizon(Actor::BIND_DAYS + Actor::REPEAT_DAYS) {
            return;
        }
        for key in 0..users.keys.len() {
            if !(0..TRIES_MAX).any(|_| users.read(self, key).is_some()) {
                self.world.find("progress", "a key cannot be read, long after the faults stopped");
            }
        }

        let until = self.world.now + ROUND_MAX;
        while let Some(fault) = self.unsettled(&users.keys) {
            if self.world.now > until {
                return self.world.find("convergence", fault);
            }
        }
    }

    /// Describes a key whose replicas differ, or keep a row that shows nothing.
    fn unsettled(&mut self, keys: &[Key]) -> Option<String> {
        let nodes = 0..self.world.nodes();
        let probes = |key: &Key| {
            nodes.clone().map(|node| self.world.probe(node, &key.place)).collect::<Vec<_>>()
        };
        let requests: Vec<_> = keys.iter().map(probes).collect();
        self.run_for(Duration::from_secs(1));
        keys.iter().zip(requests).find_map(|(key, requests)| {
            let rows = requests.into_iter().filter_map(|probe| match self.world.probed(probe)? {
                PeerResponse::State { object, .. } => Object::decode(&object).ok(),
                _ => None,
            });
            let rows: Vec<Object> = rows.collect();
            let is_left =
                |row: &Object| *row != rows[0] || key.items(row) == 0 && *row != Object::default();
            rows.iter().any(is_left).then(|| format!("the rows of {:?} are {rows:?}", key.place))
        })
    }

    fn draw_keys(&mut self) -> Vec<Key> {
        let count = self.world.dice.pick(&[4, 8, 24]);
        let key = |index: usize| {
            let space = &self.history.spaces[self.world.dice.index(self.history.spaces.len())];
            let collection =
                if space.spec.layout == KeyspaceLayout::Key { &[] } else { COLLECTION };
            let place = Place {
                keyspace: space.id,
                collection: collection.into(),
                key: format!("key-{index}").into(),
            };
            Key::new(place, space.spec, self.world.dice.pick(&Kind::ALL))
        };
        (0..count).map(key).collect()
    }

    pub(super) fn report(&mut self, users: &mut Users) {
        for fault in users.findings.drain(..) {
            self.world.find("ledger", fault);
        }
    }

    /// Sends a request of a session to a node that runs.
    fn send_as(
        &mut self,
        grant: SessionGrant,
        request: DataRequest,
    ) -> Option<Result<ClientResponse, RequestError>> {
        let node = self.running_node()?;
        self.send_to(node, grant, request, WAIT)
    }

    /// Sends a request of a session to this node, and waits for so long.
    pub(super) fn send_to(
        &mut self,
        node: usize,
        grant: SessionGrant,
        request: DataRequest,
        wait: Duration,
    ) -> Option<Result<ClientResponse, RequestError>> {
        let call = ClientCall::new(wait.as_millis() as u32, ClientRequest::Data(request));
        let Ending::Response(response) =
            self.attempt(node, ClientMessage::Call(grant, Box::new(call)), wait)?
        else {
            return None;
        };
        if response == Err(RequestError::SessionExpired) {
            self.world.count("sessions expired");
            self.admin.forget_session();
        }
        Some(response)
    }

    /// Sends a request in the administrator's session.
    fn send_any(&mut self, request: DataRequest) -> Option<Result<ClientResponse, RequestError>> {
        let node = self.running_node()?;
        let grant = self.grant(node, WAIT)?.ok()?;
        self.send_as(grant, request)
    }

    pub(super) fn running_node(&mut self) -> Option<usize> {
        let running: Vec<usize> =
            (0..self.world.nodes()).filter(|node| self.world.is_running(*node)).collect();
        (!running.is_empty()).then(|| self.world.dice.pick(&running))
    }

    fn outcome(&mut self, response: Option<Result<ClientResponse, RequestError>>) -> Outcome {
        let (name, outcome) = match response {
            Some(Ok(ClientResponse::Written(written))) if written.weak => {
                ("weak acks", Outcome::Weak)
            }
            Some(Ok(ClientResponse::Written(written))) if written.fallbacks == 0 => {
                ("acks", Outcome::Acked)
            }
            Some(Ok(_)) => ("acks of fallbacks", Outcome::Weak),
            Some(Err(RequestError::SessionExpired)) => ("writes refused", Outcome::Expired),
            Some(Err(error)) => (error.code(), Outcome::Unknown),
            None => ("writes unknown", Outcome::Unknown),
        };
        self.world.count(name);
        outcome
    }
}

impl Cluster for Sim {
    fn dice(&mut self) -> &mut Dice {
        &mut self.world.dice
    }

    fn now(&self) -> Now {
        client_clock(self.world.now, 0)
    }

    fn session(&mut self) -> Option<SessionGrant> {
        self.admin.forget_session();
        let node = self.running_node()?;
        self.grant(node, WAIT)?.ok()
    }

    fn read(&mut self, place: &Place) -> Option<(Observed, Day)> {
        let get = Get { place: place.clone(), r: None, min_ctx: None, level: None };
        let Ok(ClientResponse::Got(got)) = self.send_any(DataRequest::Get(get))? else {
            return None;
        };
        let object = Object::decode(&got.object).expect("nodes send canonical objects");
        self.world.count(if object.context().floor().is_none() {
            "reads"
        } else {
            "reads with a floor"
        });
        Some((Observed { object, contexts: vec![got.context] }, got.horizon))
    }

    fn draw_quorum(&mut self) -> (Option<u8>, Option<QuorumMode>) {
        (
            self.world.dice.percent(30).then_some(1),
            self.world.dice.percent(30).then_some(QuorumMode::Sloppy),
        )
    }

    fn write_bound(&mut self, bound: &BoundOperation) -> Outcome {
        let response = self.send_as(bound.grant, DataRequest::Write(bound.request()));
        self.outcome(response)
    }

    fn draw_load(&mut self) -> bool {
        self.world.dice.percent(40)
    }

    fn load(&mut self, grant: SessionGrant, page: &LoadPage) -> Outcome {
        let response = self.send_as(grant, DataRequest::Load(Box::new(page.clone())));
        if matches!(response, Some(Ok(_))) {
            self.world.count("pages loaded");
        }
        self.outcome(response)
    }

    fn draw_numbered(&mut self) -> bool {
        self.world.dice.percent(25)
    }

    fn write_numbered(&mut self, grant: SessionGrant, number: u32, operate: Operate) -> Outcome {
        let response = self.send_as(
            grant,
            DataRequest::Numbered { operate: Box::new(operate), number, is_exact: false },
        );
        if let Some(Err(error @ RequestError::NumberReused { .. })) = &response {
            self.world
                .find("honest responses", format!("a correct numbered write was told: {error}"));
        } else if matches!(response, Some(Ok(_))) {
            self.world.count("numbered writes");
        }
        self.outcome(response)
    }

    fn operate(
        &mut self,
        place: &Place,
        operation: Operation,
        observed: Option<&Observed>,
    ) -> Outcome {
        let context = observed.and_then(|observed| observed.contexts.first().cloned());
        let (w, quorum) = if observed.is_some() { (None, None) } else { self.draw_quorum() };
        // A region that is cut off takes weak writes, for which the horizon must wait.
        let level = (w.is_some() && !self.scenario.regions.is_empty()).then_some(Level::Local);
        let operate = Operate {
            place: place.clone(),
            operation,
            context,
            w,
            quorum,
            level,
            is_lifetime_new: false,
        };
        let response = self.send_any(DataRequest::Operate(operate));
        match self.outcome(response) {
            // One ack is the quorum of a small region, but reads elsewhere may miss the write.
            Outcome::Acked if level.is_some() => Outcome::Weak,
            outcome => outcome,
        }
    }
}

/// Days on which users work.
pub(super) const WORK_DAYS: u64 = 24;
/// Additions during the last split: enough for some with one ack on its smaller side.
const SPLIT_WRITES_COUNT: usize = 40;
/// Time for which a user waits for a response.
const WAIT: Duration = Duration::from_millis(500);
/// Time in which a cluster without faults ends a round, also with slow disks and links.
const ROUND_MAX: Duration = Duration::from_secs(120);
/// Limit on the attempts of a request when the faults have ended.
const TRIES_MAX: usize = 20;
