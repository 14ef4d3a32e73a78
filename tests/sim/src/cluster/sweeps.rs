//! Checks in random histories that the space of expired values and dropped keyspaces is freed.
//!
//! Rules: once the faults have ended, no replica has the bytes of an expired value, and no node has
//! a row or a hint of a dropped keyspace. A value that has not expired keeps its bytes, even if one
//! clock is far ahead.
//! Source: docs/design/storage.md#sweeps. Units: virtual time.

use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::address::{KeyspaceName, Place};
use shoal_protocol::client::{
    ClientRequest, DataRequest, KeyspaceKind, KeyspaceLayout, KeyspaceSpec, Operate,
};
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::object::{Conflict, Object, Operation, Value};
use shoal_protocol::peer::PeerResponse;

use super::Sim;
use super::ending::metric;
use super::world::client_clock;

impl Sim {
    /// Creates a keyspace, and writes a value to it that expires soon.
    pub(super) fn write_expiring(&mut self) {
        self.world.count("expiring writes");
        let name =
            KeyspaceName::new(format!("expiring-{}", self.history.fresh_value())).expect("a name");
        let conflict = self.world.dice.pick(&[Conflict::Siblings, Conflict::Lww]);
        let first = self.scenario.keyspaces[0].1;
        let kind = KeyspaceKind::merging(conflict);
        let spec =
            KeyspaceSpec { kind, layout: KeyspaceLayout::Key, ..first }.with_quorum(first.quorum());
        let Some(info) = self.make(&name, spec) else { return };

        let place = place(info.id, 0);
        let node = self.world.dice.index(self.world.nodes());
        self.request(
            node,
            self.write(&place, Some(Duration::from_secs(2))),
            Duration::from_secs(1),
        );
        self.admin.expiring.push(place);
    }

    /// Checks that the nodes have freed what has expired or was dropped.
    pub(super) fn check_swept(&mut self) {
        // A clock that has jumped keeps its node from deleting expired values for longer than a
        // history lasts.
        let expiring =
            if self.scenario.skew_ms < 1_000 { self.admin.expiring.clone() } else { Vec::new() };
        let until = self.world.now + SWEPT_WITHIN;
        while self.sum("dropped_rows") > 0
            || expiring.iter().any(|place| self.copies_count(place) > 0)
        {
            if self.world.now > until {
                let dropped = self.sum("dropped_rows");
                return self.world.find(
                    "space",
                    format!("{dropped} dropped rows, or bytes of {expiring:?}, are left"),
                );
            }
            self.run_for(Duration::from_secs(1));
        }
    }

    pub(super) fn write(&self, place: &Place, lives: Option<Duration>) -> ClientRequest {
        let expires_at = lives.map(|time| client_clock(self.world.now + time, 0).wall);
        let operation = Operation::AddSibling { value: Value { expires_at, ..Value::json(VALUE) } };
        let operate = Operate {
            place: place.clone(),
            operation,
            context: None,
            w: None,
            quorum: None,
            level: None,
            is_lifetime_new: false,
        };
        ClientRequest::Data(DataRequest::Operate(operate))
    }

    /// Returns the number of replicas that have the bytes of `VALUE` at a key.
    pub(super) fn copies_count(&mut self, place: &Place) -> usize {
        let requests: Vec<_> =
            (0..self.world.nodes()).map(|node| self.world.probe(node, place)).collect();
        self.run_for(Duration::from_secs(1));
        let has_value = |response: &PeerResponse| {
            let PeerResponse::State { object, .. } = response else { return false };
            Object::decode(object)
                .is_ok_and(|object| object.siblings().any(|(_, value)| value.bytes == VALUE))
        };
        requests
            .into_iter()
            .filter_map(|request| self.world.probed(request))
            .filter(has_value)
            .count()
    }

    /// Returns the sum of a metric over all running nodes.
    pub(super) fn sum(&self, name: &str) -> u64 {
        (0..self.world.nodes())
            .filter_map(|node| self.world.status(node))
            .map(|status| metric(&status, name))
            .sum()
    }
}

pub(super) fn place(keyspace: KeyspaceId, key: u32) -> Place {
    Place { keyspace, collection: Bytes::new(), key: format!("key-{key}").into() }
}

pub(super) const VALUE: &str = "\"a value that takes space\"";
/// Time in which a node flushes, sweeps, and sweeps again, also on a slow disk. After a start of
/// all nodes it first waits until it trusts the clocks.
const SWEPT_WITHIN: Duration = Duration::from_secs(700);
