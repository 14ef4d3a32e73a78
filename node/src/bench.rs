//! `shoal bench`: mixes of operations, in a closed loop or at a rate.
//!
//! Shape: a fixed number of clients runs one phase of each mix in turn, for several rounds, so that
//! a slow moment of the machine affects all mixes. Units: latencies in µs; CPU in µs per operation,
//! of this process and, for nodes on this machine, of all nodes together; disk writes of the nodes
//! and traffic on the loopback interface in bytes per operation; allocations of all nodes together
//! per operation.

mod keys;
mod measured;
mod mix;
mod phase;
mod report;
mod usage;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::try_join_all;
use shoal_client::Client;
use shoal_protocol::address::KeyspaceName;

use crate::cluster::keyspace::name;
use crate::connection::{Connect, DEV_DIR_DEFAULT, DevInfo, seconds};
use crate::terminal::build::warn_if_debug;
use crate::terminal::failure::Failure;
use crate::terminal::output::Output;
use crate::terminal::progress;
use keys::Keys;
use measured::Measured;
use mix::{Distribution, Mix};
use phase::Phase;
use usage::Usage;

/// Measure puts, gets and mixed workloads.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    /// The workloads to run, in turn.
    #[arg(
        long = "mix",
        value_enum,
        value_delimiter = ',',
        default_value = "put,get",
        value_name = "MIX,..."
    )]
    mixes: Vec<Mix>,
    /// A keyspace in which the last write wins (lww), or a consistent one. The benchmark writes
    /// keys `bench-...` there and leaves them.
    #[arg(long, default_value = "cache", value_parser = name)]
    keyspace: KeyspaceName,
    /// Start this many operations per second, even if earlier ones are unfinished; latency counts
    /// from the planned start. Without it, each client starts its next operation after the response
    /// to the last.
    #[arg(long, value_name = "PER_SECOND", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Number of concurrent requests.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=4096))]
    clients: u32,
    /// Connections to each node, shared by the clients.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    connections: u32,
    /// Size of a value in bytes.
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(0..=1_048_576))]
    value_bytes: u32,
    /// Number of different keys.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    keys: u32,
    /// Number of collections that the keys are spread over, if the keyspace has collections.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    collections: u32,
    /// Do not write the keys first, because an earlier run did.
    #[arg(long)]
    filled: bool,
    /// Number of elements in each set.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..))]
    elements: u32,
    /// Number of fields in each patch. Documents have as many, but at least 10.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    fields: u8,
    /// How often each key is used [default: that of the mix].
    #[arg(long, value_enum)]
    distribution: Option<Distribution>,
    /// Replies that a read waits for [default: the keyspace's].
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..))]
    r: Option<u8>,
    /// Acks that a write waits for [default: the keyspace's].
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..))]
    w: Option<u8>,
    /// End a phase after this many operations, if its time is not over before.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Duration of a phase.
    #[arg(long, default_value = "5", value_name = "SECONDS", value_parser = seconds)]
    seconds: Duration,
    /// First run each mix for so long without measuring, which opens the connections to all nodes.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    warm_up: Option<Duration>,
    /// Number of rounds; each runs one phase of every mix.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Process id of a node on this machine [default: the nodes of the `shoal dev` in this
    /// directory].
    #[arg(long = "pid", value_name = "PID")]
    pids: Vec<u32>,
}

pub(crate) async fn run(args: Args, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    warn_if_debug();
    let nodes = Nodes { pids: pids(&args)?, clients: node_clients(connect).await? };
    let mut clients = Vec::new();
    for _ in 0..args.connections {
        clients.push(connect.open().await?);
    }

    let bar = progress::message();
    let mut workloads = Vec::new();
    for mix in &args.mixes {
        let mut keys = Vec::new();
        for client in &clients {
            keys.push(Rc::new(Keys::open(client, *mix, &args).await?));
        }

        // Mixes with the same type of values share their keys, so these are written once.
        if !args.filled
            && !workloads.iter().any(|known: &Workload| known.mix.content() == mix.content())
        {
            bar.set_message(format!("{}: writing the keys", mix.name()));
            keys[0].write_all(*mix, &args).await?;
        }
        workloads.push(Workload { mix: *mix, keys, measured: Measured::new() });
    }

    let registers_count = Rc::new(Cell::new(u64::from(args.keys)));
    if let Some(duration) = args.warm_up {
        for Workload { mix, keys, .. } in &workloads {
            let title = format!("warming up, {}", mix.name());
            let phase = Phase::warm_up(*mix, &args, &registers_count, duration);
            phase.run(keys, &bar, &title).await;
        }
    }

    for round in 0..args.rounds {
        for Workload { mix, keys, measured } in &mut workloads {
            let title = format!("round {} of {}, {}", round + 1, args.rounds, mix.name());
            let before = Usage::now(&nodes.pids, &nodes.clients).await?;
            let so_far = std::mem::replace(measured, Measured::new());
            let phase = Phase::new(*mix, &args, &registers_count, so_far);
            let (with_phase, time) = phase.run(keys, &bar, &title).await;
            *measured = with_phase;
            let after = Usage::now(&nodes.pids, &nodes.clients).await?;
            measured.end_round(time, &after.since(&before));
        }
    }

    bar.finish_and_clear();
    report::print(&args, &nodes.pids, &workloads, out)
}

/// A mix with its keys and measurements.
struct Workload {
    mix: Mix,
    /// The keys for each connection.
    keys: Vec<Rc<Keys>>,
    measured: Measured,
}

/// The nodes on this machine, if known.
struct Nodes {
    pids: Vec<u32>,
    /// One client for each node.
    clients: Vec<Client>,
}

fn pids(args: &Args) -> Result<Vec<u32>, Failure> {
    if !args.pids.is_empty() {
        return Ok(args.pids.clone());
    }
    let dev = DevInfo::read(DEV_DIR_DEFAULT.as_ref())?;
    Ok(dev.map_or_else(Vec::new, |dev| dev.nodes.iter().map(|node| node.pid).collect()))
}

async fn node_clients(connect: &Connect) -> Result<Vec<Client>, Failure> {
    let Some(dev) = DevInfo::read(DEV_DIR_DEFAULT.as_ref())? else { return Ok(Vec::new()) };
    let ca = connect.url()?.ca;
    let clients = dev.nodes.iter().map(async |node| {
        Client::builder().unrouted().connect(&format!("shoal://{}/?ca={ca}", node.address)).await
    });
    Ok(try_join_all(clients).await?)
}
