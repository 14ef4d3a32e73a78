//! Routes: which nodes hold a key. They are the preference lists of each replication class, as a
//! node reported them.
//!
//! A route is only a hint: any node can handle any request, and a replica just saves one hop. So
//! old routes are acceptable. They are requested again in the background after `FRESH_FOR`, or when
//! one of their nodes could not be reached.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use shoal_protocol::client::{NodeEndpoint, Routes};
use shoal_protocol::id::{NodeId, Partition, ReplicationClass};
use shoal_protocol::time::Instant;

use super::{Pool, Target, locked};

/// The routes of all replication classes in use.
#[derive(Debug)]
pub(crate) struct RouteTable {
    /// The configured addresses, used until routes are known.
    seeds: Vec<Arc<Target>>,
    classes: Mutex<BTreeMap<ReplicationClass, Known>>,
    in_flight: Mutex<BTreeSet<ReplicationClass>>,
}

#[derive(Debug)]
struct Known {
    routes: Arc<Routes>,
    /// Addresses of `routes.nodes`, in the same order.
    nodes: Vec<Arc<Target>>,
    /// Configured addresses that do not belong to a known node.
    others: Vec<Arc<Target>>,
    area: Arc<[String]>,
    /// `None` if the routes may be outdated.
    since: Option<Instant>,
    learned: Instant,
}

/// The nodes for a request, in order of preference.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Candidates {
    pub(crate) targets: Vec<Arc<Target>>,
    /// Number of nodes at the front that hold the key.
    pub(crate) replicas_count: usize,
    /// The named regions that hold partitions of the class.
    pub(crate) area: Arc<[String]>,
}

impl RouteTable {
    pub(crate) fn new(seeds: &[String]) -> Self {
        let target = |seed: &String| {
            Arc::new(Target { addresses: vec![seed.clone()], region: String::new() })
        };
        Self {
            seeds: seeds.iter().map(target).collect(),
            classes: Mutex::default(),
            in_flight: Mutex::default(),
        }
    }

    /// Stores the routes that a node reported.
    pub(crate) fn learn(
        &self,
        class: ReplicationClass,
        routes: Arc<Routes>,
        pool: &Pool,
        now: Instant,
    ) {
        let seeds = || self.seeds.iter().flat_map(|seed| &seed.addresses);
        // An address where a node has responded before certainly works from here, so it comes
        // first.
        let proven: Vec<(Option<NodeId>, &String)> =
            seeds().map(|seed| (pool.id_at(seed), seed)).collect();
        let target_of = |node: &NodeEndpoint| {
            let own = proven.iter().filter(|(id, _)| *id == Some(node.node)).map(|(_, seed)| *seed);
            let mut addresses: Vec<String> = Vec::new();
            for address in own.chain(&node.addresses) {
                if !addresses.contains(address) {
                    addresses.push(address.clone());
                }
            }
            Arc::new(Target { addresses, region: node.region.clone() })
        };
        let nodes: Vec<Arc<Target>> = routes.nodes.iter().map(target_of).collect();
        let is_known = |seed: &Arc<Target>| {
            nodes.iter().any(|node| node.addresses.contains(&seed.addresses[0]))
        };
        let others = self.seeds.iter().filter(|seed| !is_known(seed)).cloned().collect();
        let mut area = Vec::new();
        for holder in
            routes.preference.iter().flatten().filter_map(|index| nodes.get(usize::from(*index)))
        {
            if !holder.region.is_empty() && !area.contains(&holder.region) {
                area.push(holder.region.clone());
            }
        }
        let area = area.into();
        locked(&self.classes)
            .insert(class, Known { routes, nodes, others, area, since: Some(now), learned: now });
        locked(&self.in_flight).remove(&class);
    }

    /// Returns whether no routes are known yet.
    pub(crate) fn is_empty(&self) -> bool {
        locked(&self.classes).is_empty()
    }

    /// Notes that the routes could not be fetched, so that the next request may try again.
    pub(crate) fn not_learned(&self, class: ReplicationClass) {
        locked(&self.in_flight).remove(&class);
    }

    /// Returns whether the caller should fetch the routes of `class` now. True for only one caller
    /// at a time.
    pub(crate) fn wants(&self, class: ReplicationClass, now: Instant) -> bool {
        let since = locked(&self.classes).get(&class).and_then(|known| known.since);
        let fresh = since.is_some_and(|since| now.since(since) < FRESH_FOR);
        !fresh && locked(&self.in_flight).insert(class)
    }

    /// Notes that a node could not be reached, so the routes may be outdated. Repeated failures do
    /// not cause a fetch each time.
    pub(crate) fn mark_outdated(&self, now: Instant) {
        self.mark_outdated_after(now, REFETCH_AFTER);
    }

    /// Notes that a proposer took long, so the routes may name it as slow by now.
    pub(crate) fn mark_speeds_outdated(&self, now: Instant) {
        self.mark_outdated_after(now, SPEED_REFETCH_AFTER);
    }

    fn mark_outdated_after(&self, now: Instant, age: Duration) {
        for known in locked(&self.classes).values_mut() {
            if now.since(known.learned) >= age {
                known.since = None;
            }
        }
    }

    /// Returns whether a target has reported itself as slow. It is then the last choice as a Paxos
    /// proposer.
    pub(crate) fn is_slow(&self, class: ReplicationClass, target: &Arc<Target>) -> bool {
        let classes = locked(&self.classes);
        let Some(known) = classes.get(&class) else { return false };
        known.routes.slow.iter().any(|index| known.nodes.get(usize::from(*index)) == Some(target))
    }

    /// Lets `choose` select one of the replicas of `partition`. `None` without routes, and with
    /// regions.
    pub(crate) fn choose_replica(
        &self,
        partition: Partition,
        choose: impl for<'a> FnOnce(
            &mut dyn Iterator<Item = &'a Arc<Target>>,
        ) -> Option<&'a Arc<Target>>,
    ) -> Option<Arc<Target>> {
        let classes = locked(&self.classes);
        let known = classes.get(&partition.class).filter(|known| known.area.is_empty())?;
        let preference = known.routes.preference.get(usize::from(partition.index))?;
        let mut replicas = preference
            .iter()
            .filter_map(|index| known.nodes.get(usize::from(*index)))
            .filter(|node| !node.addresses.is_empty());
        choose(&mut replicas).cloned()
    }

    /// Returns whether a candidate comes from the routes. A configured address may be anything.
    pub(crate) fn is_member(&self, target: &Arc<Target>) -> bool {
        !self.seeds.iter().any(|seed| Arc::ptr_eq(seed, target))
    }

    /// Returns the nodes for a request to `partition`: its replicas in order, then all other nodes,
    /// then the configured addresses.
    pub(crate) fn candidates(&self, partition: Option<Partition>) -> Candidates {
        self.candidates_in(
            partition.map(|partition| partition.class),
            partition.map(|partition| partition.index),
        )
    }

    /// Does the same for a request that may concern all partitions of a class.
    pub(crate) fn candidates_in(
        &self,
        class: Option<ReplicationClass>,
        index: Option<u16>,
    ) -> Candidates {
        let classes = locked(&self.classes);
        let known = match class {
            Some(class) => classes.get(&class),
            None => classes.values().next(),
        };
        let Some(known) = known else {
            return Candidates {
                targets: self.seeds.clone(),
                replicas_count: 0,
                area: Arc::default(),
            };
        };
        let preference = index.and_then(|index| known.routes.preference.get(usize::from(index)));
        let replicas: Vec<usize> =
            preference.into_iter().flatten().map(|index| usize::from(*index)).collect();
        let reachable = |index: usize| {
            known.nodes.get(index).filter(|node| !node.addresses.is_empty()).cloned()
        };
        let mut targets: Vec<Arc<Target>> =
            replicas.iter().filter_map(|index| reachable(*index)).collect();
        let replicas_count = targets.len();
        targets.extend(
            (0..known.nodes.len()).filter(|index| !replicas.contains(index)).filter_map(reachable),
        );
        targets.extend(known.others.iter().cloned());
        Candidates { targets, replicas_count, area: Arc::clone(&known.area) }
    }
}

/// Layouts change rarely, and using an old one for a minute costs only an extra hop.
const FRESH_FOR: Duration = Duration::from_secs(60);
/// Shortest time between two fetches caused by unreachable nodes.
const REFETCH_AFTER: Duration = Duration::from_secs(2);
/// The same for slow proposers. A busy cluster has slow requests all the time, and nodes need about
/// so long to find a slow one.
const SPEED_REFETCH_AFTER: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use shoal_protocol::id::ViewId;

    use super::*;
    use crate::transport::{Clock, Dial, DialError, Dialing, HelloFields, TokenSource, Tokens};

    const CLASS: ReplicationClass = ReplicationClass::new(3, 0, 0);

    struct Nobody;

    impl Dial for Nobody {
        fn dial<'a>(&'a self, address: &'a str) -> Dialing<'a> {
            let reason = "nobody".into();
            Box::pin(async move { Err(DialError::Unreachable { address: address.into(), reason }) })
        }
    }

    fn routes(names: &[&str], preference: Vec<u16>) -> Arc<Routes> {
        let node = |(n, name): (usize, &&str)| NodeEndpoint {
            node: NodeId(n as u64),
            name: (*name).into(),
            zone: String::new(),
            weight: 100,
            addresses: vec![(*name).into()],
            region: String::new(),
        };
        let nodes = names.iter().enumerate().map(node).collect();
        Arc::new(Routes { view: ViewId(1), nodes, preference: vec![preference], slow: Vec::new() })
    }

    fn names(table: &RouteTable, index: u16) -> (Vec<String>, usize) {
        let candidates = table.candidates(Some(Partition { class: CLASS, index }));
        (
            candidates.targets.iter().map(|target| target.name().to_owned()).collect(),
            candidates.replicas_count,
        )
    }

    fn table() -> (RouteTable, Pool) {
        let pool = Pool::new(
            Arc::new(Nobody),
            HelloFields { tokens: Tokens::new(TokenSource::None), software: String::new() },
            Clock::start(),
        );
        (RouteTable::new(&["b".into(), "x".into()]), pool)
    }

    #[test]
    fn replicas_come_first_and_configured_addresses_are_kept() {
        let (table, pool) = table();
        assert_eq!(names(&table, 0), (vec!["b".into(), "x".into()], 0));
        table.learn(CLASS, routes(&["a", "b", "c"], vec![2, 1]), &pool, Instant(0));
        assert_eq!(names(&table, 0), (["c", "b", "a", "x"].map(String::from).into(), 2));
        assert_eq!(
            names(&table, 1),
            (["a", "b", "c", "x"].map(String::from).into(), 0),
            "the partition does not exist"
        );
        table.learn(CLASS, routes(&["a"], vec![0, 9]), &pool, Instant(0));
        assert_eq!(
            names(&table, 0),
            (["a", "b", "x"].map(String::from).into(), 1),
            "an index out of range"
        );
    }

    #[test]
    fn one_caller_fetches_routes_that_are_missing_old_or_outdated() {
        let (table, pool) = table();
        let start = Instant(0);
        let soon = Instant(0) + REFETCH_AFTER;
        assert!(table.wants(CLASS, start));
        assert!(!table.wants(CLASS, start), "another caller is already fetching them");
        table.not_learned(CLASS);
        assert!(table.wants(CLASS, start));
        table.learn(CLASS, routes(&["a"], vec![0]), &pool, start);
        assert!(!table.wants(CLASS, soon));
        table.mark_outdated(start);
        assert!(!table.wants(CLASS, soon), "the routes are too new to be fetched again");
        table.mark_outdated(soon);
        assert!(table.wants(CLASS, soon));
        table.learn(CLASS, routes(&["a"], vec![0]), &pool, soon);
        assert!(table.wants(CLASS, soon + FRESH_FOR));
    }
}
