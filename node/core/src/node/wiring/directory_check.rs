//! Connects `crate::cluster::directory_check` with this node's store and with other nodes, and
//! gives the store new incarnations.
//!
//! An *incarnation* is the random id of a store. A store that may have lost acknowledged writes
//! takes a new one (a *renewal*). The layouts then name another store than the node has, so all
//! nodes know that it must catch up.

use crate::node::peers::calls::{CallId, Owner};
use rand_core::Rng;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::Actor;
use shoal_protocol::peer::{PeerHello, PeerRequest};
use shoal_protocol::time::Now;
use shoal_storage::{PersistId, Store};

use crate::cluster::directory_check::{self, CheckPurpose, DirectoryView};
use crate::cluster::metadata::MetadataInput;
use crate::cluster::rebalancing;
use crate::node::cluster::ClusterState;
use crate::node::{Effect, Node, NodeConfig, PeerTag};

/// A new incarnation of the store that is not durable yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Renewal {
    incarnation: Actor,
    /// Whether the store has lost nothing.
    is_intact: bool,
}

impl Node {
    /// Checks whether a process may connect to this node. If it may, the caller must close all
    /// links with other processes of the same node.
    ///
    /// # Errors
    /// Those of `check_peer`. `DuplicateNode`: another process of its node is connected and stays.
    /// `NotServing`: this is not known yet, and the process can try again.
    pub fn greet(
        &mut self,
        now: Now,
        hello: &PeerHello,
        out: &mut Vec<Effect>,
    ) -> Result<(), RequestError> {
        self.check_peer(hello)?;
        let mut effects = Vec::new();
        let view = directory_view(&self.config, &self.cluster, self.replica.store(), self.renewal);
        let accepted =
            self.directory_check.accept_process(now.instant, &view, &hello.member, &mut effects);
        self.perform_directory(now, effects, out);
        accepted
    }

    /// Returns whether this node serves weak and sloppy requests. It does so even without a
    /// confirmed data directory, if no node has objected and only a majority is missing.
    pub(crate) fn serves_relaxed(&self) -> bool {
        self.directory_check.is_confirmed()
            || (self.directory_check.lacks_majority() && self.is_synced())
    }

    /// Passes an input to the check, and performs the effects.
    pub(crate) fn notify_directory(
        &mut self,
        now: Now,
        input: directory_check::Input<'_, PeerTag>,
        out: &mut Vec<Effect>,
    ) {
        let mut effects = Vec::new();
        let view = directory_view(&self.config, &self.cluster, self.replica.store(), self.renewal);
        self.directory_check.handle(now.instant, &view, input, &mut effects);
        self.perform_directory(now, effects, out);
    }

    fn perform_directory(
        &mut self,
        now: Now,
        effects: Vec<directory_check::Effect<PeerTag>>,
        out: &mut Vec<Effect>,
    ) {
        for effect in effects {
            match effect {
                directory_check::Effect::Request { to, check, number, within, request } => {
                    let owner = match check {
                        CheckPurpose::Confirmation => Owner::DirectoryCheck,
                        CheckPurpose::DuplicateClaim => Owner::DuplicateClaims,
                        CheckPurpose::DuplicateConnection => Owner::DuplicateConnections,
                    };
                    out.push(self.call(
                        to,
                        CallId { owner, number }.into(),
                        within,
                        PeerRequest::Node(request),
                    ));
                }
                directory_check::Effect::Respond { to, response } => out.push(to.respond(response)),
                directory_check::Effect::Persist(bytes) => {
                    self.routing.notes_write = Some(self.write_blob(PROCESSES_BLOB, bytes, out))
                }
                directory_check::Effect::Confirmed => {
                    self.notify_metadata(now, MetadataInput::Confirmed, out)
                }
                directory_check::Effect::Renew => self.begin_incarnation(false, out),
                directory_check::Effect::RenewIntact => self.begin_incarnation(true, out),
            }
        }
    }

    /// Handles a blob that has become durable, if it is the one with the notes.
    pub(crate) fn notes_persisted(
        &mut self,
        now: Now,
        persist_id: PersistId,
        out: &mut Vec<Effect>,
    ) {
        if self.routing.notes_write.take_if(|open| *open == persist_id).is_some() {
            self.notify_directory(now, directory_check::Input::Persisted, out);
        }
    }

    /// Handles the news that the store's record of its incarnation is durable. If that completes a
    /// renewal, the other modules and all nodes are told.
    pub(crate) fn leased(&mut self, now: Now, out: &mut Vec<Effect>) {
        let durable = self.incarnation();
        if let Some(Renewal { incarnation, is_intact }) =
            self.renewal.take_if(|renewal| renewal.incarnation == durable)
        {
            self.notify_directory(now, directory_check::Input::StoreRenewed, out);
            self.restart_walks(now, out);
            self.notify_metadata(now, MetadataInput::Replaced { incarnation, is_intact }, out);
        }
        self.announce_self(now, out);
        self.notify_directory(now, directory_check::Input::Changed, out);
        self.run_rebalancing(now, rebalancing::Input::Leased, out);
    }

    /// Gives the store a new incarnation, because it may lack acknowledged writes, or because
    /// another store has taken its place (docs/design/data-model.md#actors).
    pub(crate) fn begin_incarnation(&mut self, is_intact: bool, out: &mut Vec<Effect>) {
        let incarnation = Actor::incarnation(self.rng.next_u64());
        self.renewal = Some(Renewal { incarnation, is_intact });
        self.renew_again(out);
    }

    /// Handles the loss of acknowledged writes in the WAL.
    pub(crate) fn found_damaged(&mut self, damaged_records: usize, out: &mut Vec<Effect>) {
        tracing::error!(
            damaged_records,
            "the write-ahead log is damaged: this node lost acknowledged writes and is catching up \
             (docs/runbooks/damaged-disk.md)"
        );
        self.begin_incarnation(false, out);
    }

    /// Tells the store to begin its new incarnation, if one is pending. The call is repeated when
    /// the store is reopened, because the failure may have lost the write.
    pub(crate) fn renew_again(&mut self, out: &mut Vec<Effect>) {
        if let Some(Renewal { incarnation, .. }) = self.renewal {
            self.run_store(out, |store, effects| store.begin_incarnation(incarnation, effects));
        }
    }
}

fn directory_view<'a>(
    config: &'a NodeConfig,
    cluster: &'a ClusterState,
    store: &'a Store,
    renewal: Option<Renewal>,
) -> DirectoryView<'a> {
    DirectoryView {
        me: config.node,
        name: &config.name,
        metadata: &cluster.metadata,
        layout: cluster.rings.as_ref().map(|rings| rings.target().layout()),
        linked: &cluster.peers.linked,
        alive: &cluster.peers.alive,
        store,
        is_renewing: renewal.is_some(),
    }
}

/// The name of the blob that holds the notes.
pub(crate) const PROCESSES_BLOB: &str = "processes";
