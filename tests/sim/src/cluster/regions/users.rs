//! Users who read and write at every level through every node, and repeat their writes in other regions.
//!
//! Shape: requests overlap. They go on after the faults, while the last layouts retire. Then all owners must become
//! equal without reads. A wiped region may lose the `local` writes that were sent to it before, and nothing else.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use shoal_client::session::{Intent, Observed, Session};
use shoal_protocol::address::Place;
use shoal_protocol::client::{
    ClientCall, ClientRequest, ClientResponse, DataRequest, Get, Operate, Scan, ScanScope, SessionGrant,
};
use shoal_protocol::error::RequestError;
use shoal_protocol::object::{Conflict, Object, Operation, View};
use shoal_protocol::peer::PeerResponse;
use shoal_protocol::region::{Area, Level};
use shoal_protocol::time::WallTime;

use super::ledger::{Ack, Ledger, Quorum};
use super::{DEADLINE, MARKER, NAMES, RegionEvent};
use crate::cluster::Sim;
use crate::cluster::world::{ANTI_ENTROPY_PERIOD, ClientMessage, Outcome, client_clock};

impl Sim {
    /// Lets the users work, and checks their responses.
    pub(in crate::cluster) fn use_levels(&mut self) {
        let is_fixed = matches!(self.scenario.region_event, None | Some(RegionEvent::Wipe(_)));
        let fixed_area = self.scenario.area.clone().filter(|_| is_fixed);
        let ledgers = std::array::from_fn(|key| Ledger { is_counter: key < KEYS_COUNT / 2, ..Ledger::default() });
        let mut leavers = self.scenario.leavers.clone();
        let mut users = Users { sim: self, fixed_area, ledgers, in_flight: BTreeMap::new(), repeatable: Vec::new() };

        for step in 0..STEPS_COUNT {
            users.step(160);
            let sim = &mut *users.sim;
            if step == STEPS_COUNT / 3 || sim.world.dice.percent(1) {
                sim.change_regions();
            }
            if sim.world.dice.percent(2) {
                leavers.retain(|node| !sim.let_any_leave(*node));
            }
        }
        users.sim.calm();
        for _ in 0..STEPS_COUNT / 3 {
            users.step(300);
        }

        users.receive_for(DEADLINE);
        if users.sim.see_leavers_off() && users.sim.wait_until_serving() && users.sim.await_handoff() {
            users.check_end();
        }
        self.world.search_disks();
        self.world.inspect();
    }
}

struct Users<'a> {
    sim: &'a mut Sim,
    /// The area of the keyspace, unless it changes.
    fixed_area: Option<Area>,
    ledgers: [Ledger; KEYS_COUNT],
    in_flight: BTreeMap<u64, (Call, Awaited)>,
    /// The writes that count once, however often they are sent.
    repeatable: Vec<(Call, usize)>,
}

#[derive(Clone, Debug)]
struct Call {
    key: usize,
    level: Level,
    grant: SessionGrant,
    request: DataRequest,
}

#[derive(Debug)]
enum Awaited {
    Read { node: usize, floor: Vec<usize> },
    Write { item: usize, quorum: Quorum, may_be_lost: bool },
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
        let (key, kind) = (dice.index(KEYS_COUNT), dice.index(10));
        let level = dice.pick(&[Level::Local, Level::Local, Level::Global, Level::Each]);
        if kind == 0
            && let Some((call, item)) = self.repeatable.pop()
        {
            self.sim.world.count("repeats");
            self.write(node, call, item);
        } else if kind <= 3
            && let Some((item, operation)) = self.ledgers[key].add()
        {
            let call = Call { key, level, grant, request: self.draw_write(key, level, grant, operation) };
            if !matches!(call.request, DataRequest::Operate(_)) {
                self.repeatable.push((call.clone(), item));
            }
            self.write(node, call, item);
        } else {
            let regions_count = self.fixed_area.as_ref().map_or(NAMES.len(), |area| area.regions.len());
            let mut floor = self.ledgers[key].floor(&self.quorum(node, level), regions_count);
            let request = if kind == 4 {
                DataRequest::Scan(self.scan(key, level))
            } else {
                let own = self.ledgers[key].acks.last().filter(|_| kind == 5);
                floor.extend(own.map(|ack| ack.item));
                let min_ctx = own.map(|ack| ack.context.clone());
                DataRequest::Get(Get { place: self.place(key), r: None, min_ctx, level: Some(level) })
            };
            self.send(node, Call { key, level, grant, request }, Awaited::Read { node, floor });
        }
    }

    /// Returns a write without a session, a numbered one, or a bound one.
    fn draw_write(&mut self, key: usize, level: Level, grant: SessionGrant, operation: Operation) -> DataRequest {
        let (place, level) = (self.place(key), Some(level));
        let operate = Operate { place, operation, context: None, w: None, quorum: None, level };
        match self.sim.world.dice.index(3) {
            0 => DataRequest::Operate(operate),
            1 => DataRequest::Numbered { operate: Box::new(operate), number: 1 },
            _ => {
                let Operate { place, operation, .. } = &operate;
                let (spec, observed) = (&self.sim.history.spaces[0].spec, &Observed::default());
                let intent = Intent { place, spec, operation, observed, w: None, quorum: None, level };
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

    fn write(&mut self, node: usize, call: Call, item: usize) {
        let quorum = self.quorum(node, call.level);
        let may_be_lost = call.level.is_local() && self.sim.doomed_region().is_some_and(|lost| lost == quorum.region);
        self.ledgers[call.key].attempts[item] += 1;
        self.send(node, call, Awaited::Write { item, quorum, may_be_lost });
    }

    fn send(&mut self, node: usize, call: Call, awaited: Awaited) {
        let request = ClientRequest::Data(call.request.clone());
        let message = Box::new(ClientCall { deadline_ms: DEADLINE.as_millis() as u32, request });
        let attempt = self.sim.send(node, ClientMessage::Call(call.grant, message));
        self.in_flight.insert(attempt, (call, awaited));
    }

    fn receive_for(&mut self, time: Duration) {
        self.sim.run_for(time);
        for (attempt, outcome) in std::mem::take(&mut self.sim.admin.inbox) {
            match (self.in_flight.remove(&attempt), outcome) {
                (Some((call, awaited)), Outcome::Response(Ok(response))) => self.complete(&call, awaited, response),
                (Some((call, awaited)), Outcome::Response(Err(error))) => self.fail(&call, &awaited, &error),
                (None, Outcome::Response(Ok(ClientResponse::Layouts(_)))) => self.sim.world.count("layout changes"),
                _ => {}
            }
        }
    }

    fn complete(&mut self, call: &Call, awaited: Awaited, response: ClientResponse) {
        let Call { key, level, .. } = *call;
        let (acks, reads) = match level {
            Level::Local => ("local acks", "local reads"),
            Level::Global => ("global acks", "global reads"),
            Level::Each => ("each acks", "each reads"),
        };
        let (node, floor, shown) = match (awaited, response) {
            (Awaited::Write { item, quorum, may_be_lost }, ClientResponse::Written(written)) => {
                if !may_be_lost {
                    let quorum = (written.fallbacks == 0).then_some(quorum);
                    self.ledgers[key].acks.push(Ack { item, quorum, context: written.context });
                }
                return self.sim.world.count(acks);
            }
            (Awaited::Read { node, floor }, ClientResponse::Got(got)) => (node, floor, view(&got.object)),
            (Awaited::Read { node, floor }, ClientResponse::Page(page)) => {
                if !page.complete || page.cursor.is_some() {
                    return;
                }
                let row = page.rows.iter().find(|row| row.key == self.place(key).key);
                (node, floor, row.map_or(View::Absent, |row| view(&row.object)))
            }
            (_, response) => return self.sim.world.find("honest responses", format!("{response:?} to {call:?}")),
        };
        self.sim.world.count(reads);
        if let Some(fault) = self.ledgers[key].fault(&shown, &floor) {
            self.sim.world.find("levels", format!("{:?} through node {node}: {fault}", call.request));
        }
    }

    fn fail(&mut self, call: &Call, awaited: &Awaited, error: &RequestError) {
        self.sim.world.count(error.code());
        let is_confined = self.sim.scenario.area.as_ref().is_some_and(|area| area.is_confined);
        if matches!(error, RequestError::BadRequest { .. } | RequestError::ContextLost { .. })
            || (matches!(error, RequestError::WrongRegion { .. }) && !is_confined)
        {
            self.sim.world.find("honest responses", format!("{:?} was told: {error}", call.request));
        }
        if let Awaited::Write { item, .. } = awaited
            && !error.may_have_happened()
        {
            self.ledgers[call.key].attempts[*item] -= 1;
        }
    }

    fn check_end(&mut self) {
        let until = self.sim.world.now.max(self.sim.world.repair_deadline) + 3 * ANTI_ENTROPY_PERIOD;
        for key in 0..KEYS_COUNT {
            let place = self.place(key);
            let owners = self.sim.world.owners(&place);
            while !self.are_equal(&place, &owners) {
                if self.sim.world.now > until {
                    return self.sim.world.find("convergence", format!("the owners {owners:?} of {place:?} differ"));
                }
            }

            let get = Get { place, r: None, min_ctx: None, level: Some(Level::Each) };
            let node = self.sim.world.dice.pick(&owners);
            self.sim.admin.forget_session();
            let response = self.sim.insist(node, &ClientRequest::Data(DataRequest::Get(get)));
            let Some(Ok(ClientResponse::Got(got))) = response else {
                return self.sim.world.find("progress", format!("{response:?}, long after the faults stopped"));
            };
            let acked: Vec<usize> = self.ledgers[key].acks.iter().map(|ack| ack.item).collect();
            if let Some(fault) = self.ledgers[key].fault(&view(&got.object), &acked) {
                self.sim.world.find("durability", format!("key {key} at the end: {fault}"));
            }
        }
    }

    fn are_equal(&mut self, place: &Place, owners: &[usize]) -> bool {
        let probes: Vec<_> = owners.iter().map(|node| self.sim.world.probe(*node, place)).collect();
        self.sim.run_for(Duration::from_millis(300));
        let states: Vec<_> = probes.into_iter().map(|probe| self.sim.world.probed(probe)).collect();
        matches!(states.first(), Some(Some(PeerResponse::State { .. }))) && states.iter().all(|one| *one == states[0])
    }

    /// Returns the quorum of a request through a node. While the area changes, it is only known that the nodes of one
    /// region have the same.
    fn quorum(&self, node: usize, level: Level) -> Quorum {
        let own = self.sim.scenario.region_of(node);
        let outside = self.fixed_area.as_ref().filter(|area| !area.lists(own));
        Quorum { region: outside.map_or(own, |area| area.regions[0].as_str()).to_owned(), level }
    }

    fn place(&self, key: usize) -> Place {
        let keyspace = self.sim.history.spaces[0].id;
        Place { keyspace, collection: Bytes::new(), key: format!("{MARKER}-{key}").into() }
    }
}

fn view(object: &Bytes) -> View {
    Object::decode(object).expect("nodes send canonical objects").view(Conflict::Siblings, WallTime(0))
}

const KEYS_COUNT: usize = 4;
/// Requests during the faults.
const STEPS_COUNT: usize = 180;
