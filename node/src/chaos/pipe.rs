//! The orders that a node takes from the process that has started it.
//!
//! Shape: the hidden flag `--link-faults` has the faults at the start. Each later order is a line
//! of JSON on standard input, which the node confirms by one byte on standard output. The node
//! stops when the pipe closes.
//! Invariant: no setting, variable or request makes a node take these orders.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_server::Stopper;
use shoal_server::faults::{self, PeerFaults};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

/// The parent's end. Dropping it stops the node.
#[derive(Debug)]
pub struct NodePipe {
    orders: ChildStdin,
    confirmations: ChildStdout,
    unconfirmed_count: usize,
    /// The faults that were sent last.
    faults: PeerFaults,
}

#[derive(Serialize, Deserialize)]
enum ParentOrder {
    LinkFaults(PeerFaults),
    AntiEntropy,
}

impl NodePipe {
    /// Runs a `shoal server` command. The faults apply from its first datagram on.
    ///
    /// # Errors
    /// The program cannot be started.
    pub fn spawn(server: &mut Command, faults: PeerFaults) -> io::Result<(Child, Self)> {
        server.arg("--link-faults").arg(serde_json::to_string(&faults)?);
        let mut process = server.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let (orders, confirmations) =
            process.stdin.take().zip(process.stdout.take()).expect("both are piped");
        Ok((process, Self { orders, confirmations, unconfirmed_count: 0, faults }))
    }

    /// Replaces the faults of the node, and waits until they apply.
    pub async fn set_faults(&mut self, faults: PeerFaults) {
        if self.faults != faults {
            self.faults.clone_from(&faults);
            self.give(&ParentOrder::LinkFaults(faults)).await;
        }
    }

    /// Lets the node begin anti-entropy on all its partitions.
    pub(crate) async fn begin_anti_entropy(&mut self) {
        self.give(&ParentOrder::AntiEntropy).await;
    }

    async fn give(&mut self, order: &ParentOrder) {
        let confirmed = async {
            self.orders
                .write_all(format!("{}\n", serde_json::to_string(order)?).as_bytes())
                .await?;
            self.unconfirmed_count += 1;
            while self.unconfirmed_count > 0 {
                self.confirmations.read_u8().await?;
                self.unconfirmed_count -= 1;
            }
            Ok::<_, io::Error>(())
        };
        // A node that has ended needs no order, and a suspended one reads it when it continues.
        let _ = timeout(CONFIRM_WITHIN, confirmed).await;
    }
}

/// Parses the value of `--link-faults`.
pub(crate) fn parse_faults(text: &str) -> serde_json::Result<PeerFaults> {
    serde_json::from_str(text)
}

/// Follows the orders of the parent in a thread. The result completes when the pipe closes.
pub(crate) fn follow_parent(listen: SocketAddr, first: PeerFaults) -> oneshot::Receiver<()> {
    faults::enable(listen);
    faults::set(first);
    let (closed, is_closed) = oneshot::channel();
    std::thread::spawn(move || {
        for line in io::stdin().lines().map_while(Result::ok) {
            match serde_json::from_str(&line) {
                Ok(ParentOrder::LinkFaults(next)) => faults::set(next),
                Ok(ParentOrder::AntiEntropy) => ANTI_ENTROPY.notify_one(),
                Err(error) => tracing::warn!(%error, "ignored an invalid order on standard input"),
            }
            // The parent may have gone.
            let _ = writeln!(io::stdout());
        }
        let _ = closed.send(());
    });
    is_closed
}

/// Passes the parent's orders for anti-entropy on to a running node. Never completes.
pub(crate) async fn forward_orders(node: &Stopper) {
    loop {
        ANTI_ENTROPY.notified().await;
        node.begin_anti_entropy().await;
    }
}

static ANTI_ENTROPY: Notify = Notify::const_new();

/// How long the parent waits for a confirmation. Guess: a multiple of what a process needs to start
/// on a busy machine. With less, it may go on before a fault applies; with more, a suspended node
/// holds it up for longer.
const CONFIRM_WITHIN: Duration = Duration::from_secs(10);
