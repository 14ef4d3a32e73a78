//! Three replicas of one key, and the results of reads.

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::causality::{ContextKey, ContextKeys, Dot, EncodedContext};
use shoal_protocol::id::{Actor, KeyspaceId};
use shoal_protocol::object::{Mint, Object, Operation, bind, own_total};
use shoal_protocol::time::WallTime;

/// A replica: its object, and the actor under which it mints.
pub(super) struct Replica {
    pub(super) name: &'static str,
    pub(super) object: Object,
    actor: Actor,
    minted: u64,
}

impl Replica {
    pub(super) fn three() -> [Self; 3] {
        let mut number = 0;
        ["A", "B", "C"].map(|name| {
            number += 1;
            Self { name, object: Object::default(), actor: Actor::incarnation(number), minted: 0 }
        })
    }

    /// Binds and applies `operation`. Its client has seen `observed`; `None` stands for the
    /// replica's own object.
    pub(super) fn apply(
        &mut self,
        operation: &Operation,
        observed: Option<&Object>,
    ) -> Result<(), String> {
        let dot = Dot { actor: self.actor, n: self.minted + 1 };
        let total = match (operation.counter_path(), operation.counter_by()) {
            (Some(path), Some(by)) => {
                let total = own_total(&self.object, self.actor, &path).plus(by);
                Some(total.ok_or("the counter's total would pass 2^64")?)
            }
            _ => None,
        };
        let hlc = self.object.hlc_max().next(WallTime(0));
        let mint = Mint { dot, prev: self.minted, hlc, total };
        let delta = bind(operation, &mint, observed.unwrap_or(&self.object))
            .map_err(|error| error.to_string())?;
        self.minted = dot.n;
        self.object.merge_into(&delta);
        Ok(())
    }

    /// Merges the encoded object of another replica.
    pub(super) fn receive(&mut self, bytes: &Bytes) {
        let state = Object::decode_shared(bytes).expect("a replica sends canonical bytes");
        self.object.merge_into(&state);
    }

    pub(super) fn exchange_all(replicas: &mut [Self; 3]) {
        let states: Vec<Bytes> = replicas.iter().map(|replica| replica.object.encode()).collect();
        for replica in replicas {
            for state in states.iter() {
                replica.receive(state);
            }
        }
    }

    pub(super) fn read(&self) -> Reading {
        Reading {
            object: self.object.clone(),
            context: EncodedContext::seal(&keys(), &place(), self.object.context()),
        }
    }
}

/// The result of a read, which a client can use in a later write.
pub(super) struct Reading {
    object: Object,
    context: EncodedContext,
}

impl Reading {
    /// Returns what the client of `operation` has seen. A register write sends only the context to
    /// the replica. Other operations need the client's copy of the object as well.
    pub(super) fn observed(&self, operation: &Operation) -> Result<Object, String> {
        if matches!(operation, Operation::Replace { .. }) {
            let context =
                self.context.open(&keys(), &place()).map_err(|error| error.to_string())?;
            return Ok(Object::of_context(context));
        }
        Ok(self.object.clone())
    }
}

fn keys() -> ContextKeys {
    ContextKeys(vec![ContextKey { id: 1, key: [1; 32] }])
}

fn place() -> Place {
    Place {
        keyspace: KeyspaceId(1),
        collection: Bytes::from_static(b"replay"),
        key: Bytes::from_static(b"key"),
    }
}
