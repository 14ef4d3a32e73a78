//! The costs of operations that do not depend on the machine. They are counted, not timed, in a
//! simulated cluster of three idle nodes.
//!
//! Units: sums over all three nodes (N = 3, R = W = 2) for each operation of a client that sends
//! one request at a time: messages between nodes and their bytes (without frames and gossip), syncs
//! and written bytes of all disks, and allocations of the nodes' cores.

use std::fmt::Write;
use std::time::Duration;

use shoal_client::session::{Intent, Observed, Session, Verdict};
use shoal_protocol::address::{KeyspaceName, Place};
use shoal_protocol::client::{
    ClientRequest, ClientResponse, DataRequest, Get, KeyspaceInfo, KeyspaceKind, KeyspaceLayout,
    KeyspaceRequest, KeyspaceSpec, Scan, ScanScope,
};
use shoal_protocol::object::{Conflict, Element, Operation, Value};

use super::Sim;
use super::faults::Act;
use super::paper::{is_at_rest, quiet_with};
use super::stage::USUAL;
use super::world::client_clock;

/// Returns the costs as a table. `allocations` returns the number of allocations of this process so
/// far.
///
/// # Panics
/// Panics if the cluster refuses a request.
#[must_use]
pub fn table(allocations: fn() -> u64) -> String {
    let mut bench = Bench::begin(allocations);
    let value = |n: u64| Value::json(format!("\"{n:0>254}\""));
    let element = |n: u64| Element::Int((n % SET_ELEMENTS).cast_signed());

    let mut out = format!("{:<20}", "");
    for name in HEAD.iter() {
        _ = write!(out, "{name:>15}");
    }

    for n in 0..KEYS {
        bench.write("key", n, Operation::Put { value: value(n) });
        bench.write("counter", n, Operation::CounterAdd { by: 1 });
    }
    for n in 0..SET_ELEMENTS {
        bench.write("set", 0, Operation::SetAdd { element: element(n) });
    }

    for (name, operate) in [
        ("put of 256 B", &|bench: &mut Bench, n| {
            bench.write("key", n % KEYS, Operation::Put { value: value(n) })
        }),
        ("get", &|bench: &mut Bench, n| bench.read("key", n % KEYS)),
        ("counter add", &|bench: &mut Bench, n| {
            bench.write("counter", n % KEYS, Operation::CounterAdd { by: 1 })
        }),
        ("add to 1,000", &|bench: &mut Bench, n| {
            bench.write("set", 0, Operation::SetAdd { element: element(n) })
        }),
    ] as [(&str, &dyn Fn(&mut Bench, u64)); 4]
    {
        bench.measure(name, operate, &mut out);
    }

    // A collection lies in one partition.
    bench.keyspace = create_keyspace(&mut bench.sim, "lists", KeyspaceLayout::Collection);
    for n in 0..KEYS {
        bench.write("key", n, Operation::Put { value: value(n) });
    }
    bench.measure("scan of 100 rows", &|bench, _| bench.scan(), &mut out);
    out.push('\n');
    out
}

/// Returns the bytes of all messages between so many nodes with so many empty keyspaces: while one
/// more keyspace is created, and while one more node joins.
///
/// # Panics
/// Panics if the cluster refuses a request, or does not come to rest.
#[must_use]
pub fn metadata_bytes(nodes_count: usize, keyspaces_count: usize) -> [u64; 2] {
    let create = |sim: &mut Sim, number: usize| {
        let name = KeyspaceName::new(format!("tenant-{number:05}")).expect("a name");
        sim.admin.forget_session();
        let response = sim.insist(
            0,
            &ClientRequest::Keyspace(KeyspaceRequest::Create { name, spec: SPEC, area: None }),
        );
        assert!(matches!(response, Some(Ok(_))), "no keyspace: {response:?}");
    };
    let grow = |sim: &mut Sim, from: usize, to: usize| {
        for node in from..to {
            sim.world.act(Act::Boot(node));
        }
        let until = sim.world.now + 5 * PATIENCE;
        while !(0..to).all(|node| sim.world.status(node).is_some_and(|said| is_at_rest(&said, to)))
        {
            assert!(sim.world.now < until, "{to} nodes do not come to rest");
            sim.world.prolong();
            sim.run_for(Duration::from_secs(1));
        }
    };

    // The keyspaces are created before the cluster grows, because that takes less time.
    let mut sim = quiet_with(3, nodes_count - 2, |_| ());
    grow(&mut sim, 3, 3);
    for number in 0..keyspaces_count {
        create(&mut sim, number);
    }
    grow(&mut sim, 3, nodes_count);
    sim.run_for(Duration::from_secs(10));

    sim.world.work.message_bytes = 0;
    create(&mut sim, keyspaces_count);
    sim.run_for(Duration::from_secs(1));
    let creation = std::mem::take(&mut sim.world.work.message_bytes);

    grow(&mut sim, nodes_count, nodes_count + 1);
    assert_eq!(sim.world.findings, [""; 0]);
    [creation, sim.world.work.message_bytes]
}

struct Bench {
    sim: Sim,
    keyspace: KeyspaceInfo,
    session: Session,
}

impl Bench {
    fn begin(allocations: fn() -> u64) -> Self {
        let mut sim = quiet_with(3, 0, |_| ());
        sim.world.work.allocations_count = allocations;
        let until = sim.world.now + PATIENCE;
        let is_ready = |sim: &Sim| {
            (0..3).all(|node| sim.world.status(node).is_some_and(|said| is_at_rest(&said, 3)))
        };
        assert!(sim.run_until(until, is_ready), "the cluster does not come to rest");
        let keyspace = create_keyspace(&mut sim, "cache", KeyspaceLayout::Key);
        let grant = sim.grant(0, MOMENT).expect("a response").expect("a session");
        Self { sim, keyspace, session: Session::new(grant) }
    }

    fn place(&self, kind: &str, n: u64) -> Place {
        let has_collections = self.keyspace.spec.layout == KeyspaceLayout::Collection;
        Place {
            keyspace: self.keyspace.id,
            collection: if has_collections { COLLECTION } else { "" }.into(),
            key: format!("{kind}-{n:08}").into(),
        }
    }

    fn write(&mut self, kind: &str, n: u64, operation: Operation) {
        let place = self.place(kind, n);
        let observed = Observed::default();
        let spec = &self.keyspace.spec;
        let operation = &operation;
        let intent = Intent {
            place: &place,
            spec,
            operation,
            observed: &observed,
            w: None,
            quorum: None,
            level: None,
        };
        let bound = self
            .session
            .bind(client_clock(self.sim.world.now, 0), &intent)
            .expect("it can be bound");
        self.request(ClientRequest::Data(DataRequest::Write(bound.request())));
        self.session.verdict(bound.dot, Verdict::Applied);
    }

    fn read(&mut self, kind: &str, n: u64) {
        self.request(ClientRequest::Data(DataRequest::Get(Get {
            place: self.place(kind, n),
            r: None,
            min_ctx: None,
            level: None,
        })));
    }

    fn scan(&mut self) {
        let scope = ScanScope::Collection(COLLECTION.into());
        let scan = Scan::new(self.keyspace.id, scope, KEYS as u32);
        let response = self.request(ClientRequest::Data(DataRequest::Scan(scan)));
        assert!(matches!(response, ClientResponse::Page(page) if page.rows.len() == KEYS as usize));
    }

    fn request(&mut self, request: ClientRequest) -> ClientResponse {
        let response = self.sim.request(0, request, Duration::from_secs(1));
        let Some(Ok(response)) = response else { panic!("not done: {response:?}") };
        // Wait until all consequences of the request have happened.
        self.sim.run_for(MOMENT);
        response
    }

    /// Repeats an operation, and appends a row with its average costs to `table`.
    fn measure(&mut self, name: &str, operate: &dyn Fn(&mut Self, u64), table: &mut String) {
        let before = self.used();
        for n in 0..COUNT {
            operate(self, n);
        }
        _ = write!(table, "\n{name:<20}");
        for (now, before) in self.used().into_iter().zip(before) {
            _ = write!(table, "{:>15.1}", (now - before) as f64 / COUNT as f64);
        }
    }

    /// Returns the costs so far, in the order of `HEAD`.
    fn used(&self) -> [u64; 5] {
        let work = self.sim.world.work;
        let disks = (0..3).map(|node| self.sim.world.disk_usage(node));
        let (syncs, bytes) =
            disks.fold((0, 0), |sum, disk| (sum.0 + disk.syncs, sum.1 + disk.bytes));
        [work.messages, work.message_bytes, syncs, bytes, work.allocations]
    }
}

fn create_keyspace(sim: &mut Sim, name: &str, layout: KeyspaceLayout) -> KeyspaceInfo {
    let create = ClientRequest::Keyspace(KeyspaceRequest::Create {
        name: KeyspaceName::new(name).expect("a name"),
        spec: KeyspaceSpec { layout, ..SPEC },
        area: None,
    });
    let response = sim.insist(0, &create);
    let Some(Ok(ClientResponse::Keyspace(keyspace))) = response else {
        panic!("no keyspace: {response:?}")
    };
    sim.run_for(Duration::from_secs(5));
    keyspace
}

const HEAD: [&str; 5] = ["messages", "message bytes", "syncs", "disk bytes", "allocations"];
const SPEC: KeyspaceSpec = KeyspaceSpec { kind: KeyspaceKind::merging(Conflict::Lww), ..USUAL };
const COLLECTION: &str = "items";
const KEYS: u64 = 100;
const SET_ELEMENTS: u64 = 1_000;
/// Operations of each kind.
const COUNT: u64 = 500;
const MOMENT: Duration = Duration::from_millis(5);
/// Longest time to wait for a condition.
const PATIENCE: Duration = Duration::from_secs(120);
