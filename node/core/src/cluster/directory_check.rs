//! The directory check: finds out at each start whether this node's data directory is an outdated
//! copy.
//!
//! Such a copy lacks writes and votes that its store has acknowledged. So a process sends a
//! *claim* to its store to the other nodes. Each of these *witnesses* notes the process durably,
//! and responds with its note. The directory is *confirmed* when a majority of the layout's
//! members, this node included, has noted the process, and when all other nodes have responded or
//! have taken too long. With regions, it is a majority of those in this node's region.
//!
//! An outdated copy is detected if a reachable witness
//!
//! - has noted a process that the directory does not list (`notes`);
//! - is connected to another process of the node that is still running (`copied_directories`); or
//! - has an ack of a write that the directory lacks (`acked`).
//!
//! The store then continues as a new incarnation.
//!
//! Source: docs/design/membership.md#the-directory-check; docs/decisions/0016 lists the cases that
//! are not detected.
//! Shape: `confirmation` asks about this node's directory. `witness` responds to other nodes from
//! the `notes`. `duplicate_nodes` refuses a second process of a node when it connects.
//! Invariants: a response contains only durable notes. A noted process is replaced only by one that
//! lists it. A process claims and serves nothing before the list in its directory is durable.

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
use shoal_protocol::peer::{Applied, NodeRequest, SyncedStore};
use shoal_protocol::time::Instant;
use shoal_storage::DiskSpace;

use self::confirmation::Confirmation;
use self::copied_directories::DuplicateClaims;
use self::duplicate_nodes::DuplicateConnections;
pub(crate) use self::effect::{CheckPurpose, Effect};
pub(crate) use self::input::{CheckResponse, Claim, DirectoryView, Input};
pub use self::notes::NotesError;
use self::notes::WitnessNotes;
use self::witness::Witness;

/// The notes on other nodes, and the claim of this one. `T` is the caller's name for a request
/// of another node.
#[derive(Debug)]
pub(crate) struct DirectoryCheck<T> {
    /// The random number that identifies this process.
    boot_nonce: u64,
    witness: Witness<T>,
    confirmation: Option<Confirmation>,
    /// Whether other nodes have confirmed this incarnation, so that this directory is not an
    /// outdated copy.
    is_proven: bool,
    /// Whether the claim has waited in vain for a majority.
    is_overdue: bool,
    duplicate_claims: DuplicateClaims<T>,
    duplicate_connections: DuplicateConnections,
    /// The number of the last request to another node.
    requests_count: u64,
}

impl<T: Copy> DirectoryCheck<T> {
    /// Opens the notes from the blob that the store has kept, if any. `held` is how far the store
    /// is synced. The first input must be `Started`.
    pub(crate) fn open(
        stored: Option<&[u8]>,
        boot_nonce: u64,
        held: Lsn,
    ) -> Result<Self, NotesError> {
        Ok(Self {
            boot_nonce,
            witness: Witness::new(WitnessNotes::open(stored, boot_nonce, held)?),
            confirmation: None,
            is_proven: false,
            is_overdue: false,
            duplicate_claims: DuplicateClaims::new(),
            duplicate_connections: DuplicateConnections::default(),
            requests_count: 0,
        })
    }

    /// Handles one input, and appends the effects to `out` in order.
    pub(crate) fn handle(
        &mut self,
        now: Instant,
        view: &DirectoryView<'_>,
        input: Input<'_, T>,
        out: &mut Vec<Effect<T>>,
    ) {
        match input {
            Input::Started => self.witness.write_notes(out),
            Input::Tick => {
                self.tick(now, view, out);
                // Positions need no deadline of their own, because gossip causes a tick each
                // second.
                if self.witness.has_positions_due(now) && view.store.free_space() < DiskSpace::None
                {
                    self.witness.write_positions(now, out);
                }
            }
            Input::Changed => self.confirm(now, view, out),
            Input::Claimed(claim) => self.claimed(now, view, claim, out),
            Input::Response(CheckPurpose::Confirmation, response) => {
                self.on_confirmation_response(now, view, response, out)
            }
            Input::Response(CheckPurpose::DuplicateClaim, response) => {
                self.on_claim_probe_response(response, out)
            }
            Input::Response(CheckPurpose::DuplicateConnection, response) => {
                self.on_connection_probe_response(response)
            }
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
            Input::StoreReopened => self.witness.write_again(out),
            Input::StoreRenewed => {
                self.is_proven = false;
                self.is_overdue = false;
                self.confirmation = None;
            }
            Input::MetadataChanged => self.check_own_store(view, out),
            Input::RefusedAsDuplicate => self.refused_as_duplicate(now, view),
            Input::DuplicateSeen => {
                self.duplicate_connections.has_own = true;
                // The nodes that have noted the other process will tell this one.
                self.restart_confirmation(now, view, out);
            }
        }
    }

    /// Notes how far the store of another node is synced.
    pub(crate) fn note_synced(&mut self, synced: &SyncedStore) {
        self.witness.notes.acked.note_synced(synced);
    }

    /// Notes an ack of the process of another node that has this boot nonce.
    pub(crate) fn note_ack(&mut self, process: u64, applied: &Applied) {
        self.witness.notes.acked.note(process, applied);
    }

    /// Returns when the next `Tick` is due.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let confirmation = self.confirmation.as_ref().and_then(Confirmation::next_deadline);
        confirmation.into_iter().chain(self.duplicate_claims.next_deadline()).min()
    }

    /// Returns whether other nodes have confirmed that this data directory is not an outdated copy.
    /// Until then, the store may lack writes that were acknowledged under its incarnation.
    pub(crate) const fn is_proven(&self) -> bool {
        self.is_proven
    }

    /// Returns whether the check lacks only a majority: no node has objected in time, and no other
    /// process of this node was seen.
    pub(crate) const fn lacks_majority(&self) -> bool {
        self.is_overdue && !self.duplicate_connections.was_seen()
    }

    /// Returns whether another process runs under this node's id.
    pub(crate) const fn has_duplicate(&self) -> bool {
        self.duplicate_connections.has_own
    }

    /// Returns whether this process serves nothing until another process of its node has ended.
    pub(crate) fn waits_for_duplicate(&self, now: Instant) -> bool {
        self.duplicate_connections.is_refused(now) && !self.is_proven
    }

    /// Asks the connected process of a node whether it still runs. Returns the number of the
    /// request.
    fn probe_process(&mut self, check: CheckPurpose, to: NodeId, out: &mut Vec<Effect<T>>) -> u64 {
        // A claim without a store asks only this.
        let request = NodeRequest::ConfirmDirectory {
            store: None,
            boot_nonce: self.boot_nonce,
            earlier: Vec::new(),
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

/// How long a process may take to respond before it counts as ended. Guess: many round trips, and
/// shorter than a claimant waits for its own response.
const GONE_AFTER: Duration = Duration::from_secs(1);
