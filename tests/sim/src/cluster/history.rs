//! The requests of all clients and the responses that they got. The checkers know nothing else.
//!
//! Shape: for each key its writes with their outcomes, the contexts of acknowledged writes (by
//! number of acks), and every context that a read showed. Invariant: only clients add to it, from
//! the messages that they sent and received.

use std::collections::BTreeMap;

use shoal_protocol::address::{KeyspaceName, Place};
use shoal_protocol::causality::{Context, Dot, EncodedContext};
use shoal_protocol::client::{Get, Got, KeyspaceLayout, KeyspaceSpec, QuorumMode, Written};
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::object::{Live, Object, Operation, Writer};

use super::scenario::{COLLECTION, KeyKind, Scenario};
use super::world::World;

#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) spaces: Vec<Space>,
    pub(super) keys: Vec<Key>,
    values: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Space {
    pub(super) name: KeyspaceName,
    pub(super) id: KeyspaceId,
    pub(super) spec: KeyspaceSpec,
    /// Number of replicas of each key in this cluster.
    pub(super) n: u8,
    /// Number of replies that a read waits for.
    pub(super) r: u8,
    /// Number of acks that a write waits for.
    pub(super) w: u8,
}

#[derive(Debug)]
pub(super) struct Key {
    pub(super) place: Place,
    /// Index of its keyspace in `History::spaces`.
    pub(super) space: usize,
    pub(super) kind: KeyKind,
    /// All writes that clients began, with any outcome.
    pub(super) writes: Vec<Write>,
    /// Contexts of acknowledged writes, merged, by the number of acks.
    pub(super) acked: BTreeMap<u8, Context>,
    /// All events that any read has shown.
    pub(super) shown: Context,
}

#[derive(Debug)]
pub(super) struct Write {
    pub(super) operation: Operation,
    /// The object that the client had read. If the client kept only its context, the object has no
    /// content.
    pub(super) observed: Object,
    /// The dot and the delta, if a session bound the write.
    pub(super) bound: Option<(Dot, Object)>,
    pub(super) fate: Fate,
}

impl Write {
    /// Returns whether the write acts on content with this dot. An operation that removes acts on
    /// everything that its client's context covers. An operation that adds replaces only content
    /// that the client was shown.
    pub(super) fn has_seen(&self, dot: Dot) -> bool {
        let is_shown = |live: Live<'_>| matches!(live.by, Writer::Write(by) if by == dot);
        if removes(&self.operation) {
            self.observed.context().covers(dot)
        } else {
            self.observed.live().into_iter().any(is_shown)
        }
    }
}

fn removes(operation: &Operation) -> bool {
    match operation {
        Operation::MapUpdate { operation, .. } => removes(operation),
        Operation::Delete
        | Operation::Replace { .. }
        | Operation::Disable
        | Operation::SetRemove { .. }
        | Operation::SetClear
        | Operation::MapRemove { .. }
        | Operation::Patch(_) => true,
        Operation::Put { .. }
        | Operation::AddSibling { .. }
        | Operation::Enable
        | Operation::SetAdd { .. }
        | Operation::CounterAdd { .. }
        | Operation::CounterReset => false,
    }
}

/// The outcome of a write, as far as its client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// The client still waits for a response.
    Open,
    /// A node acknowledged the write.
    Applied,
    /// The write was refused and had no effect.
    Refused,
    /// The write may have taken effect.
    Unknown,
}

/// A write that a client has sent: the index of its key, its index among the key's writes, and the
/// acks it asked for.
#[derive(Clone, Copy, Debug)]
pub(super) struct SentWrite {
    pub(super) key: usize,
    pub(super) write: usize,
    pub(super) w: Option<u8>,
}

/// A read of the key with this index.
#[derive(Clone, Copy, Debug)]
pub(super) struct BegunRead<'a> {
    pub(super) key: usize,
    /// The result of `History::floor` when the read began.
    pub(super) floor: &'a Context,
}

impl History {
    /// Adds a keyspace that was created, with its keys.
    pub(super) fn add_space(
        &mut self,
        scenario: &Scenario,
        name: KeyspaceName,
        id: KeyspaceId,
        spec: KeyspaceSpec,
    ) {
        let n = spec.class.n.min(
            u8::try_from(scenario.machines() - scenario.leavers.len()).expect("clusters are small"),
        );
        let quorum = |requested: u8| if requested == 0 { n / 2 + 1 } else { requested.min(n) };
        let space = self.spaces.len();
        self.spaces.push(Space {
            name,
            id,
            spec,
            n,
            r: quorum(spec.class.r),
            w: quorum(spec.class.w),
        });
        for &kind in &scenario.kinds {
            let collection = match spec.layout {
                KeyspaceLayout::Collection => COLLECTION.into(),
                KeyspaceLayout::Key => bytes::Bytes::new(),
            };
            let place = Place { keyspace: id, collection, key: kind.key() };
            let acked = BTreeMap::new();
            let shown = Context::default();
            self.keys.push(Key { place, space, kind, writes: Vec::new(), acked, shown });
        }
    }

    /// Returns a value that no other write has.
    pub(super) fn fresh_value(&mut self) -> u64 {
        self.values += 1;
        self.values
    }

    /// Returns the keyspace of a key.
    #[must_use]
    pub(super) fn space_of(&self, key: usize) -> &Space {
        &self.spaces[self.keys[key].space]
    }

    /// Adds a write that is about to be sent. Returns its index.
    pub(super) fn begin_write(&mut self, key: usize, write: Write) -> usize {
        self.keys[key].writes.push(write);
        self.keys[key].writes.len() - 1
    }

    /// Returns the events that a read must show if it begins now and waits for `r` replies: the
    /// acknowledged writes that at least one of any `r` replicas has.
    #[must_use]
    pub(super) fn floor(&self, key: usize, r: Option<u8>) -> Context {
        let space = self.space_of(key);
        let r = r.unwrap_or(space.r);
        let mut floor = Context::default();
        for (acks, context) in &self.keys[key].acked {
            if acks + r > space.n {
                floor.join(context);
            }
        }
        floor
    }

    /// Checks the acknowledgement of a write, and records it.
    pub(super) fn written(&mut self, world: &mut World, sent: SentWrite, written: &Written) {
        let SentWrite { key, write, w } = sent;
        world.count("acks");
        let space = self.space_of(key);
        let needed = w.unwrap_or(space.w);
        let weak = w.is_some_and(|w| w < space.w);
        if written.acks < needed || written.weak != weak {
            world.find(
                "honest acks",
                format!("{} acks of {needed}, weak {}", written.acks, written.weak),
            );
        }
        if written.fallbacks > 0 {
            world.count("acks of fallbacks");
            if space.spec.quorum() == QuorumMode::Strict {
                world.find(
                    "honest acks",
                    format!("{} fallbacks count in a strict keyspace", written.fallbacks),
                );
            }
        }

        let context = opened(&written.context);
        let key = &mut self.keys[key];
        let record = &mut key.writes[write];
        record.fate = Fate::Applied;
        if let Some((_, delta)) = &record.bound
            && world.mutant.is_none()
            && *delta.context() != context
        {
            world.find("honest acks", "the context of an ack is not its delta's");
        }

        // An ack of a fallback does not ensure that reads show the write, only that the write is
        // not lost.
        key.acked.entry(written.acks.saturating_sub(written.fallbacks)).or_default().join(&context);
    }

    /// Checks the response to a read, and records it. Returns the object.
    pub(super) fn got(
        &mut self,
        world: &mut World,
        read: BegunRead<'_>,
        get: &Get,
        got: &Got,
    ) -> Object {
        let key = read.key;
        world.count("reads");
        let space = self.space_of(key);
        let needed = get.r.unwrap_or(space.r);
        let weak = get.r.is_some_and(|r| r < space.r);
        if got.replies < needed || got.weak != weak {
            world.find(
                "honest reads",
                format!("{} replies of {needed}, weak {}", got.replies, got.weak),
            );
        }
        let object = Object::decode(&got.object).expect("nodes send canonical objects");
        if *object.context() != opened(&got.context) {
            world.find("honest reads", "the sealed context is not the object's");
        }
        // Even a write with all acks can be missing on an older disk
        // (docs/runbooks/split-network.md#writing-without-a-majority).
        let is_relaxed = weak || get.r == Some(1) || (space.w == 1 && needed == 1);
        let nothing = Context::default();
        let floor = if is_relaxed && world.has_unchecked_disk() { &nothing } else { read.floor };
        self.shown(world, BegunRead { key, floor }, "read", &object);
        if let Some(min) = &get.min_ctx
            && !object.context().covers_all(&opened(min))
        {
            world.find(
                "read your writes",
                format!("{:?}: the response does not cover min_ctx", self.keys[key].place),
            );
        }
        object
    }

    /// Records an object that a client was shown, and checks that it covers the read's floor. `how`
    /// says how the client read it.
    pub(super) fn shown(
        &mut self,
        world: &mut World,
        read: BegunRead<'_>,
        how: &str,
        object: &Object,
    ) {
        let BegunRead { key, floor } = read;
        let key = &mut self.keys[key];
        if !object.context().covers_all(floor) {
            let seen = object.context();
            world.find(
                "R + W > N",
                format!("{how} of {:?} shows {seen:?}, acknowledged {floor:?}", key.place),
            );
        }
        key.shown.join(object.context());
    }
}

/// Returns the context in a sealed context, without checking the seal: the checkers have no keys.
#[must_use]
pub(super) fn opened(sealed: &EncodedContext) -> Context {
    sealed.claim().expect("nodes seal canonical contexts")
}
