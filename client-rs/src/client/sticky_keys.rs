//! The nodes at which keys stay after a weak or sloppy write.
//!
//! A *weak* write waits for fewer replicas than the keyspace's `w`, and a *sloppy* one lets
//! fallback nodes count. So few replicas have such a write at first. A read at the node that took
//! it is the most likely to show it, and in a split network the only one that can.
//! Shape: two generations of `KEYS_MAX` keys; the older one is dropped when the newer one is full.
//! Source: docs/design/requests.md#nearest-replicas.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use shoal_protocol::address::Place;
use shoal_protocol::client::{ClientRequest, ClientResponse, DataRequest};
use shoal_protocol::time::Instant;

use crate::transport::{Target, locked};

#[derive(Debug, Default)]
pub(super) struct StickyKeys {
    /// The newer generation first.
    generations: Mutex<[BTreeMap<Place, StickyKey>; 2]>,
}

#[derive(Debug)]
struct StickyKey {
    node: Arc<Target>,
    until: Instant,
}

impl StickyKeys {
    /// Notes the response of `node`. Only that of a weak or sloppy write matters.
    pub(super) fn note(
        &self,
        request: &ClientRequest,
        response: &ClientResponse,
        node: &Arc<Target>,
        now: Instant,
    ) {
        if let (ClientRequest::Batch(items), ClientResponse::Batch(results)) = (request, response) {
            for (item, result) in items.iter().zip(results) {
                if result.as_ref().is_ok_and(is_relaxed) {
                    self.insert(item.place(), node, now);
                }
            }
        } else if is_relaxed(response)
            && let Some(place) = place_of(request)
        {
            self.insert(place, node, now);
        }
    }

    /// Returns the node at which the key of a request stays, if any.
    pub(super) fn node_of(&self, request: &ClientRequest, now: Instant) -> Option<Arc<Target>> {
        let generations = locked(&self.generations);
        let find = |place: &Place| {
            let key = generations.iter().find_map(|keys| keys.get(place))?;
            (now < key.until).then(|| Arc::clone(&key.node))
        };
        if let ClientRequest::Batch(items) = request {
            items.iter().find_map(|item| find(item.place()))
        } else {
            find(place_of(request)?)
        }
    }

    fn insert(&self, place: &Place, node: &Arc<Target>, now: Instant) {
        let [newer, older] = &mut *locked(&self.generations);
        if newer.len() >= KEYS_MAX {
            *older = std::mem::take(newer);
        }
        newer.insert(place.clone(), StickyKey { node: Arc::clone(node), until: now + STAYS_FOR });
    }
}

const fn is_relaxed(response: &ClientResponse) -> bool {
    matches!(response, ClientResponse::Written(written) if written.weak || written.fallbacks > 0)
}

/// Returns the key of a get or a write.
const fn place_of(request: &ClientRequest) -> Option<&Place> {
    if let ClientRequest::Data(DataRequest::Get(get)) = request {
        Some(&get.place)
    } else if let ClientRequest::Data(DataRequest::Write(write)) = request {
        Some(&write.place)
    } else if let ClientRequest::Data(DataRequest::Operate(operate)) = request {
        Some(&operate.place)
    } else {
        None
    }
}

/// The keys of one generation.
const KEYS_MAX: usize = 4_096;
/// How long a key stays at its node. Guess: replicas that are up have the write much sooner. With
/// less, a read can miss a write whose hint is not handed off yet. With more, the key goes longer
/// without balancing and early hedges.
const STAYS_FOR: Duration = Duration::from_secs(60);
