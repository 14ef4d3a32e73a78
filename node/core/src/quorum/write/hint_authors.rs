//! The actors under which a coordinator binds the sloppy writes that reach no primary.
//!
//! Shape: an *author* writes one key, and keeps the merge of its deltas in place of the row. So its
//! next put replaces its last one, and its next addition continues its total. A write takes an
//! author, and returns it when it is acknowledged.
//! Source: docs/design/requests.md#sloppy-writes.
//! Invariant: the author of a failed write is never used again, so no later total includes a
//! refused addition.

use std::collections::BTreeMap;

use shoal_protocol::address::Place;
use shoal_protocol::causality::{Context, Dot};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::Actor;
use shoal_protocol::object::{Limits, Mint, Object, Operation, bind_seen, validate_concurrent};
use shoal_protocol::time::{Day, Hlc};

use crate::quorum::ClusterView;

#[derive(Debug)]
pub(crate) struct HintAuthors {
    seed: u64,
    limits: Limits,
    created_count: u64,
    hlc: Hlc,
    idle: BTreeMap<Place, Vec<HintAuthor>>,
    idle_bytes: usize,
}

#[derive(Debug)]
pub(super) struct HintAuthor {
    actor: Actor,
    last_day: Day,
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
            // Only a value can be replaced by its context alone.
            Some(seen) => known.minus(&known.minus(seen)),
        };
        if observed.is_some() && author.written.resets_unseen(operation, &seen) {
            return Err(RequestError::CounterChanged);
        }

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
        // The smallest vector has room for four.
        4 * size_of::<Self>() + place.collection.len() + place.key.len() + self.written.weight()
    }
}

/// Beyond this, all authors are forgotten. Guess: it keeps busy keys from getting an actor for each
/// write.
const IDLE_BYTES_MAX: usize = 8 << 20;
