//! Two processes of one node: the process that the other nodes already work with stays.
//!
//! Shape: a node that is connected to one process refuses another process of the same node, as long as the
//! first one answers and its data was confirmed. The refused process serves no requests, forms no cluster and
//! connects to no node until it was not refused for `REFUSED_FOR`. So a second copy of a deployment, with
//! empty or with copied disks, does not change the first one. (`leases/rivals.rs` is for processes that get
//! past this check and then claim the same leases.)
//! Source: docs/decisions/0040. Invariant: a process whose data was confirmed once never yields here.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_protocol::error::RequestError;
use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::peer::{NodeRequest, PeerHello, PeerRequest, PeerResponse};
use shoal_protocol::time::{Instant, Now};

use super::calls::Owner;
use super::{Effect, Node};

/// The checks of processes that share a node's id.
#[derive(Debug, Default)]
pub(super) struct Doubles {
    /// Connected processes that were asked whether they still run, by node.
    asked: BTreeMap<NodeId, Inquiry>,
    /// Until this time, this process assumes that another process of its node is running.
    refused_until: Option<Instant>,
}

/// The question to a connected process whether it still runs.
#[derive(Debug)]
struct Inquiry {
    process: u64,
    question: RequestId,
    at: Instant,
    /// Whether the process stays; `None` before it has answered.
    stays: Option<bool>,
}

impl Doubles {
    /// Returns whether this process must wait until another one of its node has ended.
    pub(super) fn is_refused(&self, now: Instant) -> bool {
        self.refused_until.is_some_and(|until| now < until)
    }
}

impl Node {
    /// Checks whether a process may connect to this node.
    ///
    /// # Errors
    /// Those of `check_peer`. `Doubled`: another process of its node is connected and stays. `NotServing`:
    /// this is not known yet, and the process can try again.
    pub fn greet(&mut self, now: Now, hello: &PeerHello, out: &mut Vec<Effect>) -> Result<(), RequestError> {
        self.check_peer(hello)?;
        let (node, process) = (hello.member.node, hello.member.boot_nonce);
        if self.doubles.is_refused(now.instant) && !self.leases.is_proven() {
            return Err(not_yet("this process waits until another process of its node has ended"));
        }
        let Some(linked) = self.cluster.peers.linked.get(&node).copied().filter(|linked| *linked != process) else {
            return Ok(());
        };
        let known = self.doubles.asked.get(&node).filter(|inquiry| inquiry.process == linked);
        match known {
            Some(Inquiry { stays: Some(false), .. }) => Ok(()),
            Some(Inquiry { stays: None, at, .. }) if *at + GONE_AFTER <= now.instant => Ok(()),
            Some(Inquiry { stays: Some(true), at, .. }) if now.instant < *at + ASK_AGAIN_AFTER => {
                Err(RequestError::Doubled { name: hello.member.name.clone() })
            }
            Some(Inquiry { stays: None, .. }) => Err(not_yet(ASKS)),
            Some(Inquiry { stays: Some(true), .. }) | None => {
                self.ask_double(now.instant, (node, linked), out);
                Err(not_yet(ASKS))
            }
        }
    }

    /// Asks a connected process whether it still runs. If another process uses its address by now, this
    /// question ends the connection at once.
    fn ask_double(&mut self, now: Instant, (node, process): (NodeId, u64), out: &mut Vec<Effect>) {
        let question = self.routing.calls.fresh(Owner::Doubles);
        // Without stores, this only asks whether the process still runs.
        let (stores, boot_nonce) = (Vec::new(), self.config.boot_nonce);
        let ask =
            PeerRequest::Node(NodeRequest::ConfirmLeases { stores, boot_nonce, earlier: Vec::new(), held: Vec::new() });
        out.push(self.call(node, question, GONE_AFTER, ask));
        self.doubles.asked.insert(node, Inquiry { process, question, at: now, stays: None });
    }

    /// Handles the answer to a question of `ask_double`.
    pub(super) fn double_answered(&mut self, from: NodeId, id: RequestId, response: &PeerResponse) {
        let inquiry = self.doubles.asked.get_mut(&from).filter(|inquiry| inquiry.question == id);
        if let Some(inquiry) = inquiry {
            inquiry.stays = Some(matches!(response, PeerResponse::Leases { .. }));
        }
    }

    /// Handles the refusal of another node, which is connected to another process of this node.
    pub(super) fn refused_as_double(&mut self, now: Now) {
        if self.leases.is_proven() {
            return;
        }
        if !self.doubles.is_refused(now.instant) {
            let name = &self.config.name;
            tracing::error!(
                name,
                "another process runs as this node: this one serves nothing until that one has ended"
            );
        }
        self.doubles.refused_until = Some(now.instant + REFUSED_FOR);
    }
}

fn not_yet(reason: &str) -> RequestError {
    RequestError::NotServing { reason: reason.into() }
}

const ASKS: &str = "another process of that node is connected; this node is asking whether it still runs";
/// Time in which a process must answer that it still runs. Guess: many round trips.
const GONE_AFTER: Duration = Duration::from_secs(1);
/// Pause before a process that stays is asked again. Guess: a few attempts of the other process.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(5);
/// How long a refusal counts: longer than a process waits between two attempts to link.
const REFUSED_FOR: Duration = Duration::from_secs(5);
