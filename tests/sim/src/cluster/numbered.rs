//! Clients that number their writes, as those of the HTTP API do.
//!
//! Shape: each client has two writers. One changes a document of its own, and the other adds to a
//! counter that all share. A writer repeats its write at random nodes, also while attempts are in
//! flight, and now and then sends an acknowledged one again. At the end, each key must be as if
//! every write had been sent once. The counter can be crowded, so its writers do as the client
//! libraries: only an addition that no node may have is sent without its session, and only once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_protocol::address::Place;
use shoal_protocol::client::{
    ClientCall, ClientRequest, ClientResponse, DataRequest, Get, KeyspaceSpec, Operate,
    SessionGrant,
};
use shoal_protocol::document::{merge_patch, whole_write};
use shoal_protocol::error::RequestError;
use shoal_protocol::object::{Element, Numbered, Object, Operation, View};
use shoal_protocol::time::WallTime;

use super::Sim;
use super::dice::Dice;
use super::history::History;
use super::world::{ClientMessage, Outcome, World};

#[derive(Debug, Default)]
pub(super) struct NumberedClients {
    /// For each client, the writer of its document and that of the counter.
    writers: Vec<NumberedWriter>,
    /// The writer and the index of the write, for each attempt that was sent.
    attempts: BTreeMap<u64, (usize, usize)>,
}

#[derive(Debug)]
struct NumberedWriter {
    space: usize,
    spec: KeyspaceSpec,
    place: Place,
    is_shared: bool,
    /// The session, and its last number.
    session: Option<(SessionGrant, u32)>,
    writes: Vec<(SessionGrant, u32, Operation)>,
    /// The number of writes that are acknowledged or `crowded_out`.
    acked_count: usize,
    /// The writes that the key has refused as crowded, which are never repeated.
    crowded_out: BTreeSet<usize>,
    /// Those of them whose outcome is unknown.
    unknown: BTreeSet<usize>,
    last_error: Option<RequestError>,
}

impl NumberedClients {
    pub(super) fn new(dice: &mut Dice, history: &History, clients_count: usize) -> Self {
        let counter = dice.index(history.keys.len());
        let mut writers = Vec::new();
        for client in 0..clients_count {
            writers.push(NumberedWriter::new(
                history,
                dice.index(history.keys.len()),
                Some(client),
            ));
            writers.push(NumberedWriter::new(history, counter, None));
        }
        Self { writers, attempts: BTreeMap::new() }
    }

    /// Now and then lets a writer of `client` send a write.
    pub(super) fn woken(&mut self, world: &mut World, client: usize) {
        if self.writers.is_empty() || !world.dice.percent(40) {
            return;
        }
        let at = 2 * client + usize::from(world.dice.percent(30));
        let writer = &mut self.writers[at];
        let is_late = writer.acked_count > 0 && world.dice.percent(20);
        let index = if is_late { world.dice.index(writer.acked_count) } else { writer.acked_count };

        if writer.crowded_out.contains(&index) {
            return;
        }
        if index < writer.writes.len() {
            world.count("numbered repeats");
        } else {
            let node = world.dice.index(world.nodes());
            let session = writer.session.or_else(|| Some((world.grant_session(client, node)?, 0)));
            let Some((grant, last)) = session else { return };
            let operation = if writer.is_shared { ADD } else { draw(&mut world.dice, last) };
            writer.session = Some((grant, last + 1));
            writer.writes.push((grant, last + 1, operation));
        }
        for _ in 0..world.dice.pick(&[1, 1, 1, 2]) {
            self.send(world, at, index);
        }
    }

    pub(super) fn has_sent(&self, attempt: u64) -> bool {
        self.attempts.contains_key(&attempt)
    }

    pub(super) fn on_response(&mut self, world: &mut World, attempt: u64, outcome: Outcome) {
        let (at, index) = self.attempts[&attempt];
        let writer = &mut self.writers[at];
        match outcome {
            Outcome::Response(Ok(ClientResponse::Written(written))) => {
                let is_current = index == writer.acked_count;
                if writer.unknown.remove(&index) || is_current {
                    world.count(if written.at_least_once {
                        "numbered writes fallen back"
                    } else {
                        "numbered writes"
                    });
                }
                writer.acked_count += usize::from(is_current);
            }
            Outcome::Response(Err(RequestError::Crowded)) if writer.is_shared => {
                if index == writer.acked_count {
                    self.crowd_out(world, at, index);
                }
            }
            Outcome::Response(Err(
                error @ (RequestError::NumberReused { .. } | RequestError::Crowded),
            )) => {
                world.find(
                    "honest responses",
                    format!("a correct numbered write was told: {error}"),
                );
            }
            Outcome::Response(Err(error)) => writer.last_error = Some(error),
            Outcome::Response(Ok(_)) | Outcome::Welcome(_) | Outcome::NotSent | Outcome::Lost => {}
        }
    }

    /// Ends an addition that a crowded key has refused. It goes on without its session, unless
    /// another attempt may be stored.
    fn crowd_out(&mut self, world: &mut World, at: usize, index: usize) {
        let writer = &mut self.writers[at];
        writer.acked_count += 1;
        writer.crowded_out.insert(index);
        writer.unknown.insert(index);
        // The key does not know this number, so it could refuse the next one.
        writer.session = None;

        if self.attempts.values().filter(|write| **write == (at, index)).count() == 1 {
            self.send(world, at, index);
        }
    }

    fn send(&mut self, world: &mut World, at: usize, index: usize) {
        let writer = &self.writers[at];
        let is_exact = writer.is_shared && !writer.crowded_out.contains(&index);
        let (grant, number, operation) = writer.writes[index].clone();
        // A lost disk may take a weak write with it.
        let w = (!world.is_risky() && world.dice.percent(20)).then_some(1);
        let quorum = world.dice.percent(30).then_some(writer.spec.quorum());
        let operate = Box::new(Operate {
            place: writer.place.clone(),
            operation,
            context: None,
            w,
            quorum,
            level: None,
            is_lifetime_new: false,
        });
        let request = ClientRequest::Data(DataRequest::Numbered { operate, number, is_exact });
        let call = Box::new(ClientCall::new(world.dice.pick(&[400, 1_500, 4_000]), request));

        let attempt = FIRST_ATTEMPT + self.attempts.len() as u64;
        let node = world.dice.index(world.nodes());
        self.attempts.insert(attempt, (at, index));
        world.send_request(at / 2, node, attempt, ClientMessage::Call(grant, call));
    }

    /// Returns the writers that wait for an ack.
    fn waiting(&self) -> Vec<usize> {
        (0..self.writers.len())
            .filter(|at| self.writers[*at].acked_count < self.writers[*at].writes.len())
            .collect()
    }
}

impl NumberedWriter {
    /// Chooses a place in the keyspace of the key `beside`, in a partition that no other client
    /// scans.
    fn new(history: &History, beside: usize, owner: Option<usize>) -> Self {
        let key = &history.keys[beside];
        let spec = history.space_of(beside).spec;
        let place = |n: u8| {
            let name = bytes::Bytes::from(format!(
                "numbered-{}-{n}",
                owner.map_or(0, |client| client + 1)
            ));
            let collection = if key.place.collection.is_empty() {
                key.place.collection.clone()
            } else {
                name.clone()
            };
            Place { keyspace: key.place.keyspace, collection, key: name }
        };
        let partition = |place: &Place| place.partition(spec.class);
        let is_apart = |place: &Place| {
            history.keys.iter().all(|key| partition(&key.place) != partition(place))
        };
        let place = (0..u8::MAX)
            .map(place)
            .find(is_apart)
            .expect("there are far more partitions than keys");
        let space = key.space;
        let is_shared = owner.is_none();
        Self {
            space,
            spec,
            place,
            is_shared,
            session: None,
            writes: Vec::new(),
            acked_count: 0,
            crowded_out: BTreeSet::new(),
            unknown: BTreeSet::new(),
            last_error: None,
        }
    }

    /// Returns what the key shows if each of the first `count` writes arrives once.
    fn sent_once(&self, count: usize) -> View {
        let mut object = Object::default();
        for (grant, number, mut operation) in self.writes[..count].iter().cloned() {
            self.spec.prepare(&mut operation, WallTime(0)).expect("the operations are valid");
            let write = Numbered {
                session: grant.actor,
                number,
                operation: &operation,
                seen: None,
                seen_totals: None,
            };
            object.merge_into(&write.bind(&object, WallTime(0)).expect("the numbers are in order"));
        }
        object.view(self.spec.conflict(), WallTime(0))
    }
}

impl Sim {
    /// Repeats the numbered writes that have no ack. Only the limits of an object may refuse one
    /// for ever, or the date that it got while most clocks were far ahead
    /// (docs/reference/guarantees.md).
    pub(super) fn settle_numbered(&mut self) {
        for _ in 0..ROUNDS_MAX {
            let waiting = self.numbered.waiting();
            if waiting.is_empty() {
                return;
            }
            for at in waiting {
                let index = self.numbered.writers[at].acked_count;
                self.numbered.send(&mut self.world, at, index);
            }
            self.run_for(Duration::from_secs(5));
        }
        for at in self.numbered.waiting() {
            let NumberedWriter { place, last_error, .. } = &self.numbered.writers[at];
            let is_misdated = matches!(last_error, Some(RequestError::ClockSkew { ahead_ms }) if *ahead_ms > DAY_MS);
            if !is_misdated && !matches!(last_error, Some(RequestError::Limit { .. })) {
                self.world.find(
                    "progress",
                    format!("a numbered write to {place:?} still fails: {last_error:?}"),
                );
            }
        }
    }

    /// Checks that each numbered write has counted once.
    pub(super) fn check_numbered(&mut self) {
        for at in 0..self.numbered.writers.len() {
            let NumberedWriter { space, place, .. } = &self.numbered.writers[at];
            let get = Get {
                place: place.clone(),
                r: Some(self.history.spaces[*space].n),
                min_ctx: None,
                level: None,
            };
            let Some((_, got)) = self.read_patiently(get) else { return };

            let writers = &self.numbered.writers;
            let writer = &writers[at];
            let object = Object::decode(&got.object).expect("nodes send canonical objects");
            let view = object.view(writer.spec.conflict(), WallTime(0));
            let is_right = if writer.is_shared {
                let adders = || writers.iter().filter(|writer| writer.is_shared);
                let least: usize =
                    adders().map(|writer| writer.acked_count - writer.unknown.len()).sum();
                let most = adders().map(|writer| writer.writes.len()).sum();
                let counted = if let View::Counter(counted) = view { counted } else { 0 };
                usize::try_from(counted).is_ok_and(|counted| (least..=most).contains(&counted))
            } else {
                (writer.acked_count..=writer.writes.len())
                    .any(|count| writer.sent_once(count) == view)
            };
            if !is_right {
                self.world
                    .find("numbered writes", format!("the key shows {view:?} after {writer:?}"));
            }
        }
    }
}

/// Draws a change of a document. No other write has the value `fresh`.
fn draw(dice: &mut Dice, fresh: u32) -> Operation {
    let at = |field: &str, operation| Operation::MapUpdate {
        field: field.into(),
        operation: Box::new(operation),
    };
    let element = Element::Int(dice.pick(&[1, 2]));
    let json = format!(r#"{{"text": "{fresh}", "more": {{"n": {fresh}}}}}"#);
    match dice.index(16) {
        0 => Operation::Delete,
        1 => whole_write(&json).expect("it is a document"),
        2 | 3 => merge_patch(&json).expect("it is a document"),
        4 => Operation::MapRemove { field: dice.pick(&["text", "more", "set", "counter"]).into() },
        5 => at("flag", Operation::Enable),
        6 => at("flag", Operation::Disable),
        7 | 8 => at("set", Operation::SetAdd { element }),
        9 => at("set", Operation::SetRemove { element }),
        10 => at("counter", Operation::CounterReset),
        _ => at("counter", Operation::CounterAdd { by: dice.pick(&[-3, 1, 7]) }),
    }
}

const DAY_MS: u64 = 86_400_000;
const ADD: Operation = Operation::CounterAdd { by: 1 };
/// Keeps the ids of attempts apart from those of the other clients.
const FIRST_ATTEMPT: u64 = 0x4e << 48;
/// Attempts after the faults have stopped. Repair may first have to spread a weak write with the
/// previous number.
const ROUNDS_MAX: usize = 24;
