//! Turns: the queue in which transactions on busy keys wait before they begin. Transactions that
//! compete for the same keys abort each other, and waste their rounds. With a *turn* on all its
//! keys, a transaction usually runs alone. Transactions that only read (*readers*) get a limited
//! part of a key's time, so that they cannot starve writers.
//!
//! Shape: one proposer has the turns of a keyspace. A turn gets all its keys at once, so waiting
//! turns cannot deadlock. A later turn may overtake those that must wait, except the oldest, so
//! none starves.
//!
//! ```text
//!          Take              its keys are free              End, or TURN_LAPSE
//!   none -------> waiting ---------------------> granted ----------------------> none
//! ```
//!
//! Source: docs/design/transactions.md#turns; conservative two-phase locking.
//! Invariant: no guarantee rests on a turn. If this table is lost, or two nodes have one,
//! transactions only compete by wound-wait again.

use std::collections::{BTreeMap, BTreeSet};

use shoal_protocol::conditional::{IdempotencyKey, Stamp};
use shoal_protocol::id::{KeyspaceId, Tenant};
use shoal_protocol::time::Instant;
use shoal_protocol::transaction::TURN_LAPSE;

/// The turns of all keyspaces that this proposer serves. Keys are `Place::row_hash`es, and `R` is a
/// request that waits for a response.
#[derive(Debug)]
pub(super) struct Turns<R> {
    /// In the order of their arrival.
    waiting: Vec<WaitingTurn<R>>,
    granted: BTreeMap<TurnName, GrantedTurn>,
    /// The keys of the granted turns that have not lapsed.
    taken: BTreeSet<u64>,
    /// Until when each key is closed to readers, because one of them has held it.
    cooldowns: BTreeMap<u64, Instant>,
    next_deadline: Option<Instant>,
}

/// The identity of a turn. With the tenant, no client can end the turn of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TurnName {
    tenant: Tenant,
    keyspace: KeyspaceId,
    slot: u64,
    stamp: Stamp,
}

/// What a turn asks for.
#[derive(Debug)]
pub(super) struct TurnDemand {
    pub(super) name: TurnName,
    pub(super) keys: Vec<u64>,
    pub(super) is_reader: bool,
}

#[derive(Debug)]
struct WaitingTurn<R> {
    demand: TurnDemand,
    /// The open requests with their deadlines. There are several if a client has repeated its
    /// transaction at another node, and none between two polls.
    requests: Vec<(R, Instant)>,
    /// When it loses its place, unless another request comes.
    forgotten_at: Instant,
}

#[derive(Debug)]
struct GrantedTurn {
    demand: TurnDemand,
    began: Instant,
    /// A reader's turn is kept after it has lapsed, because its `End` tells how long it has held
    /// the keys.
    has_lapsed: bool,
}

/// A request, and whether its turn is granted.
pub(super) type TurnResponse<R> = (R, bool);

impl TurnName {
    pub(super) const fn new(tenant: Tenant, keyspace: KeyspaceId, id: IdempotencyKey) -> Self {
        Self { tenant, keyspace, slot: id.slot, stamp: id.stamp }
    }
}

impl<R> Turns<R> {
    pub(super) const fn new() -> Self {
        Self {
            waiting: Vec::new(),
            granted: BTreeMap::new(),
            taken: BTreeSet::new(),
            cooldowns: BTreeMap::new(),
            next_deadline: None,
        }
    }

    /// Adds a request that waits until `deadline` at most. `advance` must follow. Returns the
    /// request if the table is full.
    pub(super) fn take(
        &mut self,
        demand: TurnDemand,
        request: R,
        deadline: Instant,
    ) -> Result<(), R> {
        let forgotten_at = deadline + TURN_LAPSE;
        if let Some(known) = self.waiting.iter_mut().find(|turn| turn.demand.name == demand.name) {
            known.requests.push((request, deadline));
            known.forgotten_at = known.forgotten_at.max(forgotten_at);
            return Ok(());
        }
        if self.waiting.len() + self.granted.len() >= TURNS_COUNT_MAX {
            return Err(request);
        }
        self.waiting.push(WaitingTurn {
            demand,
            requests: vec![(request, deadline)],
            forgotten_at,
        });
        Ok(())
    }

    /// Ends a turn, if it is granted. `advance` must follow.
    pub(super) fn end(&mut self, now: Instant, name: TurnName) {
        let Some(turn) = self.granted.remove(&name) else { return };
        if !turn.has_lapsed {
            for key in &turn.demand.keys {
                self.taken.remove(key);
            }
        }
        if turn.demand.is_reader {
            let until = turn.began + now.since(turn.began) * READER_SHARE_DIVISOR;
            self.close_to_readers(now, &turn.demand.keys, until);
        }
    }

    /// Lets old turns lapse, and grants all that can begin. Returns the requests that end.
    pub(super) fn advance(&mut self, now: Instant) -> Vec<TurnResponse<R>> {
        self.next_deadline = None;
        self.lapse(now);

        let mut responses = Vec::new();
        let mut reserved = Reservations::default();
        for mut turn in std::mem::take(&mut self.waiting) {
            // A turn without an open request keeps its place. Its coordinator may have died, so it
            // is neither granted nor waited for.
            let is_granted = !turn.requests.is_empty()
                && (self.granted.contains_key(&turn.demand.name)
                    || self.may_begin(now, &mut turn.demand, &mut reserved));
            if is_granted {
                responses.extend(turn.requests.into_iter().map(|(request, _)| (request, true)));
                self.grant(now, turn.demand);
                continue;
            }

            let expired = turn.requests.extract_if(.., |(_, deadline)| *deadline <= now);
            responses.extend(expired.map(|(request, _)| (request, false)));
            if now < turn.forgotten_at {
                let first = turn.requests.iter().map(|(_, deadline)| *deadline).min();
                self.wake_at(first.unwrap_or(turn.forgotten_at));
                self.waiting.push(turn);
            }
        }
        responses
    }

    pub(super) fn is_granted(&self, name: TurnName) -> bool {
        self.granted.contains_key(&name)
    }

    /// Returns when `advance` must be called next.
    pub(super) const fn next_deadline(&self) -> Option<Instant> {
        self.next_deadline
    }

    pub(super) fn requests(&self) -> impl Iterator<Item = &R> {
        self.waiting.iter().flat_map(|turn| &turn.requests).map(|(request, _)| request)
    }

    /// Returns whether all keys of a turn are free. If not, it may keep later turns off them.
    fn may_begin(
        &mut self,
        now: Instant,
        demand: &mut TurnDemand,
        reserved: &mut Reservations,
    ) -> bool {
        // A reader that waits for a cooldown holds up only later readers.
        if demand.is_reader {
            let cooldowns = demand.keys.iter().filter_map(|key| self.cooldowns.get(key));
            let cooldown = cooldowns.copied().max().filter(|until| now < *until);
            let follows_reader = demand.keys.iter().any(|key| reserved.for_reader.contains(key));
            if let Some(until) = cooldown {
                self.wake_at(until);
            }
            if cooldown.is_some() || follows_reader {
                reserve_once(&mut reserved.for_reader, &demand.keys);
                return false;
            }
        }

        let is_taken = |key: &u64| self.taken.contains(key) || reserved.for_oldest.contains(key);
        let Some(position) = demand.keys.iter().position(is_taken) else { return true };
        // Move this key to the front. It is likely to be taken at the next check, too, which then
        // ends at once.
        demand.keys.swap(0, position);
        reserve_once(&mut reserved.for_oldest, &demand.keys);
        false
    }

    fn grant(&mut self, now: Instant, demand: TurnDemand) {
        // A repetition shares the turn of the first request.
        if self.granted.contains_key(&demand.name) {
            return;
        }
        self.taken.extend(&demand.keys);
        if demand.is_reader {
            // Assume the longest turn, in case the reader dies and its intents hold the keys until
            // they are overdue. `end` corrects the cooldown.
            self.close_to_readers(now, &demand.keys, now + TURN_LAPSE * READER_SHARE_DIVISOR);
        }
        self.wake_at(now + TURN_LAPSE);
        self.granted.insert(demand.name, GrantedTurn { demand, began: now, has_lapsed: false });
    }

    fn lapse(&mut self, now: Instant) {
        let mut deadlines = Vec::new();
        self.granted.retain(|_, turn| {
            if !turn.has_lapsed && turn.began + TURN_LAPSE <= now {
                turn.has_lapsed = true;
                for key in &turn.demand.keys {
                    self.taken.remove(key);
                }
            }

            let is_kept_longer = turn.has_lapsed && turn.demand.is_reader;
            let until =
                turn.began + TURN_LAPSE * if is_kept_longer { READER_SHARE_DIVISOR } else { 1 };
            deadlines.extend((now < until).then_some(until));
            now < until
        });
        self.next_deadline = deadlines.into_iter().min();
    }

    fn close_to_readers(&mut self, now: Instant, keys: &[u64], until: Instant) {
        self.cooldowns.retain(|_, until| now < *until);
        self.cooldowns.extend(keys.iter().map(|key| (*key, until)));
    }

    fn wake_at(&mut self, at: Instant) {
        self.next_deadline = Some(self.next_deadline.map_or(at, |known| known.min(at)));
    }
}

/// The keys that later turns must leave to earlier ones, during one pass over the queue.
#[derive(Default)]
struct Reservations {
    /// Those of the oldest turn that waits for other turns.
    for_oldest: BTreeSet<u64>,
    /// Those of the oldest reader that waits for a cooldown.
    for_reader: BTreeSet<u64>,
}

/// Reserves keys, unless an older turn has done so.
fn reserve_once(reserved: &mut BTreeSet<u64>, keys: &[u64]) {
    if reserved.is_empty() {
        reserved.extend(keys);
    }
}

/// Readers together may hold a key for at most the time divided by this.
const READER_SHARE_DIVISOR: u32 = 10;
/// Most turns. Each change looks at all of them, which takes about a tenth of a millisecond.
const TURNS_COUNT_MAX: usize = 4_096;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// A table whose turns and requests are named by numbers.
    struct Table {
        turns: Turns<u64>,
        now: Instant,
    }

    impl Table {
        fn new() -> Self {
            Self { turns: Turns::new(), now: Instant(0) }
        }

        fn ask(&mut self, id: u64, keys: &[u64], is_reader: bool, wait: Duration) -> Vec<u64> {
            let demand = TurnDemand { name: name(id), keys: keys.to_vec(), is_reader };
            self.turns.take(demand, id, self.now + wait).unwrap();
            self.granted()
        }

        fn take(&mut self, id: u64, keys: &[u64]) -> Vec<u64> {
            self.ask(id, keys, false, LONG)
        }

        fn end(&mut self, id: u64) -> Vec<u64> {
            self.turns.end(self.now, name(id));
            self.granted()
        }

        /// Moves on to the table's next deadline.
        fn tick(&mut self) -> Vec<u64> {
            self.now = self.turns.next_deadline().unwrap();
            self.granted()
        }

        fn granted(&mut self) -> Vec<u64> {
            let responses = self.turns.advance(self.now).into_iter();
            responses.filter_map(|(id, is_granted)| is_granted.then_some(id)).collect()
        }
    }

    fn name(slot: u64) -> TurnName {
        TurnName::new(Tenant::of(1), KeyspaceId(1), IdempotencyKey { slot, stamp: Stamp(0) })
    }

    const LONG: Duration = Duration::from_secs(60);
    const NONE: [u64; 0] = [];

    #[test]
    fn later_turns_overtake_all_but_the_oldest_one() {
        let mut table = Table::new();
        assert_eq!(table.take(1, &[10]), [1]);
        assert_eq!(table.take(2, &[10, 20]), NONE);
        assert_eq!(table.take(3, &[10, 30]), NONE);
        assert_eq!(table.take(4, &[20]), NONE);
        assert_eq!(table.take(5, &[30]), [5]);

        assert_eq!(table.end(1), [2]);
        assert_eq!(table.end(2), [4]);
        assert_eq!(table.end(5), [3]);
    }

    #[test]
    fn a_turn_lapses_and_its_late_end_leaves_the_next_one_alone() {
        let mut table = Table::new();
        for id in 1..=3 {
            table.take(id, &[10]);
        }
        assert_eq!((table.tick(), table.now), (vec![2], Instant(0) + TURN_LAPSE));
        assert_eq!(table.end(1), NONE);
        assert_eq!(table.end(2), [3]);
    }

    #[test]
    fn a_repeated_request_keeps_the_place_and_shares_the_turn() {
        let mut table = Table::new();
        table.take(1, &[10]);
        table.ask(2, &[10], false, TURN_LAPSE / 2);
        table.take(3, &[10]);
        assert_eq!((table.tick(), table.turns.requests().count()), (vec![], 1));

        table.take(2, &[10]);
        assert_eq!(table.end(1), [2]);
        assert_eq!(table.take(2, &[10]), [2]);
    }

    #[test]
    fn readers_together_hold_a_key_for_a_tenth_of_the_time_and_writers_do_not_wait_for_the_rest() {
        for held in [TURN_LAPSE / 10, TURN_LAPSE * 3] {
            let mut table = Table::new();
            assert_eq!(table.ask(1, &[10], true, LONG), [1]);
            assert_eq!(table.ask(2, &[10, 20], true, LONG), NONE);
            table.now = table.now + held;
            assert_eq!(table.granted(), NONE);
            assert_eq!(table.end(1), NONE);

            assert_eq!(table.ask(3, &[20], true, LONG), NONE, "an older reader waits for this key");
            assert_eq!(table.take(4, &[10, 20]), [4]);
            table.end(4);
            assert_eq!((table.tick(), table.now), (vec![2], Instant(0) + held * 10));
        }
    }
}
