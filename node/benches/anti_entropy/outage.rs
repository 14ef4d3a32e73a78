//! Puts into a cluster of three nodes, and into the same cluster with one node down.
//!
//! Shape: each round measures puts three times: while all nodes run, from the moment at which one
//! is killed, and once the others have noticed that. Then the node is restarted. The next round
//! begins when the node has received all pending handoffs and no anti-entropy exchange is running.
//! Ratios are computed within a round, and all results are medians over the rounds. CPU time is
//! that of the running nodes, per put.

use std::time::{Duration, Instant};

use shoal_server::config::limits::ServerLimits;
use shoal_server::testing::Cluster;
use tokio::time::sleep;

use crate::cluster::{Keys, Kind, Measured, metric, status};
use crate::meter::median;
use crate::{Options, Outcome};

/// The measurements of one round.
struct Round {
    phases: [Measured; 3],
    /// Time from the restart until no handoffs are pending.
    healed: Duration,
}

pub(crate) async fn run(options: &Options) -> Outcome<()> {
    let mut cluster = Cluster::start_with(3, ServerLimits::default()).await?;
    let keys = Keys::write(&cluster, options).await?;
    let mut rounds = Vec::new();
    for round in 0..options.rounds {
        rounds.push(measure(&mut cluster, &keys, round % 3, options).await?);
    }

    println!("\nputs by {} clients, {} rounds\n", options.clients, options.rounds);
    println!("| | puts/s | p50 us | p99 us | longest us | CPU us | errors |");
    println!("|---|---:|---:|---:|---:|---:|---:|");
    for (at, what) in ["all nodes run", "from the kill on", "one node is down"].iter().enumerate() {
        let of = |figure: fn(&Measured) -> f64| {
            median(rounds.iter().map(|round| figure(&round.phases[at])))
        };
        println!(
            "| {what} | {:.0} | {:.0} | {:.0} | {:.0} | {:.1} | {:.0} |",
            of(Measured::per_second),
            of(|of| of.at(0.5)),
            of(|of| of.at(0.99)),
            of(|of| of.at(1.0)),
            of(Measured::cpu_us),
            of(|of| of.errors as f64)
        );
    }

    for (at, what) in
        [(1, "from the kill on / all nodes run"), (2, "one node is down / all nodes run")]
    {
        let of = |figure: fn(&Measured) -> f64| {
            median(rounds.iter().map(|round| figure(&round.phases[at]) / figure(&round.phases[0])))
        };
        let rate = of(Measured::per_second);
        let middle = of(|of| of.at(0.5));
        let tail = of(|of| of.at(0.99));
        let longest = of(|of| of.at(1.0));
        let cpu = of(Measured::cpu_us);
        println!(
            "| **{what}** | {rate:.2} | {middle:.2} | {tail:.2} | {longest:.2} | {cpu:.2} | |"
        );
    }

    let healed = median(rounds.iter().map(|round| round.healed.as_secs_f64()));
    println!("\nthe restarted node had all missed writes after {healed:.1} s");
    Ok(())
}

async fn measure(
    cluster: &mut Cluster,
    keys: &Keys,
    index: usize,
    options: &Options,
) -> Outcome<Round> {
    let time = Duration::from_secs_f64(options.seconds);
    let clients = [(Kind::Put, options.clients)];
    let ([all], ()) = keys.loops(clients, sleep(time)).await?;

    let ([killed], ()) = keys
        .loops(clients, async {
            cluster.kill(index).await;
            sleep(time).await;
        })
        .await?;
    cluster.settled().await?;
    let ([down], ()) = keys.loops(clients, sleep(time)).await?;

    let start = Instant::now();
    cluster.restart(index).await?;
    cluster.settled().await?;
    while !is_healed(cluster).await? {
        sleep(POLL_EVERY).await;
    }
    let healed = start.elapsed();

    // Wait until anti-entropy is idle, so that it does not disturb the next round.
    let mut before = anti_entropy_bytes(cluster).await?;
    loop {
        sleep(QUIET).await;
        let now = anti_entropy_bytes(cluster).await?;
        if std::mem::replace(&mut before, now) == now {
            return Ok(Round { phases: [all, killed, down], healed });
        }
    }
}

/// Returns the bytes that the nodes have sent for anti-entropy.
async fn anti_entropy_bytes(cluster: &Cluster) -> Outcome<u64> {
    let mut sum = 0;
    for index in 0..3 {
        sum += metric(&status(cluster, index).await?, "anti_entropy_bytes")?;
    }
    Ok(sum)
}

/// Whether no handoffs are pending between the nodes.
async fn is_healed(cluster: &Cluster) -> Outcome<bool> {
    for index in 0..3 {
        let status = status(cluster, index).await?;
        if metric(&status, "pending_handoffs")? + metric(&status, "hints_pending")? > 0 {
            return Ok(false);
        }
    }
    Ok(true)
}

/// If anti-entropy has sent no bytes for this long, no anti-entropy exchange is running.
const QUIET: Duration = Duration::from_secs(2);
/// Interval between requests about the progress.
const POLL_EVERY: Duration = Duration::from_millis(50);
