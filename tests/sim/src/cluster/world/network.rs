//! The network: which messages arrive, how long they take, and the connections between nodes.
//!
//! Shape: endpoints are numbered, machines first, then clients. A cut blocks directed pairs of
//! endpoints. Cuts can overlap, so they are counted for each pair. A node has its own connection to
//! every other node for its requests. At each pulse a host dials nodes that it has no connection
//! to. It notices soon that a process has ended, later that a link is silent, and it does not
//! notice a short cut at all.
//! Invariant: a response arrives only on the connection of its request.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_protocol::time::Instant;

use super::late_steps::HeldProposals;
use crate::cluster::dice::Dice;
use crate::cluster::scenario::{NetworkProfile, Scenario};

/// A directed pair of endpoints.
pub type Pair = (usize, usize);

/// A connection on which one node sends requests to another.
#[derive(Clone, Copy, Debug)]
pub(super) struct Connection {
    /// Number of the connection, never used again.
    pub(super) epoch: u64,
    /// Number of the process that accepted the connection.
    pub(super) boot: u32,
    /// Since when no message could pass.
    pub(super) silent_since: Option<Instant>,
}

#[derive(Debug)]
pub(super) struct Network {
    profile: NetworkProfile,
    /// The region of each machine. Clients are near to all of them.
    regions: Vec<&'static str>,
    stopped: BTreeMap<Pair, u32>,
    /// Factor by which the messages of an endpoint are slower than usual.
    slow: BTreeMap<usize, u32>,
    pub(super) connections: BTreeMap<Pair, Connection>,
    /// The endpoints of every connection so far, by its number.
    pairs: BTreeMap<u64, Pair>,
    epochs: u64,
    pub(super) held: Option<HeldProposals>,
}

impl Network {
    pub(super) fn new(scenario: &Scenario) -> Self {
        let regions = (0..scenario.hosts()).map(|host| scenario.region_of(host)).collect();
        Self {
            profile: scenario.network,
            regions,
            stopped: BTreeMap::new(),
            slow: BTreeMap::new(),
            connections: BTreeMap::new(),
            pairs: BTreeMap::new(),
            epochs: 0,
            held: None,
        }
    }

    pub(super) fn stop(&mut self, pairs: &[Pair]) {
        for pair in pairs {
            *self.stopped.entry(*pair).or_default() += 1;
        }
    }

    pub(super) fn free(&mut self, pairs: &[Pair]) {
        for pair in pairs {
            if let Some(count) = self.stopped.get_mut(pair) {
                *count -= 1;
                if *count == 0 {
                    self.stopped.remove(pair);
                }
            }
        }
    }

    pub(super) fn slow_down(&mut self, endpoint: usize, factor: u32) {
        self.slow.insert(endpoint, factor);
    }

    /// Ends all faults.
    pub(super) fn calm(&mut self) {
        self.stopped.clear();
        self.slow.clear();
        self.profile = NetworkProfile::CALM;
    }

    pub(super) fn passes(&self, pair: Pair) -> bool {
        !self.stopped.contains_key(&pair)
    }

    /// Returns whether every endpoint can reach every other one.
    pub(super) fn is_whole(&self) -> bool {
        self.stopped.is_empty()
    }

    /// Returns how long a message takes; `None` if it is lost.
    pub(super) fn delay(&self, dice: &mut Dice, pair: Pair) -> Option<Duration> {
        if !self.passes(pair) || dice.permille(self.profile.loss_permille) {
            return None;
        }
        let slow = [pair.0, pair.1]
            .iter()
            .filter_map(|end| self.slow.get(end))
            .max()
            .copied()
            .unwrap_or(1);
        let slow = if dice.permille(self.profile.straggler_permille) { slow * 30 } else { slow };
        Some((dice.micros(self.profile.delay_us) * slow + self.distance(pair)).min(DELAY_MAX))
    }

    /// Returns half the round trip between the regions of two endpoints.
    fn distance(&self, pair: Pair) -> Duration {
        let (Some(&a), Some(&b)) = (self.regions.get(pair.0), self.regions.get(pair.1)) else {
            return Duration::ZERO;
        };
        let round_trip_ms = match (a.min(b), a.max(b)) {
            _ if a == b => 0,
            ("eu", "us") => 80,
            ("ap", "eu") => 220,
            _ => 150,
        };
        Duration::from_millis(round_trip_ms / 2)
    }

    pub(super) fn duplicates(&self, dice: &mut Dice) -> bool {
        dice.permille(self.profile.duplicate_permille)
    }

    /// Adds a connection, and returns its number.
    pub(super) fn connect(&mut self, pair: Pair, boot: u32) -> u64 {
        self.epochs += 1;
        self.pairs.insert(self.epochs, pair);
        self.connections.insert(pair, Connection { epoch: self.epochs, boot, silent_since: None });
        self.epochs
    }

    /// Returns whether the caller has noticed by now that its connection is broken. `callee_boot`
    /// is the callee's running process, and `is_still` tells whether that is suspended.
    pub(super) fn is_broken(
        &mut self,
        now: Instant,
        pair: Pair,
        callee_boot: Option<u32>,
        is_still: bool,
    ) -> bool {
        let passes = self.passes(pair) && self.passes((pair.1, pair.0));
        let notice = Duration::from_millis(self.profile.notice_ms);
        let Some(connection) = self.connections.get_mut(&pair) else { return false };
        if callee_boot != Some(connection.boot) && passes {
            return true;
        }
        let is_silent = !passes || callee_boot.is_none() || is_still;
        connection.silent_since = connection.silent_since.or(Some(now)).filter(|_| is_silent);
        connection.silent_since.is_some_and(|since| now.since(since) >= notice)
    }

    /// Notes that a callee runs at this moment, so that those who reach it have just heard from it.
    /// `is_broken` only takes samples, and would mistake many short freezes for a long one.
    pub(super) fn note_running(&mut self, callee: usize) {
        let heard: Vec<Pair> = self
            .connections
            .keys()
            .copied()
            .filter(|&(from, to)| {
                to == callee && self.passes((from, to)) && self.passes((to, from))
            })
            .collect();
        for pair in heard {
            self.connections.entry(pair).and_modify(|connection| connection.silent_since = None);
        }
    }

    /// Closes a connection at the callee. Its calls are lost from now on, and the caller notices
    /// that later.
    pub(super) fn close_by_callee(&mut self, pair: Pair) {
        if let Some(connection) = self.connections.get_mut(&pair) {
            // No process has this number.
            connection.boot = u32::MAX;
        }
    }

    /// Removes the connections that a process had opened.
    pub(super) fn forget_caller(&mut self, caller: usize) {
        self.connections.retain(|pair, _| pair.0 != caller);
    }

    /// Returns the endpoints of a connection, if it still exists.
    pub(super) fn pair_of(&self, epoch: u64) -> Option<Pair> {
        let pair = *self.pairs.get(&epoch)?;
        (self.connections.get(&pair)?.epoch == epoch).then_some(pair)
    }
}

/// Longest delay of a message.
const DELAY_MAX: Duration = Duration::from_secs(3);
