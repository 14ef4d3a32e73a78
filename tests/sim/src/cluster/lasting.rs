//! Lasting faults: one node of three stays unreachable for good, and the two others must continue
//! to serve.
//!
//! Rules: every request that needs two replicas succeeds at both remaining nodes, within
//! `TOGETHER_MAX` and `TRIES_MAX` attempts. A request that needs the third node never reports
//! success. Why: if all faults end, a history cannot show that a system waits for ever.
//! Units: virtual time. Source: the liveness mode of VOPR, TigerBeetle's simulator.

use std::time::Duration;

use shoal_protocol::address::{KeyspaceName, Place};
use shoal_protocol::client::{
    ClientRequest, ClientResponse, DataRequest, Get, KeyspaceInfo, KeyspaceRequest, KeyspaceSpec,
    Operate,
};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::ReplicationClass;
use shoal_protocol::object::Operation;

use super::Sim;
use super::faults::{Act, DiskAct};
use super::history::BegunRead;
use super::scenario::COLLECTION;

impl Sim {
    /// Ends all faults, except that one node stays unreachable. Between the random faults and this
    /// one there is little or no time without faults.
    pub(super) fn demand_progress_of_two(&mut self) {
        let third = self.world.dice.index(3);
        self.calm();
        // A store that a second process of its node has replaced needs both other nodes to catch
        // up.
        if self.world.has_early_duplicate() && !self.wait_until_serving() {
            return;
        }
        if self.world.dice.percent(50) {
            self.run_for(Duration::from_millis(500));
        }

        let is_gone = self.disable_node(third);
        self.run_for(TOGETHER_MAX);

        let well = [(third + 1) % 3, (third + 2) % 3];
        for node in well {
            self.admin.forget_session();
            self.demand_reads(node);
            let Some(info) = self.demand_keyspace(node) else { return };
            let place =
                Place { keyspace: info.id, collection: COLLECTION.into(), key: "key".into() };
            let operation = Operation::CounterAdd { by: 1 };
            let operate = Operate {
                place: place.clone(),
                operation,
                context: None,
                w: None,
                quorum: None,
                level: None,
                is_lifetime_new: false,
            };
            self.demand(node, &ClientRequest::Data(DataRequest::Operate(operate.clone())));
            self.demand(
                node,
                &ClientRequest::Data(DataRequest::Get(Get {
                    place: place.clone(),
                    r: None,
                    min_ctx: None,
                    level: None,
                })),
            );

            if is_gone {
                self.demand_honesty(
                    node,
                    &ClientRequest::Data(DataRequest::Operate(Operate { w: Some(3), ..operate })),
                );
                self.demand_honesty(
                    node,
                    &ClientRequest::Data(DataRequest::Get(Get {
                        place,
                        r: Some(3),
                        min_ctx: None,
                        level: None,
                    })),
                );
            }
        }
    }

    /// Begins the fault. Returns whether the third node can no longer take part in any response.
    fn disable_node(&mut self, third: usize) -> bool {
        let nodes = [0, 1, 2];
        let to = nodes.map(|node| (node, third));
        let from = nodes.map(|node| (third, node));
        let (what, act) = match self.world.dice.index(6) {
            0 => ("third dead", Act::Lose(third)),
            1 => ("third apart", Act::Stop([to, from].concat())),
            2 => ("third deaf", Act::Stop(to.to_vec())),
            3 => ("third mute", Act::Stop(from.to_vec())),
            4 => ("third's disk hangs", Act::Disk(third, DiskAct::Slow(u32::MAX))),
            _ => ("third's disk is full", Act::Disk(third, DiskAct::Full)),
        };
        self.world.count(what);
        let is_gone = matches!(act, Act::Lose(_) | Act::Stop(_));
        self.world.act(act);
        is_gone
    }

    /// Checks that every key can be read for which two replicas suffice.
    fn demand_reads(&mut self, node: usize) {
        for key in 0..self.history.keys.len() {
            let space = self.history.space_of(key);
            if space.n < 3 || space.r > 2 {
                continue;
            }
            let get = Get {
                place: self.history.keys[key].place.clone(),
                r: None,
                min_ctx: None,
                level: None,
            };
            let floor = self.history.floor(key, None);
            if let Some(ClientResponse::Got(got)) =
                self.demand(node, &ClientRequest::Data(DataRequest::Get(get.clone())))
            {
                self.history.got(&mut self.world, BegunRead { key, floor: &floor }, &get, &got);
            }
        }
    }

    /// Creates a keyspace, once for both nodes.
    pub(super) fn demand_keyspace(&mut self, node: usize) -> Option<KeyspaceInfo> {
        self.demand_keyspace_of(node, ReplicationClass::new(3, 0, 0))
    }

    pub(super) fn demand_keyspace_of(
        &mut self,
        node: usize,
        class: ReplicationClass,
    ) -> Option<KeyspaceInfo> {
        let name = KeyspaceName::new("lasting").expect("a name");
        let spec = KeyspaceSpec { class, ..self.scenario.keyspaces[0].1 };
        let create = ClientRequest::Keyspace(KeyspaceRequest::Create {
            name: name.clone(),
            spec,
            area: None,
        });
        let made = match self.insist(node, &create) {
            Some(Err(RequestError::KeyspaceExists { .. })) => {
                // An open request to a peer can delay the first creation by two seconds. That is
                // longer than `insist` keeps trying.
                let show = ClientRequest::Keyspace(KeyspaceRequest::Show { name: name.clone() });
                self.insist(node, &show).and_then(Result::ok).or_else(|| self.demand(node, &show))
            }
            response => self.judge_demand(node, &create, response),
        };
        match made {
            Some(ClientResponse::Keyspace(info)) => Some(info),
            Some(_) | None => None,
        }
    }

    /// Repeats a request until it succeeds. Reports a finding if it does not.
    fn demand(&mut self, node: usize, request: &ClientRequest) -> Option<ClientResponse> {
        let response = self.insist(node, request);
        self.judge_demand(node, request, response)
    }

    fn judge_demand(
        &mut self,
        node: usize,
        request: &ClientRequest,
        response: Response,
    ) -> Option<ClientResponse> {
        match response {
            Some(Ok(response)) => Some(response),
            Some(Err(_)) | None => {
                let text = format!(
                    "two nodes of three do not suffice for {request:?} at node {node}: {response:?}"
                );
                self.world.find("progress", text);
                None
            }
        }
    }

    /// Repeats a request until another attempt would not change the response. Returns the last
    /// response.
    pub(super) fn insist(&mut self, node: usize, request: &ClientRequest) -> Response {
        let mut last = None;
        for _ in 0..TRIES_MAX {
            last = self.request(node, request.clone(), Duration::from_secs(2));
            match &last {
                Some(Err(error)) if error.is_retryable() => self.run_for(RETRY_PAUSE),
                None => {}
                Some(_) => return last,
            }
        }
        last
    }

    /// Checks that a request that needs the third node does not succeed.
    fn demand_honesty(&mut self, node: usize, request: &ClientRequest) {
        if let Some(Ok(response)) = self.request(node, request.clone(), Duration::from_secs(1)) {
            let text =
                format!("node {node} responds with {response:?} to {request:?} without the third");
            self.world.find("honest responses", text);
        }
    }
}

/// The response of a node; `None` if there was none.
type Response = Option<Result<ClientResponse, RequestError>>;

/// Time after which two nodes must serve. Messages, disks and repeated openings from earlier faults
/// may take three seconds each. Then each node waits two seconds for the third one, which might
/// know more of its data.
const TOGETHER_MAX: Duration = Duration::from_secs(12);
/// Attempts for one request, each with its own deadline.
const TRIES_MAX: usize = 4;
/// Pause after a refusal that a client would retry.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
