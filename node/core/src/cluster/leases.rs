//! Leases of dots: confirms those of this node's stores, and notes those of other nodes.
//!
//! A *lease* is a block of dots that a store may mint. The store first makes it durable, and then asks the
//! other nodes to confirm it. Each of them notes the lease durably and responds with its note. The store uses
//! the lease when a majority of the layout's members, this node included, has noted it, and when all other
//! reachable nodes have responded or have taken too long.
//! The request for confirmation is a *claim*, and a node that notes it is a *witness*.
//!
//! An outdated copy of a data directory is detected before it mints a dot twice, if a reachable witness
//!
//! - has noted a later lease, or a lease of a process that the directory does not list (`notes`);
//! - is connected to another process of the node that is still running (`copied_directories`); or
//! - has an ack of a write that the directory lacks (`acked`).
//!
//! The store then continues as a new incarnation.
//!
//! Source: docs/design/data-model.md#actors; docs/decisions/0016 lists the cases that are not detected.
//! Shape: `confirmation` asks about this node's leases. `witness` responds to other nodes from the `notes`.
//! `duplicate_nodes` refuses a second process of a node when it connects.
//! Invariants: a response contains only durable notes. A noted lease is replaced only by a further one of the
//! same process or of a later one. No other node notes a process before the list in its directory is durable.

mod acked;
mod confirmation;
mod copied_directories;
mod duplicate_nodes;
mod effect;
mod input;
mod notes;
mod witness;

use std::time::Duration;

use shoal_protocol::id::{Lsn, NodeId};
use shoal_protocol::peer::{NodeRequest, SyncedStores};
use shoal_protocol::time::Instant;
use shoal_storage::{CellId, DiskSpace};

pub(crate) use self::acked::Acked;
use self::confirmation::Confirmation;
use self::copied_directories::DuplicateClaims;
use self::duplicate_nodes::DuplicateConnections;
pub(crate) use self::effect::{Effect, LeaseCheck};
pub(crate) use self::input::{Claim, Input, LeaseResponse, LeasesView, OwnStores};
use self::notes::LeaseNotes;
pub use self::notes::LeasesError;
use self::witness::Witness;

/// The noted leases of other nodes, and the request about this node's own. `T` is the caller's name for a request
/// of another node.
#[derive(Debug)]
pub(crate) struct Leases<T> {
    /// The random number that identifies this process.
    boot_nonce: u64,
    /// How far each store was synced when this process first made a claim. Later writes would hide a gap from a witness
    /// that is reached late.
    held: Option<Vec<Lsn>>,
    witness: Witness<T>,
    confirmation: Option<Confirmation>,
    /// Whether other nodes have confirmed the leases of this incarnation, so that this directory is not an
    /// outdated copy.
    is_proven: bool,
    duplicate_claims: DuplicateClaims<T>,
    duplicate_connections: DuplicateConnections,
    /// The number of the last request to another node.
    requests_count: u64,
}

impl<T: Copy> Leases<T> {
    /// Opens the notes from the blob that the home store has kept, if any. The first input must be `Started`.
    pub(crate) fn open(stored: Option<&[u8]>, boot_nonce: u64) -> Result<Self, LeasesError> {
        Ok(Self {
            boot_nonce,
            held: None,
            witness: Witness::new(LeaseNotes::open(stored, boot_nonce)?),
            confirmation: None,
            is_proven: false,
            duplicate_claims: DuplicateClaims::new(),
            duplicate_connections: DuplicateConnections::default(),
            requests_count: 0,
        })
    }

    /// Handles one input, and appends the effects to `out` in order.
    pub(crate) fn handle(
        &mut self,
        now: Instant,
        view: &LeasesView<'_>,
        input: Input<'_, T>,
        out: &mut Vec<Effect<T>>,
    ) {
        match input {
            Input::Started => self.witness.write_notes(out),
            Input::Tick => {
                self.tick(now, view, out);
                // Positions need no deadline of their own, because gossip causes a tick each second.
                if self.witness.has_positions_due(now)
                    && view.stores.all()[&CellId::HOME].free_space() < DiskSpace::None
                {
                    self.witness.write_positions(now, out);
                }
            }
            Input::Changed => self.confirm(now, view, out),
            Input::Claimed(claim) => self.claimed(now, view, claim, out),
            Input::Response(LeaseCheck::Confirmation, response) => {
                self.on_confirmation_response(now, view, response, out)
            }
            Input::Response(LeaseCheck::DuplicateClaim, response) => self.on_claim_probe_response(response, out),
            Input::Response(LeaseCheck::DuplicateConnection, response) => self.on_connection_probe_response(response),
            Input::PeerDown(node) => {
                self.forget_confirmation(node);
                self.duplicate_claims.lose(node);
            }
            Input::Persisted => {
                if !std::mem::replace(&mut self.witness.is_listed, true) {
                    self.confirm(now, view, out);
                }
                self.witness.persisted(out);
            }
            Input::HomeReopened => self.witness.write_again(out),
            Input::HomeRenewed => {
                self.is_proven = false;
                self.confirmation = None;
            }
            Input::MetadataChanged => self.check_own_store(view, out),
            Input::RefusedAsDuplicate => self.refused_as_duplicate(now, view),
            Input::DuplicateSeen => {
                self.duplicate_connections.has_own = true;
                // The nodes that have noted leases of the other process will tell this one.
                self.restart_confirmation(now, view, out);
            }
        }
    }

    /// Notes how far the stores of another node are synced.
    pub(crate) fn note_synced(&mut self, synced: &SyncedStores) {
        self.witness.notes.acked.note_synced(synced);
    }

    /// Takes over the acks of other nodes. All that have arrived must be here before the next input.
    pub(crate) fn take_acks(&mut self, acks: &mut Acked) {
        self.witness.notes.acked.take_over(acks);
    }

    /// Returns when the next `Tick` is due.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let confirmation = self.confirmation.as_ref().and_then(Confirmation::next_deadline);
        confirmation.into_iter().chain(self.duplicate_claims.next_deadline()).min()
    }

    /// Returns whether other nodes have confirmed that this data directory is not an outdated copy. Until then,
    /// the stores may lack writes that were acknowledged under their incarnations, and no request is served.
    pub(crate) const fn is_proven(&self) -> bool {
        self.is_proven
    }

    /// Returns whether another process runs under this node's id.
    pub(crate) const fn has_duplicate(&self) -> bool {
        self.duplicate_connections.has_own
    }

    /// Returns whether this process serves nothing until another process of its node has ended.
    pub(crate) fn waits_for_duplicate(&self, now: Instant) -> bool {
        self.duplicate_connections.is_refused(now) && !self.is_proven
    }

    /// Asks the connected process of a node whether it still runs. Returns the number of the request.
    fn probe_process(&mut self, check: LeaseCheck, to: NodeId, out: &mut Vec<Effect<T>>) -> u64 {
        // A claim without stores asks only this.
        let request = NodeRequest::ConfirmLeases {
            stores: Vec::new(),
            boot_nonce: self.boot_nonce,
            earlier: Vec::new(),
            held: Vec::new(),
        };
        let number = self.next_number();
        out.push(Effect::Request { to, check, number, within: GONE_AFTER, request });
        number
    }

    const fn next_number(&mut self) -> u64 {
        self.requests_count += 1;
        self.requests_count
    }
}

/// How long a process may take to respond before it counts as ended. Guess: many round trips, and shorter than a
/// claimant waits for its own response.
const GONE_AFTER: Duration = Duration::from_secs(1);
