//! Lets a coordinator bind a sloppy write without a session, when it reaches no primary.
//!
//! Binding needs an actor, and all that this actor has written to the key before: a second addition
//! to a counter must state the total of both. A primary finds that in its row. The coordinator has
//! no row, so it makes up an actor for this one key, a *hint author*, and remembers the merge of
//! its deltas. A write takes an idle author of its key or a new one, and gives it back when it has
//! succeeded. Reusing authors keeps the key's context small.
//!
//! Invariant: the author of a failed write is never used again, so no later total includes a
//! refused addition.
//! Source: docs/design/requests.md#sloppy-writes.

use std::collections::BTreeMap;

use shoal_protocol::address::Place;
use shoal_protocol::causality::{Context, Dot};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::Actor;
use shoal_protocol::object::{Limits, Mint, Object, Operation, bind_seen, validate_concurrent};
use shoal_protocol::time::{Day, Hlc};

use crate::quorum::ClusterView;

/// The hint authors of one coordinator.
#[derive(Debug)]
pub(crate) struct HintAuthors {
    seed: u64,
    limits: Limits,
    created_count: u64,
    hlc: Hlc,
    /// The authors that no write uses now, by their key.
    idle: BTreeMap<Place, Vec<HintAuthor>>,
    idle_bytes: usize,
}

#[derive(Debug)]
pub(super) struct HintAuthor {
    actor: Actor,
    /// The day on which the actor ends. Tombstone GC can forget it some time after that.
    last_day: Day,
    /// The merge of all deltas of this author.
    written: Object,
}

impl HintAuthors {
    /// `seed` must differ from that of the node's other coordinators, also in earlier processes.
    pub(crate) fn new(seed: u64, limits: Limits) -> Self {
        Self {
            seed,
            limits,
            created_count: 0,
            hlc: Hlc::default(),
            idle: BTreeMap::new(),
            idle_bytes: 0,
        }
    }

    /// Returns the delta of an operation whose client has `observed` these events, and its author.
    pub(super) fn bind(
        &mut self,
        cluster: ClusterView<'_>,
        place: &Place,
        operation: &Operation,
        observed: Option<&Context>,
    ) -> Result<(Object, HintAuthor), RequestError> {
        // Decide what the operation replaces. Without a context, that is all that this author has
        // written.
        let mut author = self.take(cluster, place);
        let wall = cluster.now.wall;
        let known = author.written.context();
        let seen = match observed {
            None => known.clone(),
            Some(seen)
                if matches!(operation, Operation::Put { .. } | Operation::Replace { .. }) =>
            {
                seen.clone()
            }
            // Other operations must find what they remove, so they get the part of the context that
            // this author knows.
            Some(seen) => known.minus(&known.minus(seen)),
        };
        if observed.is_some() && author.written.resets_unseen(operation, &seen) {
            return Err(RequestError::CounterChanged);
        }

        // Make the delta, and check it as a replica would if it held only this author's writes.
        self.hlc = self.hlc.next_write(wall);
        let prev = known.max(author.actor);
        let dot = Dot { actor: author.actor, n: prev + operation.dots_count() };
        let hlc = self.hlc.max(author.written.hlc_before(operation).next_write(wall));
        let delta =
            bind_seen(operation, &Mint { dot, prev, hlc, total: None }, &author.written, &seen)?;
        validate_concurrent(
            &author.written,
            &delta,
            &self.limits,
            wall,
            matches!(operation, Operation::Patch(_)),
        )?;
        // A copy, because the values of a request share the buffer of its frame.
        let copy = Object::decode(&delta.encode())
            .map_err(|error| RequestError::BadRequest { reason: error.to_string() })?;
        author.written.merge_into(&copy);
        Ok((delta, author))
    }

    /// Keeps the author of an acknowledged write for the next write to its key.
    pub(super) fn give_back(&mut self, place: &Place, author: HintAuthor) {
        if self.idle_bytes > IDLE_BYTES_MAX {
            self.idle = BTreeMap::new();
            self.idle_bytes = 0;
        }
        self.idle_bytes += author.weight(place);
        // The names of a request share the buffer of its frame.
        let place = Place {
            collection: place.collection.to_vec().into(),
            key: place.key.to_vec().into(),
            ..*place
        };
        self.idle.entry(place).or_default().push(author);
    }

    /// Returns an idle author of the key, or a new one. An author from an earlier day is dropped.
    fn take(&mut self, cluster: ClusterView<'_>, place: &Place) -> HintAuthor {
        let last_day = cluster.calendar.day_at(cluster.now.wall).plus(1);
        if let Some(authors) = self.idle.get_mut(place)
            && let Some(author) = authors.pop()
        {
            if authors.is_empty() {
                self.idle.remove(place);
            }
            self.idle_bytes -= author.weight(place);
            if author.last_day == last_day {
                return author;
            }
        }
        self.created_count += 1;
        let hash = blake3::hash(
            &[cluster.me.0, self.seed, self.created_count].map(u64::to_be_bytes).concat(),
        );
        let random =
            u64::from_be_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"));
        HintAuthor {
            actor: Actor::incarnation(random).until(last_day),
            last_day,
            written: Object::default(),
        }
    }
}

impl HintAuthor {
    fn weight(&self, place: &Place) -> usize {
        // The first allocation of a `Vec` has room for four authors.
        4 * size_of::<Self>() + place.collection.len() + place.key.len() + self.written.weight()
    }
}

/// Memory of idle authors beyond which all are forgotten. Guess. With less, a long outage would
/// leave more actors in the contexts of busy keys. More is memory that no client's share counts.
const IDLE_BYTES_MAX: usize = 8 << 20;
