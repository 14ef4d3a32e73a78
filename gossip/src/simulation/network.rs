//! The network: queues, faults and counters.
//!
//! Units: `Instant` in µs of virtual time from 0. Members are numbered from 0, and the number is
//! also their id. Loss is a share of datagrams. A stream retransmits after 200 ms, 400 ms and so
//! on, and loses only what is sent into a cut.
//! Invariants: events at the same time run in the order in which they were caused; a dead member
//! sends and receives nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use shoal_protocol::id::NodeId;
use shoal_protocol::time::Instant;

use super::{Effect, Protocol};
use crate::member::Liveness;
use crate::random;

/// Members and the connections between them.
#[derive(Debug)]
pub struct Network<P> {
    now: Instant,
    rng: ChaCha8Rng,
    seats: Vec<Seat<P>>,
    queue: BTreeMap<(Instant, u64), Event>,
    events_count: u64,
    loss: f64,
    /// Lossy pairs (from, to): every packet from the first member to the second is lost.
    cuts: BTreeSet<(usize, usize)>,
    history: Vec<Seen>,
    probes: Vec<(Instant, usize)>,
}

/// A member, with its state in the network.
#[derive(Debug)]
struct Seat<P> {
    protocol: P,
    mode: Mode,
    /// Time of the next `tick`.
    wake: Option<Instant>,
    /// Packets held back while the member is blocked or frozen: those for it, and its own.
    arrivals: Vec<(usize, Bytes)>,
    departures: Vec<Departure>,
    traffic: Traffic,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Running,
    /// Timers run, but the member neither sends nor receives.
    Blocked,
    /// The whole process stands still.
    Frozen,
    Dead,
}

#[derive(Debug)]
struct Departure {
    to: usize,
    bytes: Bytes,
    is_stream: bool,
}

#[derive(Debug)]
enum Event {
    Arrive { from: usize, to: usize, bytes: Bytes },
    Wake { at: usize },
}

/// One change of a member's belief about another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seen {
    pub at: Instant,
    /// The member that changed its belief.
    pub observer: usize,
    /// The member that the belief is about.
    pub subject: usize,
    /// The new belief.
    pub liveness: Liveness,
}

/// What a member sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Datagrams.
    pub packets: u64,
    /// Payload bytes in datagrams.
    pub packet_bytes: u64,
    /// Messages on streams.
    pub messages: u64,
    /// Payload bytes on streams.
    pub message_bytes: u64,
}

impl<P: Protocol> Network<P> {
    /// Creates a network without faults. Its members do not know each other yet.
    pub fn new(seed: u64, count: usize, make: impl Fn(NodeId) -> P) -> Self {
        let seat = |index: usize| Seat {
            protocol: make(NodeId(index as u64)),
            mode: Mode::Running,
            wake: None,
            arrivals: Vec::new(),
            departures: Vec::new(),
            traffic: Traffic::default(),
        };

        let mut network = Self {
            now: Instant(0),
            rng: ChaCha8Rng::seed_from_u64(seed),
            seats: (0..count).map(seat).collect(),
            queue: BTreeMap::new(),
            events_count: 0,
            loss: 0.0,
            cuts: BTreeSet::new(),
            history: Vec::new(),
            probes: Vec::new(),
        };
        for index in 0..count {
            network.schedule(index);
        }
        network
    }

    /// Creates a settled network in which all members joined through member 0.
    pub fn joined(seed: u64, count: usize, make: impl Fn(NodeId) -> P) -> Self {
        let mut network = Self::new(seed, count, make);
        for index in 1..count {
            network.introduce(index, 0);
            network.run_for(Duration::from_millis(10));
        }
        network.run_for(CALM);
        network
    }

    /// Returns the virtual time.
    pub const fn now(&self) -> Instant {
        self.now
    }

    /// Returns the number of members, dead ones included.
    pub const fn count(&self) -> usize {
        self.seats.len()
    }

    /// Returns the protocol of a member.
    pub fn protocol(&self, index: usize) -> &P {
        &self.seats[index].protocol
    }

    /// Returns all changes of belief since the last call.
    pub fn take_history(&mut self) -> Vec<Seen> {
        std::mem::take(&mut self.history)
    }

    /// Returns time and target of every direct probe since the last call.
    pub fn take_probes(&mut self) -> Vec<(Instant, usize)> {
        std::mem::take(&mut self.probes)
    }

    /// Returns the traffic of each member since the last call.
    pub fn take_traffic(&mut self) -> Vec<Traffic> {
        self.seats.iter_mut().map(|seat| std::mem::take(&mut seat.traffic)).collect()
    }

    /// Returns a random number below `bound`, from the network's own seed.
    pub fn chance(&mut self, bound: usize) -> usize {
        random::below(&mut self.rng, bound)
    }

    /// Lets two members meet.
    pub fn introduce(&mut self, one: usize, other: usize) {
        for (at, with) in [(one, other), (other, one)] {
            self.act(at, |protocol, now, out| protocol.meet(now, NodeId(with as u64), out));
        }
    }

    /// Runs `act` on a member's protocol and performs the effects.
    pub fn act(&mut self, index: usize, act: impl FnOnce(&mut P, Instant, &mut Vec<Effect>)) {
        let mut effects = Vec::new();
        act(&mut self.seats[index].protocol, self.now, &mut effects);
        self.perform(index, effects);
    }

    /// Sets the share of lost datagrams.
    pub const fn set_loss(&mut self, loss: f64) {
        self.loss = loss;
    }

    /// Drops all packets from one member to another.
    pub fn cut(&mut self, from: usize, to: usize) {
        self.cuts.insert((from, to));
    }

    /// Drops all packets between members for which `side` differs.
    pub fn partition(&mut self, side: impl Fn(usize) -> bool) {
        for from in 0..self.count() {
            self.cuts.extend(
                (0..self.count()).filter(|to| side(from) != side(*to)).map(|to| (from, to)),
            );
        }
    }

    /// Ends all cuts and partitions.
    pub fn heal(&mut self) {
        self.cuts.clear();
    }

    /// Stops sending and receiving of a member while its timers run: Lifeguard's anomaly.
    pub fn block(&mut self, index: usize) {
        self.seats[index].mode = Mode::Blocked;
    }

    /// Stops a member completely, like a suspended process.
    pub fn freeze(&mut self, index: usize) {
        self.seats[index].mode = Mode::Frozen;
    }

    /// Resumes a blocked or frozen member and delivers what was held back.
    pub fn release(&mut self, index: usize) {
        let seat = &mut self.seats[index];
        seat.mode = Mode::Running;
        let arrivals = std::mem::take(&mut seat.arrivals);
        let departures = std::mem::take(&mut seat.departures);
        for departure in departures {
            self.depart(index, departure);
        }
        // A resumed process handles its expired timers before it reads its sockets.
        self.wake(index);
        for (from, bytes) in arrivals {
            self.arrive(from, index, bytes);
        }
    }

    pub fn kill(&mut self, index: usize) {
        self.seats[index].mode = Mode::Dead;
    }

    /// Restarts a member with a protocol that knows no other member.
    pub fn restart(&mut self, index: usize, protocol: P) {
        let seat = &mut self.seats[index];
        seat.protocol = protocol;
        seat.mode = Mode::Running;
        seat.wake = None;
        self.schedule(index);
    }

    /// Returns whether the member is not dead.
    pub fn lives(&self, index: usize) -> bool {
        self.seats[index].mode != Mode::Dead
    }

    /// Returns whether every live member believes all live members alive and all dead ones dead.
    pub fn agrees(&self) -> bool {
        let living: Vec<_> = (0..self.count()).filter(|index| self.lives(*index)).collect();
        let fits = |observer: usize, subject: usize| {
            let believed = self.protocol(observer).believes(NodeId(subject as u64));
            if self.lives(subject) { believed == Liveness::Alive } else { !believed.is_live() }
        };
        living.iter().all(|&observer| {
            (0..self.count()).filter(|&other| other != observer).all(|other| fits(observer, other))
        })
    }

    /// Runs the network for `time`.
    pub fn run_for(&mut self, time: Duration) {
        self.run_while(self.now + time, |_| true);
    }

    /// Runs until `end`, or until `goes_on` returns false. Returns whether it stopped early.
    pub fn run_while(&mut self, end: Instant, goes_on: impl Fn(&Self) -> bool) -> bool {
        while let Some((&(at, _), _)) = self.queue.first_key_value()
            && at <= end
        {
            if !goes_on(self) {
                return true;
            }
            self.now = at;
            if let Some((_, event)) = self.queue.pop_first() {
                self.happen(event);
            }
        }
        self.now = end;
        !goes_on(self)
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Arrive { from, to, bytes } => match self.seats[to].mode {
                Mode::Running => self.arrive(from, to, bytes),
                Mode::Blocked | Mode::Frozen => self.seats[to].arrivals.push((from, bytes)),
                Mode::Dead => {}
            },
            Event::Wake { at } if self.seats[at].wake == Some(self.now) => {
                match self.seats[at].mode {
                    Mode::Running | Mode::Blocked => self.wake(at),
                    Mode::Frozen | Mode::Dead => {}
                }
            }
            Event::Wake { .. } => {}
        }
    }

    fn arrive(&mut self, from: usize, to: usize, bytes: Bytes) {
        self.act(to, |protocol, now, out| protocol.receive(now, NodeId(from as u64), bytes, out));
    }

    fn wake(&mut self, index: usize) {
        self.seats[index].wake = None;
        self.act(index, |protocol, now, out| protocol.tick(now, out));
    }

    fn schedule(&mut self, index: usize) {
        let seat = &mut self.seats[index];
        if let Some(deadline) = seat.protocol.next_deadline().map(|deadline| deadline.max(self.now))
            && seat.wake.is_none_or(|wake| deadline < wake)
        {
            seat.wake = Some(deadline);
            self.push(deadline, Event::Wake { at: index });
        }
    }

    fn perform(&mut self, index: usize, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Send { to, bytes, is_stream, is_probe } => {
                    let to = to.0 as usize;
                    if is_probe {
                        self.probes.push((self.now, to));
                    }
                    let departure = Departure { to, bytes, is_stream };
                    match self.seats[index].mode {
                        Mode::Running => self.depart(index, departure),
                        Mode::Blocked | Mode::Frozen => {
                            self.seats[index].departures.push(departure)
                        }
                        Mode::Dead => {}
                    }
                }
                Effect::Believe(subject, liveness) => {
                    let subject = subject.0 as usize;
                    self.history.push(Seen { at: self.now, observer: index, subject, liveness });
                }
            }
        }
        self.schedule(index);
    }

    fn depart(&mut self, from: usize, Departure { to, bytes, is_stream }: Departure) {
        let traffic = &mut self.seats[from].traffic;
        if is_stream {
            traffic.messages += 1;
            traffic.message_bytes += bytes.len() as u64;
        } else {
            traffic.packets += 1;
            traffic.packet_bytes += bytes.len() as u64;
        }

        if to >= self.count() || self.cuts.contains(&(from, to)) {
            return;
        }

        let mut delay = LATENCY_MIN + random::time_below(&mut self.rng, LATENCY_SPREAD);
        let mut pause = STREAM_RETRY;
        while self.loss > 0.0 && f64::from(self.rng.next_u32()) < self.loss * f64::from(u32::MAX) {
            if !is_stream {
                return;
            }
            delay += pause;
            pause *= 2;
        }
        self.push(self.now + delay, Event::Arrive { from, to, bytes });
    }

    fn push(&mut self, at: Instant, event: Event) {
        self.events_count += 1;
        self.queue.insert((at, self.events_count), event);
    }
}

/// Latency within a data centre, one way: 0.2 to 1.5 ms.
const LATENCY_MIN: Duration = Duration::from_micros(200);
const LATENCY_SPREAD: Duration = Duration::from_micros(1300);
/// Delay of a stream's first retransmission.
const STREAM_RETRY: Duration = Duration::from_millis(200);
/// Time after which a newly formed cluster has no more news.
const CALM: Duration = Duration::from_secs(20);
