//! Nodes that join a cluster of three: the speed of their data transfer, and its effect on clients.
//!
//! Shape: a fourth node joins with an unlimited rate and without clients; this gives the speed. A
//! fifth joins at the default rate while clients put and get, and their latencies are compared with
//! those just before. For comparison, rows are loaded in order into an engine, bypassing the WAL.
//! Time counts from the first received row: before that, the holders write the data in their memory
//! to their rows, which has its own column. Units: rows and bytes of keys and objects per second.

use std::time::{Duration, Instant};

use shoal_core::repair::RepairConfig;
use shoal_server::config::limits::ServerLimits;
use shoal_server::testing::Cluster;
use tokio::time::sleep;

use crate::cluster::{Keys, Kind, Measured, metric, status};
use crate::differences::{INGEST_ROWS, replicas, rows};
use crate::meter::cpu;
use crate::{Options, Outcome};

/// The data that a joining node received.
struct Moved {
    /// Time until the first row arrived.
    waited: Duration,
    rows: u64,
    bytes: u64,
    time: Duration,
    cpu: Duration,
}

pub(crate) async fn run(options: &Options) -> Outcome<()> {
    let loaded = load(options)?;
    let mut cluster = Cluster::start_with(3, ServerLimits::default()).await?;
    let keys = Keys::write(&cluster, options).await?;
    let mut unbound = ServerLimits::default();
    unbound.node.repair =
        RepairConfig { bytes_per_s: 1 << 40, objects_per_s: 1 << 40, ..RepairConfig::default() };
    let moved = join(&mut cluster, unbound).await?;
    let clients = [(Kind::Put, options.clients / 2), (Kind::Get, options.clients / 2)];
    let (before, ()) = keys.loops(clients, sleep(Duration::from_secs_f64(options.seconds))).await?;
    let (during, bound) = keys.loops(clients, join(&mut cluster, ServerLimits::default())).await?;
    let bound = bound?;

    println!("\n{} keys in a cluster, {} B values\n", options.cluster_keys, options.value_bytes);
    println!("| | holders flushed, s | rows | MB | s | rows/s | MB/s | CPU us per row |");
    println!("|---|---:|---:|---:|---:|---:|---:|---:|");
    for (what, moved) in [
        ("loaded in order, to a disk in memory", &loaded),
        ("moved to a fourth node, unlimited rate", &moved),
        ("moved to a fifth node, default rate", &bound),
    ] {
        println!("| {what} | {} |", moved.cells().join(" | "));
    }
    for (what, waited) in [
        ("transfer / load", Duration::ZERO),
        ("the same, counted from the start of the node", moved.waited),
    ] {
        let part = moved.time.as_secs_f64() / (moved.time + waited).as_secs_f64();
        let ratio = |moved: f64, loaded: f64| part * moved / loaded;
        println!(
            "| **{what}** | | | | | {:.2} | {:.2} | |",
            ratio(moved.rows_per_s(), loaded.rows_per_s()),
            ratio(moved.mb_per_s(), loaded.mb_per_s())
        );
    }
    println!(
        "\n| {} clients | puts/s | p50 us | p99 us | gets/s | p50 us | p99 us | errors |",
        options.clients
    );
    println!("|---|---:|---:|---:|---:|---:|---:|---:|");
    for (what, [puts, gets]) in [("before", &before), ("while the fifth node joins", &during)] {
        let cells = [puts, gets]
            .map(|of| format!("{:.0} | {:.0} | {:.0}", of.per_second(), of.at(0.5), of.at(0.99)));
        println!("| {what} | {} | {} |", cells.join(" | "), puts.errors + gets.errors);
    }
    let ratio = |figure: fn(&Measured) -> f64| {
        [0, 1].map(|kind: usize| figure(&during[kind]) / figure(&before[kind]))
    };
    let rates = ratio(Measured::per_second);
    let medians = ratio(|of| of.at(0.5));
    let tails = ratio(|of| of.at(0.99));
    let cells = [0, 1].map(|kind: usize| {
        format!("{:.2} | {:.2} | {:.2}", rates[kind], medians[kind], tails[kind])
    });
    println!("| **while / before** | {} | |", cells.join(" | "));
    Ok(())
}

/// Loads rows like those of the cluster, in order, into one engine.
fn load(options: &Options) -> Outcome<Moved> {
    let rows = rows(options, options.cluster_keys)?;
    let mut alone = replicas(1);
    let start = Instant::now();
    let cpu_before = cpu().all;
    for chunk in rows.chunks(INGEST_ROWS) {
        alone.sides[0].load(chunk.to_vec());
    }
    let bytes = rows.iter().map(|(key, object)| (key.as_bytes().len() + object.len()) as u64).sum();
    let time = start.elapsed();
    let cpu = cpu().all - cpu_before;
    Ok(Moved { waited: Duration::ZERO, rows: rows.len() as u64, bytes, time, cpu })
}

/// Adds a node and waits until it has all of its data and the older layout is retired.
async fn join(cluster: &mut Cluster, limits: ServerLimits) -> Outcome<Moved> {
    let newcomer = cluster.add(limits).await?;
    let joined = Instant::now();
    let mut begun = None;
    let mut now = status(cluster, newcomer).await?;
    // The older layout can be retired earlier, because two of three new holders are enough for
    // that.
    while metric(&now, "repair_keys_transfer")? == 0
        || metric(&now, "layouts")? > 1
        || metric(&now, "repair_partitions_never_clean")? > 0
    {
        if begun.is_none() && metric(&now, "repair_keys_transfer")? > 0 {
            begun = Some((Instant::now(), cpu().others));
        }
        sleep(POLL_EVERY).await;
        now = status(cluster, newcomer).await?;
    }

    let (start, cpu_before) = begun.ok_or("nothing was pulled")?;
    Ok(Moved {
        waited: start - joined,
        rows: metric(&now, "repair_keys_transfer")? + metric(&now, "repair_keys_anti_entropy")?,
        bytes: metric(&now, "repair_bytes_transfer")? + metric(&now, "repair_bytes_anti_entropy")?,
        time: start.elapsed(),
        cpu: cpu().others - cpu_before,
    })
}

impl Moved {
    fn rows_per_s(&self) -> f64 {
        self.rows as f64 / self.time.as_secs_f64()
    }

    fn mb_per_s(&self) -> f64 {
        self.bytes as f64 / 1e6 / self.time.as_secs_f64()
    }

    fn cells(&self) -> [String; 7] {
        [
            format!("{:.1}", self.waited.as_secs_f64()),
            self.rows.to_string(),
            format!("{:.1}", self.bytes as f64 / 1e6),
            format!("{:.2}", self.time.as_secs_f64()),
            format!("{:.0}", self.rows_per_s()),
            format!("{:.1}", self.mb_per_s()),
            format!("{:.1}", self.cpu.as_secs_f64() * 1e6 / self.rows as f64),
        ]
    }
}

/// Interval between requests about a node's progress.
const POLL_EVERY: Duration = Duration::from_millis(10);
