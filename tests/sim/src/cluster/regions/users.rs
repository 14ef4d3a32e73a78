//! Users who read and write at every level through every node, and repeat their writes in other
//! regions.
//!
//! Shape: requests overlap. They go on after the faults, while the last layouts retire. Then all
//! owners must become equal without reads. Some histories also have watchers, browsers, clocks that
//! are wrong by years, or flipped bits.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use shoal_client::session::{Intent, Observed, Session};
use shoal_protocol::address::Place;
use shoal_protocol::client::{
    ClientCall, ClientRequest, ClientResponse, DataRequest, Get, Operate, Scan, ScanScope,
    SessionGrant,
};
use shoal_protocol::error::RequestError;
use shoal_protocol::object::{Conflict, Object, Operation, View};
use shoal_protocol::region::Level;
use shoal_protocol::time::WallTime;

use super::ledger::{Ack, ItemKind, Ledger, Past, Quorum};
use super::{DEADLINE, MARKER};
use crate::cluster::Sim;
use crate::cluster::browsers::Backdrop;
use crate::cluster::world::{ClientMessage, Outcome, client_clock};

impl Sim {
    /// Names the users' keys, and may start watchers of them, and browsers.
    pub(in crate::cluster) fn prepare_users(&mut self) {
        for (index, key) in self.history.keys.iter_mut().enumerate() {
            key.place.key = format!("{MARKER}-{index}").into();
        }
        if self.world.dice.percent(30) {
            for key in 0..KEYS_COUNT {
                let home =
                    (self.world.dice.index(self.scenario.nodes), self.world.dice.pick(&[0, 30]));
                self.add_watcher(self.history.keys[key].place.clone(), home);
            }
        }
        if self.world.dice.percent(30) {
            self.begin_browsers(Backdrop::Mix);
        }
    }

    /// Lets the users work, and checks their responses.
    pub(in crate::cluster) fn use_levels(&mut self) {
        let kinds =
            [ItemKind::Addition, ItemKind::Addition, ItemKind::Element, ItemKind::DocumentWrite];
        let ledgers = kinds.map(|kind| Ledger { kind, ..Ledger::default() });
        let mut records = Records { ledgers, in_flight: BTreeMap::new(), repeatable: Vec::new() };
        let mut work = |sim: &mut Self, steps_count: usize, pause_ms_max: u64| {
            let mut users = Users { sim, records: &mut records };
            for _ in 0..steps_count {
                users.step(pause_ms_max);
            }
        };

        let until = self.world.now + WORK;
        let mut leavers = self.scenario.leavers.clone();
        if self.world.dice.percent(20) {
            self.start_with_wrong_clocks(false, |sim| work(sim, 10, 40));
        }
        while self.world.now < until {
            work(self, 10, 120);
            if self.world.dice.percent(20) {
                leavers.retain(|node| !self.let_any_leave(*node));
            }
        }
        self.calm();
        work(self, 20, 200);
        let have_left = self.see_leavers_off();
        work(self, 20, 200);

        let mut users = Users { sim: self, records: &mut records };
        users.receive_for(DEADLINE);
        if have_left && users.sim.wait_until_serving() && users.sim.await_handoff() {
            users.check_end();
        }
        self.world.search_disks();
        self.world.inspect();
    }
}

struct Users<'a> {
    sim: &'a mut Sim,
    records: &'a mut Records,
}

struct Records {
    ledgers: [Ledger; KEYS_COUNT],
    in_flight: BTreeMap<u64, (Call, Awaited)>,
    /// The writes that count once, however often they are sent.
    repeatable: Vec<(Call, usize)>,
}

#[derive(Clone, Debug)]
struct Call {
    node: usize,
    key: usize,
    level: Level,
    grant: SessionGrant,
    request: DataRequest,
}

#[derive(Clone, Copy, Debug)]
enum Awaited {
    /// A read that began after so many acks. With `has_context`, the last of them is its `min_ctx`.
    Read { acks_count: usize, has_context: bool },
    /// A write, and the region that was still to be wiped or lost when it was sent.
    Write { item: usize, doomed: Option<&'static str> },
}

impl Users<'_> {
    fn step(&mut self, pause_ms_max: u64) {
        if let Some(node) = self.sim.running_node()
            && let Some(grant) = self.sim.world.grant_session(self.sim.scenario.clients, node)
        {
            self.begin(node, grant);
        }
        let pause = self.sim.world.dice.millis((0, pause_ms_max));
        self.receive_for(pause);
    }

    fn begin(&mut self, node: usize, grant: SessionGrant) {
        let dice = &mut self.sim.world.dice;
        let key = dice.index(KEYS_COUNT);
        let kind = dice.index(10);
        let level = dice.pick(&[Level::Local, Level::Local, Level::Global, Level::Each]);
        if kind == 0
            && let Some((call, item)) = self.records.repeatable.pop()
        {
            self.sim.world.count("repeats");
            self.write(Call { node, ..call }, item);
        } else if kind <= 3
            && let Some((item, operation)) = self.records.ledgers[key].add()
        {
            let call = Call {
                node,
                key,
                level,
                grant,
                request: self.draw_write(key, level, grant, operation),
            };
            if !matches!(call.request, DataRequest::Operate(_)) {
                self.records.repeatable.push((call.clone(), item));
            }
            self.write(call, item);
        } else {
            let ledger = &self.records.ledgers[key];
            let acks = &ledger.acks;
            // The context of a whole write also names the writes that it has replaced, which may be
            // lost.
            let has_context = kind == 5 && ledger.kind != ItemKind::DocumentWrite;
            let min_ctx = acks.last().filter(|_| has_context).map(|ack| ack.context.clone());
            let awaited = Awaited::Read { acks_count: acks.len(), has_context: min_ctx.is_some() };
            let request = if kind == 4 {
                DataRequest::Scan(self.scan(key, level))
            } else {
                DataRequest::Get(Get {
                    place: self.place(key),
                    r: None,
                    min_ctx,
                    level: Some(level),
                })
            };
            self.send(Call { node, key, level, grant, request }, awaited);
        }
    }

    /// Returns a write without a session, a numbered one, or a bound one.
    fn draw_write(
        &mut self,
        key: usize,
        level: Level,
        grant: SessionGrant,
        operation: Operation,
    ) -> DataRequest {
        let place = self.place(key);
        let level = Some(level);
        let operate = Operate {
            place,
            operation,
            context: None,
            w: None,
            quorum: None,
            level,
            is_lifetime_new: false,
        };
        match self.sim.world.dice.index(3) {
            0 => DataRequest::Operate(operate),
            1 => DataRequest::Numbered { operate: Box::new(operate), number: 1, is_exact: false },
            _ => {
                let Operate { place, operation, .. } = &operate;
                let spec = &self.sim.history.spaces[0].spec;
                let observed = &Observed::default();
                let intent =
                    Intent { place, spec, operation, observed, w: None, quorum: None, level };
                let bound = Session::new(grant).bind(client_clock(self.sim.world.now, 0), &intent);
                DataRequest::Write(bound.expect("the operation is valid").request())
            }
        }
    }

    fn scan(&self, key: usize, level: Level) -> Scan {
        let space = &self.sim.history.spaces[0];
        Scan {
            keyspace: space.id,
            scope: ScanScope::Partition(self.place(key).partition(space.spec.class).index),
            prefix: Bytes::new(),
            cursor: None,
            reverse: false,
            limit: 100,
            values: true,
            r: None,
            from: None,
            to: None,
            level: Some(level),
        }
    }

    fn write(&mut self, call: Call, item: usize) {
        let doomed = self.sim.scenario.doomed_region().filter(|_| self.past().victim.is_none());
        self.records.ledgers[call.key].attempts[item] += 1;
        self.send(call, Awaited::Write { item, doomed });
    }

    fn send(&mut self, call: Call, awaited: Awaited) {
        let request = ClientRequest::Data(call.request.clone());
        let message = Box::new(ClientCall::new(DEADLINE.as_millis() as u32, request));
        let attempt = self.sim.send(call.node, ClientMessage::Call(call.grant, message));
        self.records.in_flight.insert(attempt, (call, awaited));
    }

    fn receive_for(&mut self, time: Duration) {
        self.sim.run_for(time);
        for (attempt, outcome) in std::mem::take(&mut self.sim.admin.inbox) {
            match (self.records.in_flight.remove(&attempt), outcome) {
                (Some((call, awaited)), Outcome::Response(Ok(response))) => {
                    self.complete(&call, awaited, response)
                }
                (Some((call, awaited)), Outcome::Response(Err(error))) => {
                    self.fail(&call, awaited, &error)
                }
                (None, Outcome::Response(Ok(ClientResponse::Layouts(_)))) => {
                    self.sim.world.count("layout changes")
                }
                _ => {}
            }
        }
    }

    fn complete(&mut self, call: &Call, awaited: Awaited, response: ClientResponse) {
        let Call { node, key, level, .. } = *call;
        let quorum = Quorum { region: self.sim.scenario.region_of(node), level };
        let (acks, reads) = match level {
            Level::Local => ("local acks", "local reads"),
            Level::Global => ("global acks", "global reads"),
            Level::Each => ("each acks", "each reads"),
        };
        let shown = match (awaited, response) {
            (Awaited::Write { item, doomed }, ClientResponse::Written(written)) => {
                let lost_with = doomed.filter(|region| self.past().relies_on(quorum, region));
                let ack = Ack {
                    item,
                    quorum,
                    is_sloppy: written.fallbacks > 0,
                    lost_with,
                    context: written.context,
                };
                self.records.ledgers[key].acks.push(ack);
                return self.sim.world.count(acks);
            }
            (Awaited::Read { .. }, ClientResponse::Got(got)) => view(&got.object),
            (Awaited::Read { .. }, ClientResponse::Page(page)) => {
                if !page.complete || page.cursor.is_some() {
                    return;
                }
                let row = page.rows.iter().find(|row| row.key == self.place(key).key);
                row.map_or(View::Absent, |row| view(&row.object))
            }
            (_, response) => {
                return self
                    .sim
                    .world
                    .find("honest responses", format!("{response:?} to {call:?}"));
            }
        };

        let Awaited::Read { acks_count, has_context } = awaited else { return };
        let earlier = &self.records.ledgers[key].acks[..acks_count];
        let mut floor = self.past().floor(earlier, quorum);
        floor.extend(earlier.last().filter(|_| has_context).map(|ack| ack.item));
        self.sim.world.count(reads);
        if let Some(fault) = self.records.ledgers[key].fault(&shown, &floor) {
            self.sim
                .world
                .find("levels", format!("{:?} through node {node}: {fault}", call.request));
        }
    }

    fn fail(&mut self, call: &Call, awaited: Awaited, error: &RequestError) {
        self.sim.world.count(error.code());
        let scenario = &self.sim.scenario;
        let is_wrong = match (error, awaited) {
            (RequestError::ContextLost { .. }, Awaited::Read { acks_count, has_context: true }) => {
                let ack = &self.records.ledgers[call.key].acks[acks_count - 1];
                !ack.is_sloppy && self.past().keeps(ack)
            }
            (RequestError::WrongRegion { .. }, _) => {
                !scenario.is_confined() || self.past().always_lists(scenario.region_of(call.node))
            }
            _ => {
                matches!(error, RequestError::BadRequest { .. } | RequestError::ContextLost { .. })
            }
        };
        if is_wrong {
            self.sim.world.find("honest responses", format!("{call:?} was told: {error}"));
        }
        if let Awaited::Write { item, .. } = awaited
            && !error.may_have_happened()
        {
            self.records.ledgers[call.key].attempts[item] -= 1;
        }
    }

    fn check_end(&mut self) {
        let mut objects = Vec::new();
        for key in 0..KEYS_COUNT {
            let place = self.place(key);
            let Some(object) = self.sim.await_equal(&place) else { return };
            let ledger = &self.records.ledgers[key];
            let past = self.past();
            let acked: Vec<usize> =
                ledger.acks.iter().filter(|ack| past.keeps(ack)).map(|ack| ack.item).collect();
            if let Some(fault) = ledger.fault(&object.view(Conflict::Siblings, WallTime(0)), &acked)
            {
                self.sim.world.find("durability", format!("key {key} at the end: {fault}"));
            }
            objects.push(object);
        }

        self.sim.admin.forget_session();
        for (key, object) in objects.iter().enumerate() {
            let get =
                Get { place: self.place(key), r: None, min_ctx: None, level: Some(Level::Each) };
            if self.sim.read_patiently(get).is_some_and(|(_, got)| got.object != object.encode()) {
                self.sim.world.find(
                    "convergence",
                    format!("key {key}: a read shows other content than its owners"),
                );
            }
        }
        if !self.sim.watchers.is_empty() {
            self.sim.check_watches(&objects);
        }
        self.sim.check_clocks();
        if self.sim.scenario.rots {
            self.sim.rot_in_a_region(&objects);
        }
    }

    fn past(&self) -> Past<'_> {
        let first = self
            .sim
            .scenario
            .area
            .iter()
            .flat_map(|area| &area.regions)
            .map(String::as_str)
            .collect();
        Past::new(first, &self.sim.admin.region_steps)
    }

    fn place(&self, key: usize) -> Place {
        self.sim.history.keys[key].place.clone()
    }
}

fn view(object: &Bytes) -> View {
    Object::decode(object)
        .expect("nodes send canonical objects")
        .view(Conflict::Siblings, WallTime(0))
}

/// Two counters, a set and a document.
pub(super) const KEYS_COUNT: usize = 4;
/// Duration of the faults.
const WORK: Duration = Duration::from_secs(9);
