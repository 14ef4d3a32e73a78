//! Limits the number of connections. If all places are taken, another connection loses its place to a new one.
//!
//! Shape: each connection has a `Seat`. At first it belongs to an address, and to a principal once the client is
//! authenticated. Clients that are not authenticated (*strangers*) lose their places first: the address with the
//! most connections loses its oldest one. If there are few strangers, the principal with the most connections
//! loses its oldest one. So a single client can use all places, but cannot keep others out.
//! Invariant: every taken place belongs to a `Seat` that exists.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

/// The places for one kind of connection. Clones share them.
#[derive(Clone, Debug)]
pub(super) struct Places(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    count_max: usize,
    seats: Mutex<Seats>,
}

#[derive(Debug, Default)]
struct Seats {
    /// In the order in which they were taken.
    taken: BTreeMap<u64, Taken>,
    last: u64,
}

#[derive(Debug)]
struct Taken {
    holder: Holder,
    lost: Arc<Notify>,
}

/// A client, as far as the node can tell it from others.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Holder {
    /// A client that is not authenticated, with its address. A proxy's address stands for many clients, so each
    /// connection of a proxy gets a number of its own.
    Stranger(Option<IpAddr>, u64),
    Principal(Arc<str>),
}

/// The place of one connection. Dropping it frees the place.
#[derive(Debug)]
pub(super) struct Seat {
    places: Places,
    number: u64,
    stranger: Holder,
    is_known: AtomicBool,
    lost: Arc<Notify>,
}

impl Places {
    pub(super) fn new(count_max: usize) -> Self {
        Self(Arc::new(Shared { count_max: count_max.max(1), seats: Mutex::default() }))
    }

    /// Takes a place, if necessary from another connection. Returns `None` if no connection has to give way.
    /// `address` is `None` for a proxy.
    pub(super) fn enter(&self, address: Option<IpAddr>) -> Option<Seat> {
        let mut seats = self.seats();
        if seats.taken.len() >= self.0.count_max {
            let loser = seats.loser(self.0.count_max)?;
            if let Some(taken) = seats.taken.remove(&loser) {
                taken.lost.notify_one();
            }
        }
        seats.last += 1;
        let number = seats.last;
        let lost = Arc::<Notify>::default();
        let own = if address.is_some() { 0 } else { number };
        let holder = Holder::Stranger(address.map(network), own);
        seats.taken.insert(number, Taken { holder: holder.clone(), lost: Arc::clone(&lost) });
        Some(Seat { places: self.clone(), number, stranger: holder, is_known: AtomicBool::new(false), lost })
    }

    fn seats(&self) -> MutexGuard<'_, Seats> {
        self.0.seats.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Seats {
    /// Returns the connection that loses its place to the next one.
    fn loser(&self, count_max: usize) -> Option<u64> {
        let mut counts = BTreeMap::<&Holder, usize>::new();
        for taken in self.taken.values() {
            *counts.entry(&taken.holder).or_default() += 1;
        }
        let (strangers, principals): (Vec<_>, Vec<_>) =
            counts.into_iter().partition(|(holder, _)| matches!(holder, Holder::Stranger(..)));
        let strangers_count: usize = strangers.iter().map(|(_, count)| count).sum();
        let largest = most(principals).filter(|(_, count)| *count > count_max / SMALL_PART);
        let (holder, _) = match largest {
            Some(largest) if strangers_count <= count_max / STRANGERS_PART => largest,
            Some(_) | None => most(strangers)?,
        };
        self.taken.iter().find(|(_, taken)| taken.holder == *holder).map(|(number, _)| *number)
    }
}

impl Seat {
    /// Notes that the connection belongs to this principal.
    pub(super) fn belongs_to(&self, name: &str) {
        if !self.is_known.swap(true, Relaxed)
            && let Some(taken) = self.places.seats().taken.get_mut(&self.number)
        {
            taken.holder = Holder::Principal(name.into());
        }
    }

    /// Returns the holder that stands for clients of this connection until they are authenticated.
    pub(super) fn stranger(&self) -> Holder {
        self.stranger.clone()
    }

    /// Waits until another connection has taken the place.
    pub(super) async fn lost(&self) {
        self.lost.notified().await;
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.places.seats().taken.remove(&self.number);
    }
}

fn most(holders: Vec<(&Holder, usize)>) -> Option<(&Holder, usize)> {
    holders.into_iter().max_by_key(|(_, count)| *count)
}

/// Returns what the addresses of one subscriber have in common: the whole address, or with IPv6 its first half.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6((u128::from(address) & !u128::from(u64::MAX)).into()),
        address @ IpAddr::V4(_) => address,
    }
}

/// Strangers keep one in this many places, even if principals need them.
const STRANGERS_PART: usize = 8;
/// A principal with no more than one in this many places loses none.
const SMALL_PART: usize = 32;

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn address(last: u8) -> Option<IpAddr> {
        Some(IpAddr::from([192, 0, 2, last]))
    }

    fn is_lost(seat: &Seat) -> bool {
        seat.lost().now_or_never().is_some()
    }

    #[test]
    fn strangers_give_way_first_and_of_them_the_oldest_of_the_busiest_address() {
        let places = Places::new(64);
        let known = places.enter(address(1)).unwrap();
        known.belongs_to("ada");
        let quiet = places.enter(address(2)).unwrap();
        let crowd: Vec<Seat> = (0..62).map(|_| places.enter(address(3)).unwrap()).collect();
        let next = places.enter(address(4)).unwrap();
        assert!(is_lost(&crowd[0]) && !is_lost(&crowd[1]));
        assert!(!is_lost(&known) && !is_lost(&quiet) && !is_lost(&next));
        drop(next);
        assert!(places.enter(address(3)).is_some() && !is_lost(&crowd[1]), "a place was free");
    }

    #[test]
    fn one_principal_can_use_all_places_but_cannot_keep_others_out() {
        let places = Places::new(64);
        let enter = |name: &str| {
            let seat = places.enter(address(1))?;
            seat.belongs_to(name);
            Some(seat)
        };
        let all: Vec<Seat> = (0..64).map(|_| enter("hog").unwrap()).collect();
        let others: Vec<Seat> = (0..8).map(|_| places.enter(address(2)).unwrap()).collect();
        assert!(all[..8].iter().all(is_lost) && !is_lost(&all[8]));
        let bob = enter("bob").unwrap();
        assert!(is_lost(&all[8]) && !others.iter().any(is_lost));
        drop((all, others, bob));
        let many: Vec<Seat> = (0..64).map(|number| enter(&number.to_string()).unwrap()).collect();
        assert!(places.enter(address(1)).is_none(), "each principal has a small share");
        drop(many);
    }
}
