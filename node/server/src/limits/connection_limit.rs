//! Limits the number of connections. If all permits are taken, another connection loses its permit
//! to a new one.
//!
//! Shape: each connection has a `ConnectionPermit`. At first it belongs to an address, and to a
//! tenant once the client is authenticated. Clients that are not authenticated (*unauthenticated
//! clients*) lose their permits first: the address with the most connections loses its oldest one.
//! If there are few unauthenticated clients, the credential with the most connections loses one:
//! the oldest of its subject that has the most. So a single client can use all permits, but cannot
//! keep others out.
//! Invariant: every entry belongs to a `ConnectionPermit` that exists.
//!
//! A *credential* is a registered token or signing key. A *subject* is one user of a credential, as
//! a signed token names it. A *tenant* is a credential together with a subject.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use shoal_core::admission::{Account, CountedConnection, is_small};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::Tenant;
use tokio::sync::Notify;

use super::time_shares::Payer;

/// The permits for one kind of connection. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionLimit(Arc<LimitState>);

#[derive(Debug)]
struct LimitState {
    count_max: usize,
    permits: Mutex<Permits>,
}

#[derive(Debug, Default)]
struct Permits {
    /// In the order in which they were taken.
    taken: BTreeMap<u64, PermitEntry>,
    /// The numbers of each holder's permits.
    held: BTreeMap<ClientKey, BTreeSet<u64>>,
    /// The ranks of the holders, so that a flood of connections needs no search.
    unauthenticated: Holders,
    credentials: BTreeMap<u64, Holders>,
    /// The count of permits and the id of each credential.
    by_count: BTreeSet<(usize, u64)>,
    last: u64,
}

#[derive(Debug, Default)]
struct Holders {
    ranks: BTreeSet<HolderRank>,
    permits_count: usize,
}

/// The count of a holder's permits, and the number of its oldest one. The highest rank loses that
/// permit.
type HolderRank = (usize, Reverse<u64>);

#[derive(Debug)]
struct PermitEntry {
    holder: ClientKey,
    lost: Arc<Notify>,
}

/// A client, as far as the node can tell it from others.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ClientKey {
    /// A client that is not authenticated, with its address. If a proxy has not forwarded that
    /// address, the connection gets a number of its own.
    Unauthenticated(Option<IpAddr>, u64),
    Tenant(Tenant),
}

impl ClientKey {
    fn unauthenticated(address: Option<IpAddr>, permit_number: u64) -> Self {
        Self::Unauthenticated(
            address.map(network),
            if address.is_some() { 0 } else { permit_number },
        )
    }
}

/// The permit of one connection. Dropping it frees the permit.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    limit: ConnectionLimit,
    number: u64,
    /// The client's address. On the connection of a proxy, it changes with each request.
    address: Mutex<Option<IpAddr>>,
    tenant: OnceLock<CountedConnection>,
    is_peer: AtomicBool,
    lost: Arc<Notify>,
}

impl ConnectionLimit {
    pub(crate) fn new(count_max: usize) -> Self {
        Self(Arc::new(LimitState { count_max: count_max.max(1), permits: Mutex::default() }))
    }

    /// Takes a permit, if necessary from another connection. Returns `None` if no connection has to
    /// give way. `address` is `None` if the client is behind a proxy and its address is not known.
    pub(crate) fn enter(&self, address: Option<IpAddr>) -> Option<ConnectionPermit> {
        let mut permits = self.permits();
        if permits.taken.len() >= self.0.count_max {
            let evicted = permits.next_evicted(self.0.count_max)?;
            if let Some(taken) = permits.remove(evicted) {
                taken.lost.notify_one();
            }
        }
        permits.last += 1;
        let number = permits.last;
        let lost = Arc::<Notify>::default();
        permits.insert(
            number,
            PermitEntry {
                holder: ClientKey::unauthenticated(address, number),
                lost: Arc::clone(&lost),
            },
        );
        Some(ConnectionPermit {
            limit: self.clone(),
            number,
            address: Mutex::new(address),
            tenant: OnceLock::new(),
            is_peer: AtomicBool::new(false),
            lost,
        })
    }

    fn permits(&self) -> MutexGuard<'_, Permits> {
        self.0.permits.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Permits {
    /// Returns the connection that loses its permit to a new one.
    fn next_evicted(&self, count_max: usize) -> Option<u64> {
        // Unauthenticated clients lose first, unless they have few permits while some credential
        // has many. Otherwise that credential could keep every new client from logging in.
        let holders = match self.by_count.last().filter(|(count, _)| !is_small(count_max, *count)) {
            Some((_, largest))
                if self.unauthenticated.permits_count <= count_max / UNAUTHENTICATED_PART =>
            {
                self.credentials.get(largest)?
            }
            Some(_) | None => &self.unauthenticated,
        };
        holders.ranks.last().map(|(_, Reverse(oldest))| *oldest)
    }

    fn insert(&mut self, number: u64, entry: PermitEntry) {
        self.change(&entry.holder, |numbers| _ = numbers.insert(number));
        self.taken.insert(number, entry);
    }

    fn remove(&mut self, number: u64) -> Option<PermitEntry> {
        let entry = self.taken.remove(&number)?;
        self.change(&entry.holder, |numbers| _ = numbers.remove(&number));
        Some(entry)
    }

    /// Changes the permits of a holder, and its rank.
    fn change(&mut self, holder: &ClientKey, change: impl FnOnce(&mut BTreeSet<u64>)) {
        let mut numbers = self.held.remove(holder).unwrap_or_default();
        let rank = |numbers: &BTreeSet<u64>| Some((numbers.len(), Reverse(*numbers.first()?)));
        let before = numbers.len();
        let rank_before = rank(&numbers);
        change(&mut numbers);

        let Holders { ranks, permits_count } = match holder {
            ClientKey::Unauthenticated(..) => &mut self.unauthenticated,
            ClientKey::Tenant(tenant) => self.credentials.entry(tenant.credential).or_default(),
        };
        let count_after = *permits_count + numbers.len() - before;
        if let ClientKey::Tenant(tenant) = holder {
            self.by_count.remove(&(*permits_count, tenant.credential));
            self.by_count.insert((count_after, tenant.credential));
        }
        *permits_count = count_after;

        if let Some(rank) = rank_before {
            ranks.remove(&rank);
        }
        if let Some(rank) = rank(&numbers) {
            ranks.insert(rank);
            self.held.insert(holder.clone(), numbers);
        }
    }
}

impl ConnectionPermit {
    /// Notes that the connection belongs to this tenant.
    ///
    /// # Errors
    /// `quota_exceeded`: its credential has too many connections. This one stays unauthenticated.
    pub(crate) fn belongs_to(&self, account: &Account) -> Result<(), RequestError> {
        if self.tenant.set(account.count_connection()?).is_ok() {
            self.move_to(ClientKey::Tenant(account.tenant()));
        }
        Ok(())
    }

    /// Notes the address of the client whose request a proxy has sent on this connection.
    pub(crate) fn forwards_for(&self, address: Option<IpAddr>) {
        *self.address.lock().unwrap_or_else(PoisonError::into_inner) = address;
        if self.tenant.get().is_none() {
            self.move_to(self.unauthenticated());
        }
    }

    fn move_to(&self, holder: ClientKey) {
        let mut permits = self.limit.permits();
        if let Some(taken) = permits.remove(self.number) {
            permits.insert(self.number, PermitEntry { holder, ..taken });
        }
    }

    /// Notes that the connection is from a node of the cluster. It can then no longer be evicted,
    /// and does not count against the limit.
    pub(crate) fn belongs_to_node(&self) {
        self.is_peer.store(true, Relaxed);
        self.limit.permits().remove(self.number);
    }

    /// Returns the connection's tenant; `None` until the client is authenticated.
    pub(crate) fn tenant(&self) -> Option<Tenant> {
        self.tenant.get().map(CountedConnection::tenant)
    }

    /// Returns the client's address; `None` if a proxy has not forwarded it.
    pub(crate) fn address(&self) -> Option<IpAddr> {
        *self.address.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the holder that stands for clients of this connection until they are authenticated.
    pub(crate) fn unauthenticated(&self) -> ClientKey {
        ClientKey::unauthenticated(self.address(), self.number)
    }

    /// Returns the party to which the time of this connection is charged now.
    pub(crate) fn payer(&self) -> Payer {
        match self.tenant() {
            Some(tenant) => Payer::Client(ClientKey::Tenant(tenant)),
            None if self.is_peer.load(Relaxed) => Payer::Nodes,
            None => Payer::Client(self.unauthenticated()),
        }
    }

    /// Waits until another connection has taken the permit.
    pub(crate) async fn lost(&self) {
        self.lost.notified().await;
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.limit.permits().remove(self.number);
    }
}

/// Returns what the addresses of one subscriber have in common: the whole address, or with IPv6 its
/// first half.
pub(crate) fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6((u128::from(address) & !u128::from(u64::MAX)).into()),
        address @ IpAddr::V4(_) => address,
    }
}

/// While unauthenticated clients have at most one in this many permits, a credential that is not
/// small loses a permit first.
const UNAUTHENTICATED_PART: usize = 8;

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use shoal_core::admission::Budget;

    use super::*;

    fn address(last: u8) -> Option<IpAddr> {
        Some(IpAddr::from([192, 0, 2, last]))
    }

    fn is_lost(permit: &ConnectionPermit) -> bool {
        permit.lost().now_or_never().is_some()
    }

    #[test]
    fn unauthenticated_clients_give_way_first_and_of_them_the_oldest_of_the_busiest_address() {
        let limit = ConnectionLimit::new(64);
        let known = limit.enter(address(1)).unwrap();
        known.belongs_to(&Budget::new(0).account("ada")).unwrap();
        let quiet = limit.enter(address(2)).unwrap();
        let crowd: Vec<ConnectionPermit> =
            (0..62).map(|_| limit.enter(address(3)).unwrap()).collect();
        let next = limit.enter(address(4)).unwrap();
        assert!(is_lost(&crowd[0]) && !is_lost(&crowd[1]));
        assert!(!is_lost(&known) && !is_lost(&quiet) && !is_lost(&next));
        drop(next);
        assert!(limit.enter(address(3)).is_some() && !is_lost(&crowd[1]), "a place was free");
    }

    #[test]
    fn of_unauthenticated_clients_with_one_connection_each_the_oldest_gives_way() {
        let behind_proxy = |_| None;
        for address_of in [behind_proxy, address] {
            let limit = ConnectionLimit::new(8);
            let permits: Vec<ConnectionPermit> =
                (0..12).map(|at| limit.enter(address_of(at)).unwrap()).collect();
            assert!(permits[..4].iter().all(is_lost) && !permits[4..].iter().any(is_lost));
        }
    }

    #[test]
    fn unauthenticated_clients_from_the_address_of_a_node_do_not_take_its_place() {
        let limit = ConnectionLimit::new(8);
        let node = limit.enter(address(1)).unwrap();
        node.belongs_to_node();
        let crowd: Vec<ConnectionPermit> =
            (0..64).map(|_| limit.enter(address(1)).unwrap()).collect();
        assert!(!is_lost(&node) && is_lost(&crowd[0]));
    }

    #[test]
    fn one_principal_can_use_all_places_but_cannot_keep_others_out() {
        let limit = ConnectionLimit::new(64);
        let enter = |name: &str| {
            let permit = limit.enter(address(1))?;
            permit.belongs_to(&Budget::new(0).account(name)).unwrap();
            Some(permit)
        };
        let all: Vec<ConnectionPermit> = (0..64).map(|_| enter("hog").unwrap()).collect();
        let others: Vec<ConnectionPermit> =
            (0..8).map(|_| limit.enter(address(2)).unwrap()).collect();
        assert!(all[..8].iter().all(is_lost) && !is_lost(&all[8]));
        let bob = enter("bob").unwrap();
        assert!(is_lost(&all[8]) && !others.iter().any(is_lost));
        drop((all, others, bob));
        let many: Vec<ConnectionPermit> =
            (0..64).map(|number| enter(&number.to_string()).unwrap()).collect();
        assert!(limit.enter(address(1)).is_none(), "each tenant has a small share");
        drop(many);
    }

    #[test]
    fn the_subjects_of_one_credential_give_way_to_another_beginning_with_the_one_that_has_most() {
        let limit = ConnectionLimit::new(64);
        let enter = |credential, subject| {
            let permit = limit.enter(address(1)).unwrap();
            permit
                .belongs_to(&Budget::new(0).account(Tenant { subject, ..Tenant::of(credential) }))
                .unwrap();
            permit
        };
        let crowd: Vec<_> = (0..64_u64).map(|subject| enter(1, subject.min(62))).collect();
        let service: Vec<_> = (0..20).map(|_| enter(2, 0)).collect();
        assert!((0..64).filter(|at| is_lost(&crowd[*at])).eq((0..19).chain([62])));
        assert!(!service.iter().any(is_lost));
    }
}
