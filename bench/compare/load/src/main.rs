//! `compare-load`: the workloads of `shoal bench` for other systems and for HTTP, in a closed loop.
//!
//! Shape: every key is written once, which is not measured. Then each operation has a warm-up and
//! a phase. Each client is a task, and sends its next request when the last one was served. Each
//! phase prints a line of JSON with the fields of `shoal bench`.
//! Units: latencies in us. CPU time (us) and bytes written to disks are sums of the given processes
//! and their children, per operation.
//! Invariant: a request without success counts as an error, not as an operation.

mod etcd;
mod floor;
mod garage;
mod mix;
mod postgres;
mod redis;
mod rest;
mod usage;

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::Parser;
use hdrhistogram::Histogram;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use tokio::task::{JoinSet, LocalSet};

use mix::{Action, Mix};
use rest::Api;
use usage::Usage;

/// An error outside of the loops, which ends the program.
type Outcome<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Measures workloads on one system.
#[derive(Clone, Debug, Parser)]
struct Options {
    #[arg(long, value_enum)]
    system: System,
    /// Client addresses of the members, such as 127.0.0.1:2379. For Redis and PostgreSQL, only that
    /// of the primary.
    #[arg(long = "endpoint", required = true)]
    endpoints: Vec<String>,
    /// Shoal's token, or `KEY,SECRET,TIME,NODE...` for Garage.
    #[arg(long, default_value = "")]
    credential: String,
    /// Give each client of etcd or the floor a connection of its own.
    #[arg(long)]
    own_connections: bool,
    /// Process ids of the members.
    #[arg(long = "pid")]
    pids: Vec<u32>,
    /// Number of clients. Each has one request at a time.
    #[arg(long, default_value_t = 16)]
    clients: u32,
    /// Bytes of a value.
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
    /// Number of keys.
    #[arg(long, default_value_t = 10_000)]
    keys: u32,
    /// Do not write the keys first, because an earlier run has done so.
    #[arg(long)]
    filled: bool,
    /// The operations, each with a phase of its own.
    #[arg(long = "mix", value_enum, default_values = ["put", "get"])]
    mixes: Vec<Mix>,
    /// Duration of a phase.
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// Seconds for which a mix runs before its phase, without being measured.
    #[arg(long, default_value_t = 1.0)]
    warm_up: f64,
    /// Seed for the choice of keys and values.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// A system that can be measured.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum System {
    /// Clients share one connection to each member; gets are linearizable.
    Etcd,
    /// Clients share one connection to each node.
    Floor,
    /// Each client has its own connection, and waits for a replica after each put.
    Redis,
    /// Each client has its own connection; the server waits for a standby after each put.
    Postgres,
    ShoalHttp,
    EtcdHttp,
    Garage,
}

/// A client's connection.
#[derive(Clone)]
enum Connection {
    Etcd(etcd::Member),
    Floor(floor::Node),
    Redis(redis::Primary),
    Postgres(postgres::Backend),
    Rest(rest::Server),
}

/// One client of a phase.
struct Client {
    number: u32,
    connection: Connection,
    /// The last revision of each key that it knows.
    revisions: Vec<i64>,
    /// The number of keys, which the inserts of all clients raise.
    keys_count: Rc<Cell<u32>>,
}

/// The results of one client.
struct Done {
    latencies: Vec<u64>,
    errors: u64,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome<()> {
    LocalSet::new().run_until(run(Options::parse())).await
}

async fn run(options: Options) -> Outcome<()> {
    let tasks_count = options.clients.max(CONCURRENCY) as usize;
    let mut connections: Vec<Connection> = Vec::new();
    for endpoint in options.endpoints.iter().cycle().take(tasks_count) {
        let rest = async |api| rest::Server::connect(endpoint, api).await.map(Connection::Rest);
        // The connection of an earlier client to the same server.
        let earlier = connections.len().checked_sub(options.endpoints.len());
        let shared = earlier.filter(|_| !options.own_connections).map(|n| connections[n].clone());
        connections.push(match options.system {
            System::Etcd | System::Floor if let Some(shared) = shared => shared,
            System::Etcd => Connection::Etcd(etcd::Member::connect(endpoint).await?),
            System::Floor => Connection::Floor(floor::Node::connect(endpoint).await?),
            System::Redis => Connection::Redis(redis::Primary::connect(endpoint).await?),
            System::Postgres => Connection::Postgres(postgres::Backend::connect(endpoint).await?),
            System::ShoalHttp => rest(Api::Shoal { token: options.credential.clone() }).await?,
            System::EtcdHttp => rest(Api::Etcd).await?,
            System::Garage => {
                rest(Api::Garage(garage::Access::parse(&options.credential)?)).await?
            }
        });
    }
    if !options.filled {
        write_all(&connections, &options).await?;
    }
    let keys_count = Rc::new(Cell::new(options.keys));
    for &mix in &options.mixes {
        warm_up(mix, &connections, &keys_count, &options).await?;
        let report = phase(mix, &connections, &keys_count, &options).await?;
        println!("{report}");
    }
    Ok(())
}

/// Runs a short phase, and drops its report.
async fn warm_up(
    mix: Mix,
    connections: &[Connection],
    keys_count: &Rc<Cell<u32>>,
    options: &Options,
) -> Outcome<()> {
    // These mixes first read the revisions of all keys, which takes long.
    let mix = if matches!(mix, Mix::Replace | Mix::Pair) { Mix::Get } else { mix };
    // With the same seed, the warm-up would cache exactly the keys of the measured phase.
    let options = Options { seconds: options.warm_up, seed: !options.seed, ..options.clone() };
    phase(mix, connections, keys_count, &options).await?;
    Ok(())
}

/// Writes every key once, so that every get finds a value.
async fn write_all(connections: &[Connection], options: &Options) -> Outcome<()> {
    let mut tasks = JoinSet::new();
    for task in 0..CONCURRENCY {
        let mut connection = connections[task as usize].clone();
        let options = options.clone();
        tasks.spawn_local(async move {
            for n in (task..options.keys).step_by(CONCURRENCY as usize) {
                connection.put(key(n), vec![0; options.value_bytes]).await?;
            }
            Outcome::Ok(())
        });
    }
    while let Some(task) = tasks.join_next().await {
        task??;
    }
    Ok(())
}

/// Runs a mix, and returns its report as a line of JSON.
async fn phase(
    mix: Mix,
    connections: &[Connection],
    keys_count: &Rc<Cell<u32>>,
    options: &Options,
) -> Outcome<String> {
    let mut revisions = vec![0; options.keys as usize];
    if let (Mix::Replace | Mix::Pair, Connection::Etcd(member)) = (mix, &mut connections[0].clone())
    {
        for (n, revision) in (0..).zip(&mut revisions) {
            *revision = member.revision(key(n)).await?;
        }
    }

    let mut clients = JoinSet::new();
    let before = Usage::now(&options.pids)?;
    let start = Instant::now();
    let end = start + Duration::from_secs_f64(options.seconds);
    for client in 0..options.clients {
        let client = Client {
            number: client,
            connection: connections[client as usize].clone(),
            revisions: revisions.clone(),
            keys_count: Rc::clone(keys_count),
        };
        let options = options.clone();
        clients.spawn_local(async move { closed_loop(mix, client, &options, end).await });
    }
    let mut latency = Histogram::<u64>::new_with_bounds(1, LATENCY_MICROS_MAX, 3)?;
    let errors = Cell::new(0);
    while let Some(done) = clients.join_next().await {
        let done = done?;
        for micros in done.latencies {
            latency.saturating_record(micros);
        }
        errors.set(errors.get() + done.errors);
    }
    let time = start.elapsed();
    let used = Usage::now(&options.pids)?.since(before);
    let count = latency.len();
    let per_operation = |amount: u64| amount as f64 / count.max(1) as f64;
    let report = format!(
        r#"{{"op":"{}","clients":{},"count":{count},"errors":{},"ops_per_s":{:.1},"latency_us":{{"p50":{},"p99":{},"max":{}}},"client_cpu_us_per_op":{:.2},"nodes_cpu_us_per_op":{:.2},"nodes_written_bytes_per_op":{:.1}}}"#,
        format!("{mix:?}").to_lowercase(),
        options.clients,
        errors.get(),
        count as f64 / time.as_secs_f64(),
        latency.value_at_quantile(0.5),
        latency.value_at_quantile(0.99),
        latency.max(),
        per_operation(used.client_ns) / 1e3,
        per_operation(used.servers_ns) / 1e3,
        per_operation(used.written),
    );
    Ok(report)
}

async fn closed_loop(mix: Mix, client: Client, options: &Options, end: Instant) -> Done {
    let Client { number: client, mut connection, mut revisions, keys_count } = client;
    let mut dice = ChaCha8Rng::seed_from_u64(options.seed << 32 | u64::from(client));
    let mut value = vec![0; options.value_bytes];
    dice.fill_bytes(&mut value);
    let mut done = Done { latencies: Vec::new(), errors: 0 };
    while Instant::now() < end {
        let action = mix.draw_action(&mut dice);
        let n = match (mix, action) {
            (Mix::Replace | Mix::Pair, _) => {
                (dice.next_u32() % (options.keys / options.clients).max(1) * options.clients
                    + client)
                    % options.keys
            }
            (_, Action::Insert) => keys_count.replace(keys_count.get() + 1),
            _ => mix.draw_key(keys_count.get(), &mut dice),
        };
        let numbers: &[u32] = match mix {
            Mix::Pair => {
                &[n, (n + options.clients) % (options.keys / options.clients * options.clients)]
            }
            Mix::Transfer => &[n, (n + 1 + dice.next_u32() % (options.keys - 1)) % options.keys],
            _ => &[n],
        };
        if let Some(front) = value.first_chunk_mut() {
            *front = dice.next_u64().to_be_bytes();
        }
        // The insert of a new key may still be in flight.
        let found = |is_found| {
            if is_found || n >= options.keys { Ok(()) } else { Err("no such key".into()) }
        };

        let key = key(n);
        let start = Instant::now();
        let response = match action {
            Action::Put | Action::Insert => connection.put(key, value.clone()).await,
            Action::Get => connection.get(key).await.and_then(found),
            Action::Scan => {
                connection.scan(n, 1 + dice.next_u32() % SCAN_ROWS_MAX).await.and_then(found)
            }
            Action::Modify => connection
                .get(key.clone())
                .await
                .and_then(found)
                .and(connection.put(key, value.clone()).await),
            Action::Replace => connection.replace(numbers, &mut revisions, &value).await,
            Action::Update => connection.update(n, &mut revisions, &value).await,
        };
        match response {
            Ok(()) => {
                done.latencies.push(u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX))
            }
            Err(_) => done.errors += 1,
        }
    }
    done
}

impl Connection {
    async fn put(&mut self, key: Vec<u8>, value: Vec<u8>) -> Outcome<()> {
        match self {
            Self::Etcd(member) => member.put(key, value).await,
            Self::Floor(node) => node.put(key, value).await,
            Self::Redis(primary) => primary.put(key, value).await,
            Self::Postgres(backend) => backend.put(key, value).await,
            Self::Rest(server) => server.put(str::from_utf8(&key)?, &value).await,
        }
    }

    /// Writes a value to some keys by their revisions, again and again until no other write has
    /// come in between.
    async fn replace(
        &mut self,
        numbers: &[u32],
        revisions: &mut [i64],
        value: &[u8],
    ) -> Outcome<()> {
        let Self::Etcd(member) = self else { return Err(NO_REVISIONS.into()) };
        let mut keys: Vec<_> = numbers.iter().map(|&n| (key(n), revisions[n as usize])).collect();
        while !member.replace(&mut keys, value).await? {}
        for (&n, (_, revision)) in numbers.iter().zip(keys) {
            revisions[n as usize] = revision;
        }
        Ok(())
    }

    /// Reads a key, and writes it by the revision that was read. A refused write returns the new
    /// revision.
    async fn update(&mut self, n: u32, revisions: &mut [i64], value: &[u8]) -> Outcome<()> {
        let Self::Etcd(member) = self else { return Err(NO_REVISIONS.into()) };
        revisions[n as usize] = member.revision(key(n)).await?;
        self.replace(&[n], revisions, value).await
    }

    /// Reads a value. Returns whether there is one.
    async fn get(&mut self, key: Vec<u8>) -> Outcome<bool> {
        match self {
            Self::Etcd(member) => member.read(key, Vec::new()).await,
            Self::Floor(node) => node.get(key).await,
            Self::Redis(primary) => primary.get(key).await,
            Self::Postgres(backend) => backend.get(key).await,
            Self::Rest(server) => server.get(str::from_utf8(&key)?).await,
        }
    }

    /// Reads `limit` values from the key `first` on. Returns whether there is any.
    async fn scan(&mut self, first: u32, limit: u32) -> Outcome<bool> {
        // etcd gets the end of the range, because with a limit it would count all later keys.
        let from = key(first);
        let to = key(first + limit);
        match self {
            Self::Etcd(member) => member.read(from, to).await,
            Self::Floor(_) | Self::Redis(_) => Err("the keys of this store have no order".into()),
            Self::Postgres(backend) => backend.scan(from, limit).await,
            Self::Rest(server) => {
                server.scan(str::from_utf8(&from)?, str::from_utf8(&to)?, limit).await
            }
        }
    }
}

fn key(n: u32) -> Vec<u8> {
    format!("bench-{n:08}").into_bytes()
}

/// Longest measurable latency: a minute.
const LATENCY_MICROS_MAX: u64 = 60_000_000;
/// Number of concurrent requests while the keys are first written.
const CONCURRENCY: u32 = 64;
const SCAN_ROWS_MAX: u32 = 100;
const NO_REVISIONS: &str = "only etcd has revisions";
