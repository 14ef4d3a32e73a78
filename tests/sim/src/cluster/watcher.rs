//! Watchers: clients that follow a collection or a key through any node, and the check of what they
//! have seen.
//!
//! Rule: some time after the faults have ended, each watcher has received the current state of
//! every key. A watcher begins with the current content, and continues with its cursor after every
//! failure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use shoal_client::WatchEvent;
use shoal_client::watching::Watching;
use shoal_protocol::address::Place;
use shoal_protocol::client::{ClientCall, ClientRequest, KeyspaceLayout, SessionGrant};
use shoal_protocol::object::Object;

use super::Sim;
use super::world::{ClientMessage, Outcome, Wake, World};

/// One watcher.
#[derive(Debug)]
pub(super) struct Watcher {
    /// Its number among all clients.
    client: usize,
    /// Its number among the watchers.
    index: usize,
    watching: Watching,
    grant: Option<SessionGrant>,
    attempts: u64,
    /// The node that it prefers, and how many of 100 requests go to a random one instead.
    home: (usize, usize),
    /// Whether its last request has had a response.
    is_served: bool,
    seen: BTreeMap<Bytes, Object>,
    /// After a restart of the watch: the keys that were reported since then. All others are gone.
    named: Option<BTreeSet<Bytes>>,
}

impl Watcher {
    fn new(client: usize, index: usize, place: Place, home: (usize, usize)) -> Self {
        let watching = Watching::new(place, true);
        Self {
            client,
            index,
            watching,
            grant: None,
            attempts: 0,
            home,
            is_served: true,
            seen: BTreeMap::new(),
            named: None,
        }
    }

    /// Sends the next request, after a failure to a random node. The previous request is given up.
    pub(super) fn send_request(&mut self, world: &mut World) {
        self.attempts += 1;
        let wait = world.dice.pick(&[500, 3_000].map(Duration::from_millis));
        let deadline_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
        let message = match self.grant {
            None => ClientMessage::Hello,
            Some(grant) => {
                let request = ClientRequest::Data(self.watching.request());
                ClientMessage::Call(grant, Box::new(ClientCall::new(deadline_ms, request)))
            }
        };
        let stays = std::mem::take(&mut self.is_served) && world.dice.index(100) >= self.home.1;
        let node = if stays { self.home.0 } else { world.dice.index(world.nodes()) };
        world.send_request(self.client, node, (self.client as u64) << 32 | self.attempts, message);
        self.wake(world, wait + Duration::from_millis(500));
    }

    /// Asks again, if this attempt still has no response.
    pub(super) fn woken(&mut self, world: &mut World, attempt: u64) {
        if attempt == self.attempts {
            self.send_request(world);
        }
    }

    pub(super) fn on_response(&mut self, world: &mut World, attempt: u64, outcome: Outcome) {
        if attempt & u64::from(u32::MAX) != self.attempts {
            return;
        }
        let events = match outcome {
            Outcome::Welcome(welcome) => {
                self.grant = Some(welcome.session);
                Some(Vec::new())
            }
            Outcome::Response(Ok(response)) => self.watching.on_response(response),
            Outcome::Response(Err(_)) | Outcome::NotSent | Outcome::Lost => None,
        };
        let Some(events) = events else {
            let pause = world.dice.millis((1, 200));
            return self.wake(world, pause);
        };

        self.is_served = true;
        for event in events {
            match event {
                WatchEvent::Changed(row) => {
                    world.count("changes watched");
                    let object = Object::decode(&row.object).expect("nodes send canonical objects");
                    if let Some(named) = &mut self.named {
                        named.insert(row.key.clone());
                    }
                    self.seen.insert(row.key, object);
                }
                WatchEvent::Restarted => {
                    world.count("watches restarted");
                    self.named = Some(BTreeSet::new());
                }
                WatchEvent::Progress => {}
                WatchEvent::CaughtUp => {
                    if let Some(named) = self.named.take() {
                        self.seen.retain(|key, _| named.contains(key));
                    }
                }
            }
        }
        self.send_request(world);
    }

    fn wake(&self, world: &mut World, after: Duration) {
        world.wake(after, Wake::Watcher(self.index, self.attempts));
    }
}

impl Sim {
    /// Starts three watchers for every collection, and for every key without a collection. Two of
    /// them mostly share a node.
    pub(super) fn begin_watches(&mut self) {
        let mut places = BTreeSet::new();
        for key in &self.history.keys {
            let is_single = self.history.spaces[key.space].spec.layout == KeyspaceLayout::Key;
            let watched = if is_single { key.place.key.clone() } else { Bytes::new() };
            places.insert(Place { key: watched, ..key.place.clone() });
        }
        for place in places {
            let node = self.world.dice.index(self.world.nodes());
            for roaming in [0, 10, 100] {
                self.add_watcher(place.clone(), (node, roaming));
            }
        }
    }

    pub(super) fn add_watcher(&mut self, place: Place, home: (usize, usize)) {
        // Their numbers follow those of the clients and the administrator.
        let index = self.watchers.len();
        let mut watcher = Watcher::new(self.clients.len() + 1 + index, index, place, home);
        watcher.send_request(&mut self.world);
        self.watchers.push(watcher);
    }

    /// Checks that the last state of each key that a watcher received is the current one.
    pub(super) fn check_watches(&mut self, objects: &[Object]) {
        let until = self.world.now + SETTLE_MAX;
        self.run_for(SETTLE);
        while self.world.now < until && !self.missed_states(objects).is_empty() {
            self.run_for(SETTLE);
        }
        for what in self.missed_states(objects) {
            self.world.find("watch", what);
        }
    }

    fn missed_states(&self, objects: &[Object]) -> Vec<String> {
        let mut missed = Vec::new();
        for watcher in &self.watchers {
            let place = watcher.watching.place();
            let keys = self.history.keys.iter().zip(objects).filter(|(key, _)| {
                (key.place.keyspace, &key.place.collection) == (place.keyspace, &place.collection)
                    && (place.key.is_empty() || place.key == key.place.key)
            });
            for (key, object) in keys {
                let seen = watcher.seen.get(&key.place.key).cloned().unwrap_or_default();
                let is_gone = seen.is_vacant() && object.is_vacant();
                if !is_gone && seen != *object {
                    missed.push(format!(
                        "{:?} is {object:?}, and a watcher saw {seen:?} last",
                        key.place
                    ));
                }
            }
        }
        missed
    }
}

/// Time in which every open request of a watcher ends, and the next one is served.
const SETTLE: Duration = Duration::from_secs(8);
/// The same for the round of a shared poll whose messages were lost. Unlike QUIC, this network
/// loses some without a notice.
const SETTLE_MAX: Duration = Duration::from_secs(260);
