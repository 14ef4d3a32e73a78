//! A stage with regions. The script's client is near to every node, so `now` measures what a local
//! client sees.

use shoal_protocol::address::KeyspaceName;
use shoal_protocol::client::{
    ClientRequest, ClientResponse, ClusterRequest, DataRequest, Get, KeyspaceRequest, KeyspaceSpec,
    Operate,
};
use shoal_protocol::cluster::LayoutChange;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::object::{Object, Operation, Value};
use shoal_protocol::region::{Area, Level};

use super::Stage;
use crate::cluster::faults::Act;
use crate::cluster::paper::quiet_with;
use crate::cluster::scenario::Scenario;
use crate::cluster::sweeps::{VALUE, place};
use crate::cluster::world::{Overheard, OverheardRequest};

impl Stage {
    /// Starts a cluster, and waits until it is at rest. With `[("eu", 3), ("us", 2)]`, nodes 3 and
    /// 4 are in us.
    #[must_use]
    pub fn in_regions(regions: &[(&'static str, usize)]) -> Self {
        Self::in_regions_with(regions, |_| ())
    }

    /// Does the same as `in_regions`, with other settings. The last `newcomers` nodes wait for an
    /// `Act::Boot`.
    #[must_use]
    pub fn in_regions_with(
        regions: &[(&'static str, usize)],
        adjust: impl FnOnce(&mut Scenario),
    ) -> Self {
        let mut stage = Self(quiet_with(0, 0, |scenario| {
            scenario.regions = regions
                .iter()
                .flat_map(|&(name, count)| std::iter::repeat_n(name, count))
                .collect();
            adjust(scenario);
            scenario.nodes = scenario.regions.len() - scenario.newcomers;
        }));
        stage.rest_of(stage.0.scenario.nodes);
        stage
    }

    /// Creates a keyspace in an area, and waits until all nodes know it.
    pub fn create_in(&mut self, name: &str, spec: KeyspaceSpec, area: Area) -> KeyspaceId {
        let name = KeyspaceName::new(name).expect("a name");
        let response = self.demand(&ClientRequest::Keyspace(KeyspaceRequest::Create {
            name,
            spec,
            area: Some(area),
        }));
        let ClientResponse::Keyspace(info) = response else { panic!("{response:?} to a creation") };
        self.pause(10);
        info.id
    }

    /// Asks a node for a change of the layout, and does not wait for the rebalancing.
    ///
    /// # Errors
    /// The node's response to the last of several attempts.
    pub fn change_layout(&mut self, node: usize, change: LayoutChange) -> Result<(), RequestError> {
        if let LayoutChange::RemoveRegion { region, accept_data_loss: true } = &change {
            for lost in self.nodes_in(region) {
                self.0.world.note_loss(lost);
            }
        }
        self.response_to(node, &ClientRequest::Cluster(ClusterRequest::ChangeLayout(change)))
            .map(drop)
    }

    #[must_use]
    pub fn nodes_in(&self, region: &str) -> Vec<usize> {
        self.0.scenario.nodes_in(region)
    }

    /// Returns the owners of a key in a region, in the newest layout of the first running node.
    #[must_use]
    pub fn owners_in(&self, region: &str, keyspace: KeyspaceId, key: u32) -> Vec<usize> {
        let mut owners = self.0.world.owners(&place(keyspace, key));
        owners.retain(|node| self.0.scenario.region_of(*node) == region);
        owners
    }

    /// Stops all messages between a region and the others.
    pub fn cut_off(&mut self, region: &str) {
        self.act(Act::Stop(self.0.scenario.links(region, None)));
    }

    /// Ends one `cut_off`.
    pub fn reconnect(&mut self, region: &str) {
        self.act(Act::Free(self.0.scenario.links(region, None)));
    }

    /// Returns the links between two regions, for `Act::Stop` and `Act::Free`.
    #[must_use]
    pub fn links(&self, region: &str, other: &str) -> Vec<(usize, usize)> {
        self.0.scenario.links(region, Some(other))
    }

    /// Does the same to every node of a region: `act_in("ap", Act::Wipe)`.
    pub fn act_in(&mut self, region: &str, act: impl Fn(usize) -> Act) {
        for node in self.nodes_in(region) {
            self.act(act(node));
        }
    }

    /// Starts a node with another setting `region`.
    pub fn boot_in(&mut self, node: usize, region: &str) {
        self.0.world.set_region(node, region);
        self.act(Act::Boot(node));
    }

    /// Writes a key through a node.
    ///
    /// # Errors
    /// The node's response to the last of several attempts.
    pub fn write_at(
        &mut self,
        node: usize,
        keyspace: KeyspaceId,
        key: u32,
        level: Level,
    ) -> Result<(), RequestError> {
        let place = place(keyspace, key);
        let operation = Operation::AddSibling { value: Value::json(VALUE) };
        let operate = Operate {
            place,
            operation,
            context: None,
            w: None,
            quorum: None,
            level: Some(level),
            is_lifetime_new: false,
        };
        self.send(node, DataRequest::Operate(operate)).map(drop)
    }

    /// Returns whether a read through a node finds a value.
    ///
    /// # Errors
    /// The node's response to the last of several attempts.
    pub fn finds(
        &mut self,
        node: usize,
        keyspace: KeyspaceId,
        key: u32,
        level: Level,
    ) -> Result<bool, RequestError> {
        let get = Get { place: place(keyspace, key), r: None, min_ctx: None, level: Some(level) };
        let response = self.send(node, DataRequest::Get(get))?;
        let ClientResponse::Got(got) = response else { panic!("{response:?} to a read") };
        let object = Object::decode(&got.object).expect("nodes send canonical objects");
        Ok(object.siblings().next().is_some())
    }

    /// Returns the requests between nodes during `act`.
    pub fn overhear(&mut self, act: impl FnOnce(&mut Self)) -> Vec<OverheardRequest> {
        self.0.world.overheard = Some(Overheard::default());
        act(self);
        self.0.world.overheard.take().unwrap_or_default().requests
    }

    /// Checks from now on that a keyspace stays in an area. The script must write to no other
    /// keyspace.
    pub fn follow_residency(&mut self, keyspace: KeyspaceId, area: Area) {
        self.0.world.follow_residency(keyspace, area, VALUE);
    }

    /// Returns what the checkers have found so far, and forgets it.
    pub fn take_findings(&mut self) -> Vec<String> {
        self.0.world.search_disks();
        std::mem::take(&mut self.0.world.findings)
    }
}
