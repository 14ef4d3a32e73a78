//! Leases of dots: confirms those of this node's stores, and notes those of other nodes.
//!
//! A *lease* is a block of dots that a store may mint. The store first makes it durable, and then asks the
//! other nodes to confirm it. Each of them notes the lease durably and answers with its note. The store uses
//! the lease when a majority of the layout's members, this node included, has noted it, and when all other
//! reachable nodes have answered or have taken too long.
//! In this way an outdated copy of a data directory is detected before it mints a dot twice, if a node that
//! can be reached knows better. That node has noted a later lease, or a lease of a process that the directory
//! does not list; or it is connected to a process that is still running (`rivals`); or it has an ack of a
//! write that the directory lacks (`acked`). The store then continues as a new incarnation.
//! Source: docs/design/data-model.md#actors; docs/decisions/0016 lists the cases that are not detected.
//! Shape of the blob: a version byte, the processes that used the directory, and the last noted lease of each
//! store with its process, sorted by store.
//! Invariants: an answer contains only durable notes. A noted lease is replaced only by a further one of the
//! same process or of a later one. No other node notes a process before the list in its directory is durable.

mod acked;
mod rivals;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shoal_protocol::codec;
use shoal_protocol::id::{Actor, NodeId, RequestId};
use shoal_protocol::member::{EARLIER_MAX, STORES_COUNT_MAX, StoreLease};
use shoal_protocol::peer::{LeaseSeen, NodeRequest, PeerRequest, PeerResponse, Refusal};
use shoal_protocol::time::{Instant, Now};

use self::acked::Acked;
pub(super) use self::rivals::Claim;
use self::rivals::Rivals;
use super::calls::Owner;
use super::{Effect, LinkId, Node};
use crate::storage::{CellId, PersistTicket};
use crate::system::SystemInput;

/// The noted leases of other nodes, and the question about this node's own.
#[derive(Debug, Default)]
pub(super) struct Leases {
    /// The processes that used this data directory, this one last.
    processes: Vec<u64>,
    /// Whether `processes` is durable.
    is_listed: bool,
    seen: BTreeMap<Actor, LeaseSeen>,
    /// The pending write of the blob.
    writing: Option<PersistTicket>,
    /// Whether something was noted since that write began.
    is_behind: bool,
    /// Requests to be answered when their notes are durable.
    waiting: Vec<(Asker, Written)>,
    question: Option<Question>,
    acked: Acked,
    /// Whether other nodes have confirmed the leases of this incarnation, so that this directory is not an
    /// outdated copy.
    is_proven: bool,
    pub(super) rivals: Rivals,
}

/// A request for notes on some stores.
#[derive(Debug)]
struct Asker {
    link: LinkId,
    request: RequestId,
    stores: Vec<Actor>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Written {
    /// Answered after the pending write.
    Now,
    /// Answered after the next write, which contains the note.
    Next,
}

/// The question whether this node's leases are confirmed.
#[derive(Debug)]
struct Question {
    stores: BTreeMap<CellId, StoreLease>,
    confirmed_by: BTreeSet<NodeId>,
    asked: BTreeMap<RequestId, NodeId>,
    /// When the nodes that have not answered are asked again.
    again_at: Instant,
    is_answered: bool,
    /// Whether a node refused because another process of this node is running.
    is_taken: bool,
}

/// The noted leases cannot be read, because they are damaged or a newer version wrote them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("leases seen: {reason}")]
pub struct LeasesError {
    reason: String,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    processes: Vec<u64>,
    seen: Vec<LeaseSeen>,
}

impl Leases {
    /// Decodes the blob that a store has kept (`None`: there is none yet), and lists this process in it.
    pub(super) fn open(stored: Option<&[u8]>, boot_nonce: u64) -> Result<Self, LeasesError> {
        let damaged = |reason: String| LeasesError { reason };
        let Stored { mut processes, seen } = match stored.map(<[u8]>::split_first) {
            None => Stored { processes: Vec::new(), seen: Vec::new() },
            Some(None) => return Err(damaged("empty".into())),
            Some(Some((&VERSION, body))) => codec::decode(body).map_err(|error| damaged(error.to_string()))?,
            Some(Some((version, _))) => {
                return Err(damaged(format!("version {version}; this build knows {VERSION}")));
            }
        };
        processes.push(boot_nonce);
        processes.drain(..processes.len().saturating_sub(1 + EARLIER_MAX));
        let seen = seen.into_iter().map(|seen| (seen.store.incarnation, seen)).collect();
        Ok(Self { processes, seen, is_behind: true, ..Self::default() })
    }

    fn bytes(&self) -> Bytes {
        let mut bytes = vec![VERSION];
        let stored = Stored { processes: self.processes.clone(), seen: self.seen.values().copied().collect() };
        bytes.extend_from_slice(&codec::encode(&stored));
        bytes.into()
    }

    /// Notes leases of a process that used its directory after the processes in `earlier`. Returns `None` if
    /// there is no room.
    fn note(&mut self, stores: &[StoreLease], boot_nonce: u64, earlier: &[u64]) -> Option<()> {
        let new = stores.iter().filter(|store| !self.seen.contains_key(&store.incarnation)).count();
        if self.seen.len() + new > SEEN_COUNT_MAX {
            return None;
        }
        for &store in stores {
            let goes_on = |seen: &LeaseSeen| {
                let is_known = seen.boot_nonce == boot_nonce || earlier.contains(&seen.boot_nonce);
                is_known && seen.store.lease_end < store.lease_end
            };
            if self.seen.get(&store.incarnation).is_none_or(goes_on) {
                self.seen.insert(store.incarnation, LeaseSeen { store, boot_nonce });
                self.is_behind = true;
            }
        }
        Some(())
    }

    /// Notes leases under an earlier process, unless the stores have notes already.
    fn keep(&mut self, stores: &[StoreLease], boot_nonce: u64) {
        for &store in stores {
            self.seen.entry(store.incarnation).or_insert_with(|| {
                self.is_behind = true;
                LeaseSeen { store, boot_nonce }
            });
        }
    }

    fn seen(&self, stores: &[Actor]) -> PeerResponse {
        PeerResponse::Leases { seen: stores.iter().filter_map(|store| self.seen.get(store)).copied().collect() }
    }

    /// Returns whether no other node has seen a later state of this process's stores. Until that is known,
    /// the stores may lack writes that were acknowledged under their incarnations, and no request is served.
    pub(super) const fn is_proven(&self) -> bool {
        self.is_proven
    }

    /// Withdraws the confirmation, because the home store gets a new incarnation.
    pub(super) fn doubt(&mut self) {
        self.is_proven = false;
        self.question = None;
    }

    /// Handles the loss of the connection to a node.
    pub(super) fn lose(&mut self, node: NodeId) {
        if let Some(question) = &mut self.question {
            question.asked.retain(|_, asked| *asked != node);
            // The node may come back without its note.
            question.confirmed_by.remove(&node);
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let question =
            self.question.as_ref().filter(|question| !question.is_answered).map(|question| question.again_at);
        question.into_iter().chain(self.rivals.next_deadline()).min()
    }
}

impl Node {
    /// Remembers an ack of a peer, to compare it with later claims.
    pub(super) fn note_ack(&mut self, from: NodeId, response: &PeerResponse) {
        if let PeerResponse::Applied(applied) | PeerResponse::Minted { applied, .. } = response
            && let Some(process) = self.cluster.peers.linked.get(&from)
        {
            self.leases.acked.note(*process, applied);
        }
    }

    /// Answers a node that asks whether it may mint under these leases.
    pub(super) fn leases_asked(&mut self, now: Now, claim: Claim, out: &mut Vec<Effect>) {
        if claim.stores.len().max(claim.held.len()) > STORES_COUNT_MAX || claim.earlier.len() > EARLIER_MAX {
            return out.push(claim.refuse(Refusal::Malformed));
        }
        if !self.cells.home().store().is_serving() {
            return out.push(claim.refuse(Refusal::Storage));
        }
        if claim.stores.is_empty() {
            return out.push(self.answer_rival(&claim));
        }
        if let Some(claim) = self.ask_rival(now, claim, out) {
            self.note_leases(claim, out);
        }
    }

    /// Notes the leases of a claim that no other process disputes. The answer follows when the note is
    /// durable.
    fn note_leases(&mut self, claim: Claim, out: &mut Vec<Effect>) {
        if self.leases.acked.is_beyond(&claim) {
            // The node's earlier process has acknowledged writes that this one lacks. A note under the
            // earlier process tells the claimant that its directory is an outdated copy.
            let process = claim.earlier.last().copied().unwrap_or_default();
            self.leases.keep(&claim.stores, process);
        } else if self.leases.note(&claim.stores, claim.boot_nonce, &claim.earlier).is_none() {
            tracing::error!(limit = SEEN_COUNT_MAX, "the table of leases is full: refusing new stores");
            return out.push(claim.refuse(Refusal::Overloaded));
        }
        let Claim { link, request, stores, .. } = claim;
        let stores = stores.into_iter().map(|store| store.incarnation).collect();
        let written = if self.leases.is_behind { Written::Next } else { Written::Now };
        self.leases.waiting.push((Asker { link, request, stores }, written));
        if self.leases.writing.is_none() {
            self.write_leases(out);
        }
    }

    /// Writes the blob. If there is nothing new to write, answers all requests that wait for it.
    pub(super) fn write_leases(&mut self, out: &mut Vec<Effect>) {
        if !std::mem::take(&mut self.leases.is_behind) {
            for (Asker { link, request, stores }, _) in std::mem::take(&mut self.leases.waiting) {
                out.push(Effect::AnswerPeer { link, request, response: self.leases.seen(&stores) });
            }
            return;
        }
        self.leases.waiting.iter_mut().for_each(|(_, written)| *written = Written::Now);
        let mut effects = Vec::new();
        let bytes = self.leases.bytes();
        let ticket = self.cells.home_store().persist(LEASES_BLOB, bytes, &mut effects);
        self.leases.writing = Some(ticket);
        out.extend(effects.into_iter().map(|effect| Effect::Store { cell: CellId::HOME, effect }));
    }

    /// Handles a blob that has become durable, if it is the one with the leases.
    pub(super) fn leases_persisted(&mut self, now: Now, ticket: PersistTicket, out: &mut Vec<Effect>) {
        if self.leases.writing.take_if(|open| *open == ticket).is_none() {
            return;
        }
        if !std::mem::replace(&mut self.leases.is_listed, true) {
            self.confirm_leases(now, out);
        }
        let (now, next) = std::mem::take(&mut self.leases.waiting).into_iter().partition(|(_, w)| *w == Written::Now);
        self.leases.waiting = next;
        let now: Vec<(Asker, Written)> = now;
        for (Asker { link, request, stores }, _) in now {
            out.push(Effect::AnswerPeer { link, request, response: self.leases.seen(&stores) });
        }
        if self.leases.is_behind {
            self.write_leases(out);
        }
    }

    /// Repeats the pending write after the home store was reopened, because the write may be lost.
    pub(super) fn write_leases_again(&mut self, out: &mut Vec<Effect>) {
        if self.leases.writing.take().is_some() {
            self.leases.is_behind = true;
            self.write_leases(out);
        }
    }

    /// Asks all reachable nodes to confirm this node's leases, except those that were asked about the same
    /// leases already. Only the layout's members count, but any node may know of a later lease.
    pub(super) fn confirm_leases(&mut self, now: Now, out: &mut Vec<Effect>) {
        if self.cluster.rings.is_none() {
            return;
        }
        let cells = self.cells.iter().filter_map(|(cell, replica)| Some((cell, replica.store().lease_to_confirm()?)));
        let stores: BTreeMap<CellId, StoreLease> = cells.collect();
        if stores.is_empty() || self.cells.is_renewing() || !self.leases.is_listed {
            // When a new lease is durable, the question is asked again.
            self.leases.question = None;
            return;
        }
        let me = self.config.node;
        let question = self.leases.question.take().filter(|question| question.stores == stores);
        let mut question = question.unwrap_or_else(|| Question {
            stores,
            confirmed_by: BTreeSet::from([me]),
            asked: BTreeMap::new(),
            again_at: now.instant,
            is_answered: false,
            is_taken: false,
        });
        question.again_at = now.instant + ANSWER_WITHIN;
        for &to in self.cluster.peers.alive.iter().filter(|node| **node != me) {
            let is_asked = question.confirmed_by.contains(&to) || question.asked.values().any(|asked| *asked == to);
            if !is_asked {
                let id = self.routing.calls.fresh(Owner::Leases);
                let stores = question.stores.values().copied().collect();
                let (boot_nonce, mut earlier) = (self.config.boot_nonce, self.leases.processes.clone());
                earlier.pop();
                let held = self.cells.iter().map(|(_, replica)| replica.store().synced()).collect();
                let ask = PeerRequest::Node(NodeRequest::ConfirmLeases { stores, boot_nonce, earlier, held });
                question.asked.insert(id, to);
                out.push(self.call(to, id, ANSWER_WITHIN, ask));
            }
        }
        self.leases.question = Some(question);
        self.count_confirmations(now, out);
    }

    /// Asks the nodes again that have not answered in time.
    pub(super) fn confirm_leases_again(&mut self, now: Now, out: &mut Vec<Effect>) {
        if self.leases.next_deadline().is_none_or(|at| at > now.instant) {
            return;
        }
        self.forget_rivals(now, out);
        if self.leases.question.as_ref().is_some_and(|question| question.is_taken && question.again_at <= now.instant) {
            return self.confirm_leases_anew(now, out);
        }
        self.count_confirmations(now, out);
        if let Some(question) = &mut self.leases.question {
            question.asked.clear();
        }
        self.confirm_leases(now, out);
    }

    /// Asks all nodes again, including those that have answered.
    pub(super) fn confirm_leases_anew(&mut self, now: Now, out: &mut Vec<Effect>) {
        self.leases.question = None;
        self.confirm_leases(now, out);
    }

    /// Handles the answer to a question about leases.
    pub(super) fn leases_answered(
        &mut self,
        now: Now,
        from: NodeId,
        (id, response): (RequestId, &PeerResponse),
        out: &mut Vec<Effect>,
    ) {
        let Some(question) = &mut self.leases.question else { return };
        if question.asked.get(&id) != Some(&from) {
            return;
        }
        if *response == PeerResponse::Refused(Refusal::Taken) {
            question.is_taken = true;
            return self.found_rival(from, out);
        }
        // After any other refusal the node counts as asked, until the question is repeated.
        if let PeerResponse::Leases { seen } = response {
            question.asked.remove(&id);
            let own = self.config.boot_nonce;
            let is_used = |store: &StoreLease| {
                let same = |seen: &&LeaseSeen| seen.store.incarnation == store.incarnation;
                let seen = seen.iter().find(same);
                seen.is_some_and(|seen| seen.boot_nonce != own)
            };
            let used: Vec<CellId> =
                question.stores.iter().filter(|(_, store)| is_used(store)).map(|(cell, _)| *cell).collect();
            if used.is_empty() && seen.len() == question.stores.len() {
                question.confirmed_by.insert(from);
            }
            if used.is_empty() {
                self.count_confirmations(now, out);
            } else {
                // Other nodes know a later state of these stores: this directory is an outdated copy, or
                // another process runs on a copy of it.
                self.leases.question = None;
                let stores: Vec<String> = used.iter().map(|cell| self.place(*cell).to_string()).collect();
                tracing::error!(?stores, witness = %from, "this directory is an older copy: other nodes know more");
                self.begin_incarnations(used, out);
            }
        }
    }

    fn count_confirmations(&mut self, now: Now, out: &mut Vec<Effect>) {
        if self.doubles.is_refused(now.instant) && !self.leases.is_proven {
            return;
        }
        let Some(layout) = self.cluster.rings.as_ref().map(|rings| rings.target().layout()) else { return };
        let Some(question) = &mut self.leases.question else { return };
        let confirmed = question.confirmed_by.iter().filter(|node| layout.lists(**node)).count();
        // The node that knows better need not be among the first to answer. So after a start all members must
        // answer, connected or not, and later all nodes that were asked. But the wait never exceeds
        // `ANSWER_WITHIN`.
        let is_complete = self.leases.is_proven || confirmed == layout.members().len();
        let is_heard = question.asked.is_empty() && is_complete || question.again_at <= now.instant;
        if question.is_answered || question.is_taken || !is_heard || confirmed < layout.majority() {
            return;
        }
        question.is_answered = true;
        for (cell, store) in question.stores.clone() {
            let mut turn = self.begin_turn(now, out);
            self.run_cell(&mut turn, cell, |replica, effects| replica.lease_confirmed(now, store, effects));
            self.route(turn);
        }
        if !std::mem::replace(&mut self.leases.is_proven, true) {
            self.leases.rivals.forget_own();
            self.notify_system(now, SystemInput::Proven, out);
        }
    }
}

/// Name of the blob.
pub(super) const LEASES_BLOB: &str = "leases";
/// Format version of the blob.
const VERSION: u8 = 2;
/// Most stores with notes, of all nodes and all times. Guess: more than a thousand nodes with sixteen stores
/// that were replaced four times.
const SEEN_COUNT_MAX: usize = 65_536;
/// Time for a confirmation, which takes one round trip and one sync.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(incarnation: u64, lease_end: u64) -> StoreLease {
        StoreLease { incarnation: Actor(incarnation), lease_end }
    }

    fn seen(leases: &Leases, incarnation: u64) -> LeaseSeen {
        leases.seen[&Actor(incarnation)]
    }

    #[test]
    fn the_furthest_lease_is_kept_and_of_equals_the_first() {
        let mut leases = Leases::default();
        leases.note(&[lease(1, 100), lease(2, 50)], 7, &[]).unwrap();
        assert!(std::mem::take(&mut leases.is_behind));
        leases.note(&[lease(1, 100), lease(2, 40)], 8, &[7]).unwrap();
        assert!(!leases.is_behind, "nothing new");
        assert_eq!(seen(&leases, 1), LeaseSeen { store: lease(1, 100), boot_nonce: 7 });
        assert_eq!(seen(&leases, 2), LeaseSeen { store: lease(2, 50), boot_nonce: 7 });
        leases.note(&[lease(1, 200)], 8, &[7]).unwrap();
        assert_eq!(seen(&leases, 1), LeaseSeen { store: lease(1, 200), boot_nonce: 8 });
        assert!(leases.is_behind);
    }

    /// The directory was restored from a time before process 7. Several starts have since raised its lease
    /// end above the noted one.
    #[test]
    fn a_directory_that_does_not_list_a_process_never_replaces_its_lease() {
        let mut leases = Leases::default();
        leases.note(&[lease(1, 100)], 7, &[6]).unwrap();
        for (end, process, earlier) in [(200, 8, &[6][..]), (300, 9, &[6, 8])] {
            leases.note(&[lease(1, end)], process, earlier).unwrap();
            assert_eq!(seen(&leases, 1), LeaseSeen { store: lease(1, 100), boot_nonce: 7 });
        }
    }

    #[test]
    fn a_directory_lists_the_processes_that_used_it_the_latest_last() {
        let mut stored = None;
        for process in 0..300 {
            stored = Some(Leases::open(stored.as_deref(), process).unwrap().bytes());
        }
        let leases = Leases::open(stored.as_deref(), 300).unwrap();
        assert_eq!(leases.processes, (300 - EARLIER_MAX as u64..=300).collect::<Vec<_>>());
    }

    #[test]
    fn notes_survive_encoding_and_a_damaged_blob_is_refused() {
        let mut leases = Leases::default();
        leases.note(&[lease(9, 100), lease(2, 50)], 7, &[]).unwrap();
        let bytes = leases.bytes();
        let again = Leases::open(Some(&bytes), 1).unwrap();
        assert_eq!(again.seen, leases.seen);
        assert!(Leases::open(None, 1).unwrap().seen.is_empty());
        for damaged in [&[][..], &[9], &bytes[..bytes.len() - 1], &[&bytes[..], &[0]].concat()] {
            Leases::open(Some(damaged), 1).unwrap_err();
        }
    }

    #[test]
    fn more_stores_than_the_limit_are_not_noted() {
        let mut leases = Leases::default();
        for n in 0..SEEN_COUNT_MAX as u64 {
            leases.note(&[lease(n, 1)], 7, &[]).unwrap();
        }
        assert!(leases.note(&[lease(u64::MAX, 1)], 7, &[]).is_none());
        // Stores that have notes already can still extend their leases.
        leases.note(&[lease(5, 2)], 7, &[]).unwrap();
    }
}
