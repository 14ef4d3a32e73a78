//! Connects `crate::cluster::directory_check` with this node's stores and with other nodes, and
//! gives stores new incarnations.

use std::collections::{BTreeMap, BTreeSet};

use rand_core::Rng;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::Actor;
use shoal_protocol::peer::{PeerHello, PeerRequest};
use shoal_protocol::time::Now;
use shoal_storage::{CellId, CellPlace, PersistId, Store};

use super::calls::{CallId, Owner};
use super::cells::Cells;
use super::cluster::ClusterState;
use super::{Effect, Node, NodeConfig, PeerTag};
use crate::cluster::directory_check::{self, CheckPurpose, DirectoryView, OwnStores};
use crate::cluster::metadata::MetadataInput;
use crate::cluster::rebalancing;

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
        let view = directory_view(&self.config, &self.cluster, &self.cells);
        let accepted =
            self.directory_check.accept_process(now.instant, &view, &hello.member, &mut effects);
        self.perform_directory(now, effects, out);
        accepted
    }

    /// Returns whether this node serves relaxed requests, whether or not its data directory is
    /// confirmed.
    pub(super) fn serves_relaxed(&self) -> bool {
        self.directory_check.is_proven()
            || (self.directory_check.lacks_majority() && self.is_synced())
    }

    /// Passes an input to the check, and performs the effects.
    pub(super) fn notify_directory(
        &mut self,
        now: Now,
        input: directory_check::Input<'_, PeerTag>,
        out: &mut Vec<Effect>,
    ) {
        for id in self.worker_ids() {
            self.directory_check.take_acks(&mut self.workers.get_mut(id).acked);
        }
        let mut effects = Vec::new();
        let view = directory_view(&self.config, &self.cluster, &self.cells);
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
                    self.routing.notes_write = Some(self.cells.persist(PROCESSES_BLOB, bytes, out))
                }
                directory_check::Effect::Proven => {
                    self.notify_metadata(now, MetadataInput::Proven, out)
                }
                directory_check::Effect::Renew(cells) => self.begin_incarnations(cells, out),
                directory_check::Effect::RenewIntact => {
                    self.begin_incarnations((0..self.cells.count()).map(CellId), out);
                    self.cells.is_intact = true;
                }
            }
        }
    }

    /// Handles a blob that has become durable, if it is the one with the notes.
    pub(super) fn notes_persisted(
        &mut self,
        now: Now,
        persist_id: PersistId,
        out: &mut Vec<Effect>,
    ) {
        if self.routing.notes_write.take_if(|open| *open == persist_id).is_some() {
            self.notify_directory(now, directory_check::Input::Persisted, out);
        }
    }

    /// Handles a lease that has become durable. If it belongs to a new incarnation of the home
    /// store, all nodes are told.
    pub(super) fn leased(&mut self, now: Now, cell: CellId, out: &mut Vec<Effect>) {
        let durable = self.cells.get(cell).store().leases().incarnation;
        if self.cells.renewing.get(&cell) == Some(&durable) {
            self.cells.renewing.remove(&cell);
            if cell.is_home() {
                self.notify_directory(now, directory_check::Input::HomeRenewed, out);
                self.restart_walks(now, out);
                let is_intact = self.cells.is_intact;
                self.notify_metadata(
                    now,
                    MetadataInput::Replaced { incarnation: durable, is_intact },
                    out,
                );
                for cell in 1..self.cells.count() {
                    self.renew_again(CellId(cell), out);
                }
            }
        }
        self.describe(now, out);
        self.notify_directory(now, directory_check::Input::Changed, out);
        self.run_rebalancing(now, rebalancing::Input::Leased, out);
    }

    /// Gives these cells new incarnations, because they have lost acknowledged writes
    /// (docs/design/data-model.md#actors).
    ///
    /// The home store always gets one, too, because acks and views name only its incarnation. So a
    /// loss in any cell makes the whole node catch up. That is more than necessary, but the
    /// protocol needs only one incarnation per node.
    pub(super) fn begin_incarnations(
        &mut self,
        cells: impl IntoIterator<Item = CellId>,
        out: &mut Vec<Effect>,
    ) {
        self.cells.is_intact = false;
        let cells: BTreeSet<CellId> = cells.into_iter().chain([CellId::HOME]).collect();
        for cell in cells {
            let incarnation = Actor::incarnation(self.rng.next_u64());
            self.cells.renewing.insert(cell, incarnation);
            self.renew_again(cell, out);
        }
    }

    /// Handles the loss of acknowledged writes in a cell's WAL.
    pub(super) fn found_damaged(
        &mut self,
        cell: CellId,
        damaged_records: usize,
        out: &mut Vec<Effect>,
    ) {
        let store = self.place(cell);
        tracing::error!(
            %store, damaged_records,
            "a write-ahead log is damaged: this node lost acknowledged writes and is catching up \
             (docs/runbooks/damaged-disk.md)"
        );
        self.begin_incarnations([cell], out);
    }

    /// Tells a store to begin its new incarnation, if one is pending. The call is repeated when the
    /// store is reopened, because the failure may have lost the write.
    pub(super) fn renew_again(&mut self, cell: CellId, out: &mut Vec<Effect>) {
        let Some(&incarnation) = self.cells.renewing.get(&cell) else { return };
        // The home store goes first. A renewed store no longer shows its loss, so a crash in
        // between would hide it.
        if !cell.is_home() && self.cells.renewing.contains_key(&CellId::HOME) {
            return;
        }
        self.cells
            .run_store(cell, out, |store, effects| store.begin_incarnation(incarnation, effects));
    }

    /// Returns the number of a cell together with the number of cells, for log messages.
    pub(super) fn place(&self, cell: CellId) -> CellPlace {
        CellPlace { cell, count: self.cells.count() }
    }
}

fn directory_view<'a>(
    config: &'a NodeConfig,
    cluster: &'a ClusterState,
    cells: &'a Cells,
) -> DirectoryView<'a> {
    DirectoryView {
        me: config.node,
        name: &config.name,
        metadata: &cluster.metadata,
        layout: cluster.rings.as_ref().map(|rings| rings.target().layout()),
        linked: &cluster.peers.linked,
        alive: &cluster.peers.alive,
        stores: cells,
        is_renewing: cells.is_renewing(),
    }
}

impl OwnStores for Cells {
    fn all(&self) -> BTreeMap<CellId, &Store> {
        self.iter().map(|(cell, replica)| (cell, replica.store())).collect()
    }
}

/// The name of the blob that holds the notes.
pub(super) const PROCESSES_BLOB: &str = "processes";
