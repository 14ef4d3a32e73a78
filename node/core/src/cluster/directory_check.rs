//! The directory check: finds out at each start whether this node's data directory is an old copy.
//!
//! Suppose that n1 and n2 acknowledge a write, and n1 is then restored from last night's snapshot.
//! Nothing in its files shows that something is missing. A read from n1 and n3 would miss the
//! write, and n1 could cast a Paxos vote twice. Only other nodes can tell.
//!
//! So each process has a random id, its *boot nonce*, and the directory lists the processes that
//! have used it. At its start, a process sends this list to the other nodes, as a *claim* to its
//! store. Each of these *witnesses* durably notes the process. It objects if it
//!
//! - has noted a process that the directory does not list (`notes`);
//! - has seen an ack of a write that the directory lacks (`acked`); or
//! - is connected to another process of the node that still runs (`copied_directories`).
//!
//! After an objection the store takes a new *incarnation* (its random id), and catches up like an
//! empty one. The directory is *confirmed* when a majority of the members, this node included, has
//! noted the process, and all other nodes have responded or have taken too long. With regions, it
//! is a majority of the members in this node's region.
//!
//! `confirmation` makes this node's claim, and `witness` responds to the claims of others.
//! `duplicate_nodes` refuses a second process of a node when it connects.
//!
//! # Invariants
//!
//! - Until its directory is confirmed, a node serves at most weak and sloppy requests, because it
//!   may lack acknowledged writes and votes.
//! - A response contains only durable notes, or a crash of the witness would lose the evidence.
//! - A noted process is replaced only by one whose directory lists it.
//! - A process claims and serves nothing before its directory lists it durably. Otherwise its own
//!   successor would look like an old copy.
//!
//! Source: docs/design/membership.md#the-directory-check, which also lists the cases that
//! are not detected.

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
    is_confirmed: bool,
    /// Whether the claim has found no majority within its timeout.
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
            is_confirmed: false,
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
                // The acks of other nodes are stored from time to time. That needs no deadline of
                // its own, because gossip causes a tick each second.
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
                // The first write lists this process in its directory. Only now may it make its
                // claim.
                if !std::mem::replace(&mut self.witness.is_listed, true) {
                    self.confirm(now, view, out);
                }
                self.witness.persisted(out);
            }
            Input::StoreReopened => self.witness.write_again(out),
            Input::StoreRenewed => {
                self.is_confirmed = false;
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
    pub(crate) const fn is_confirmed(&self) -> bool {
        self.is_confirmed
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
        self.duplicate_connections.is_refused(now) && !self.is_confirmed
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

/// How long a process may take to respond before it counts as ended. Guess: many round trips. With
/// less, a busy process could be replaced by its duplicate. With more, each restart would wait
/// longer for the old connection, and the claim could time out first.
const GONE_AFTER: Duration = Duration::from_secs(1);
