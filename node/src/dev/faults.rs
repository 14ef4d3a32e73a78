//! `shoal dev kill`, `pause`, `wipe`, `isolate`, `delay` and `heal`: single faults in a running
//! development cluster.
//!
//! Invariant: a fault applies when its command returns, and lasts until `heal` or the end of
//! `shoal dev`.

use std::time::Duration;

use super::commands::{RunningDev, print};
use super::control::{NodeOrder, send_order};
use crate::chaos::storm::Fault;
use crate::terminal::failure::Failure;
use crate::terminal::output::Output;

/// Cause or end faults in the `shoal dev` that runs in another terminal.
#[derive(Debug, clap::Subcommand)]
pub(super) enum FaultCommand {
    /// Kill a node (SIGKILL). It stays down until `heal` or `start`.
    Kill {
        /// Name of the node, such as n3.
        node: String,
    },
    /// Suspend a node (SIGSTOP) until `heal` or `start`.
    Pause {
        /// Name of the node, such as n3.
        node: String,
    },
    /// Kill a node, delete its data, and start it again. The other nodes refill it.
    Wipe {
        /// Name of the node, such as n3.
        node: String,
    },
    /// Drop all packets between these nodes and the others. Clients still reach every node.
    Isolate {
        /// Names of nodes or regions, such as n3, n4,n5 or eu. They still reach each other.
        #[arg(required = true, value_delimiter = ',')]
        nodes: Vec<String>,
        /// Cut only the links to these nodes or regions.
        #[arg(long, value_name = "NODES", value_delimiter = ',')]
        from: Vec<String>,
    },
    /// Delay all packets between a node and the others.
    Delay {
        /// Name of a node or region, such as n3 or eu.
        node: String,
        /// The delay in each direction, such as 80ms; at most 10s.
        #[arg(value_parser = duration)]
        delay: Duration,
        /// Delay only the links to these nodes or regions.
        #[arg(long, value_name = "NODES", value_delimiter = ',')]
        to: Vec<String>,
    },
    /// End all faults, and wait until the nodes serve and reach each other.
    Heal,
}

pub(super) async fn run(
    command: FaultCommand,
    dev: &RunningDev<'_>,
    out: &mut Output,
) -> Result<(), Failure> {
    let inject = |node, fault| NodeOrder::Inject { node, fault, is_chaos: false };
    let (names, order, state) = match command {
        FaultCommand::Kill { node } => (vec![node.clone()], inject(node, Fault::Kill), "killed"),
        FaultCommand::Pause { node } => (vec![node.clone()], inject(node, Fault::Pause), "paused"),
        FaultCommand::Wipe { node } => (vec![node.clone()], inject(node, Fault::Wipe), "wiped"),
        FaultCommand::Isolate { nodes, from } => {
            (nodes.clone(), NodeOrder::Isolate { nodes, from }, "isolated")
        }
        FaultCommand::Delay { node, delay, to } => {
            (vec![node.clone()], NodeOrder::Delay { node, delay, to }, "delayed")
        }
        FaultCommand::Heal => {
            let nodes = dev.heal().await?;
            return nodes.iter().try_for_each(|node| {
                print(node, if node.running { "serving" } else { "stopped" }, out)
            });
        }
    };
    let nodes = send_order(&dev.access, &order).await?;
    let mut named =
        nodes.iter().filter(|node| names.contains(&node.name) || names.contains(&node.region));
    named.try_for_each(|node| print(node, state, out))
}

/// Parses a whole number with the unit `ms`, `s`, `m` or `h`.
pub(super) fn duration(text: &str) -> Result<Duration, &'static str> {
    let units = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000)];
    let parsed = units.into_iter().find_map(|(unit, ms)| {
        Some(Duration::from_millis(ms) * text.strip_suffix(unit)?.parse::<u32>().ok()?)
    });
    parsed.ok_or("must be a whole number with a unit, such as 80ms, 30s, 2m or 1h")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_needs_a_unit() {
        assert_eq!(
            ["0ms", "80ms", "3s", "2m"].map(|text| duration(text).unwrap().as_millis()),
            [0, 80, 3_000, 120_000]
        );
        for wrong in ["80", "ms", "-1s", "1.5s", "99999999999h"] {
            assert!(duration(wrong).is_err(), "{wrong}");
        }
    }
}
