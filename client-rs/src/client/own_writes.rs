//! The contexts of a client's recent writes. Reads name them, so that they show these writes in another region, too.
//! A scan cannot name them, so the client first *carries* them to its region: it reads their keys there, which repairs them.
//!
//! Shape: two generations of `KEYS_MAX` keys; the older one is dropped when the newer one is full. A cluster without regions
//! leaves both empty.
//! Source: docs/design/regions.md#clients.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::causality::EncodedContext;
use shoal_protocol::client::{
    BatchItem, ClientCall, ClientRequest, ClientResponse, Get, Scan, ScanScope, SessionGrant,
};
use shoal_protocol::error::RequestError;
use shoal_protocol::object::Object;
use shoal_protocol::region::Level;
use shoal_protocol::time::Instant;

use super::Key;
use super::engine::{Call, Engine};
use crate::error::Error;
use crate::retry::End;
use crate::transport::{Target, locked};

#[derive(Debug, Default)]
pub(super) struct OwnWrites {
    is_enabled: AtomicBool,
    /// The latest write to each key; the newer generation first. No key is in both.
    generations: Mutex<[BTreeMap<Place, OwnWrite>; 2]>,
}

#[derive(Debug)]
struct OwnWrite {
    context: EncodedContext,
    at: Instant,
    /// The regions that have the write, or in which a scan has reported that it is missing.
    regions: Vec<String>,
}

impl OwnWrites {
    /// Notes that the cluster has regions.
    pub(super) fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    /// Remembers the writes that `target` has acknowledged.
    pub(super) fn note(&self, request: &ClientRequest, response: &ClientResponse, target: &Target, now: Instant) {
        if let (ClientRequest::Batch(items), ClientResponse::Batch(results)) = (request, response) {
            for (item, result) in items.iter().zip(results) {
                if let Ok(response) = result {
                    self.note_one(item.place().clone(), response, target, now);
                }
            }
        } else if let (ClientRequest::Data(data), ClientResponse::Written(_)) = (request, response) {
            let subject = data.subject();
            let [collection, key] =
                [subject.collection, subject.key].map(|part| Bytes::copy_from_slice(part.unwrap_or_default()));
            self.note_one(Place { keyspace: subject.keyspace, collection, key }, response, target, now);
        }
    }

    /// Remembers a write, unless fallbacks have it: no read asks those.
    fn note_one(&self, place: Place, response: &ClientResponse, target: &Target, at: Instant) {
        let ClientResponse::Written(written) = response else { return };
        if written.fallbacks > 0 {
            return;
        }
        // A copy, because the context shares the buffer of its response.
        let context = EncodedContext(written.context.0.to_vec().into());
        let mut own = locked(&self.generations);
        if own[0].len() >= KEYS_MAX {
            own[1] = std::mem::take(&mut own[0]);
        }
        own[1].remove(&place);
        own[0].insert(place, OwnWrite { context, at, regions: vec![region_of(target).to_owned()] });
    }

    /// Returns a read for each write in the range of a scan that `region` may lack.
    fn missing_in(&self, region: &str, scan: &Scan, now: Instant) -> Vec<Get> {
        let only = if let ScanScope::Collection(name) = &scan.scope { Some(name) } else { None };
        let first = Place { keyspace: scan.keyspace, collection: only.cloned().unwrap_or_default(), key: Bytes::new() };
        let is_in_scope =
            |place: &Place| place.keyspace == scan.keyspace && only.is_none_or(|name| *name == place.collection);

        let mut gets = Vec::new();
        for generation in &*locked(&self.generations) {
            for (place, own) in generation.range(first.clone()..).take_while(|(place, _)| is_in_scope(place)) {
                if !own.is_in(region) && now.since(own.at) < KEPT_FOR && scan.selects(&place.key) {
                    let min_ctx = Some(own.context.clone());
                    gets.push(Get { place: place.clone(), r: scan.r, min_ctx, level: Some(Level::Local) });
                }
            }
        }
        gets
    }

    /// Lets scans in `region` go on without this read, unless its key was written again.
    fn settle(&self, region: &str, get: &Get) {
        let mut generations = locked(&self.generations);
        let own = generations.iter_mut().find_map(|generation| generation.get_mut(&get.place));
        if let Some(own) = own.filter(|own| get.min_ctx.as_ref() == Some(&own.context) && !own.is_in(region)) {
            own.regions.push(region.to_owned());
        }
    }
}

impl OwnWrite {
    fn is_in(&self, region: &str) -> bool {
        self.regions.iter().any(|known| known == region)
    }
}

/// A node whose region is unknown counts as a region of its own.
fn region_of(target: &Target) -> &str {
    if target.region.is_empty() { target.name() } else { &target.region }
}

impl Engine {
    /// Carries the writes that a scan must show to the region of `target`. Those that cannot be fetched fail it once, or
    /// the last writes to a lost region would stop all queries.
    pub(super) async fn carry_own_writes(
        &self,
        target: &Target,
        grant: SessionGrant,
        call: &Call,
        left: &AtomicBool,
    ) -> Result<(), End> {
        let ClientRequest::Data(data) = &call.request else { return Ok(()) };
        let Some(scan) = data.scan() else { return Ok(()) };
        let region = region_of(target);
        let mut missing = self.own_writes.missing_in(region, scan, self.clock.instant());
        let mut stale = Vec::new();

        while !missing.is_empty() {
            let count_before = missing.len();
            let gets = missing.split_off(count_before.saturating_sub(CARRIED_KEYS_MAX));
            let request = ClientRequest::Batch(gets.iter().cloned().map(BatchItem::Get).collect());
            let batch = || ClientCall { deadline_ms: self.deadline_ms(call.deadline), request: request.clone() };
            let response = self.pool.call(target, grant, batch, left).await?;
            let ClientResponse::Batch(results) = response else { return Err(End::Lost) };

            for (get, result) in gets.into_iter().zip(results) {
                match result {
                    Err(RequestError::Stale { .. } | RequestError::ContextLost { .. }) => stale.push(get),
                    Err(error) if error.is_retryable() || error.code() == "limit" => {
                        missing.push(get);
                        if missing.len() == count_before {
                            return Err(End::Responded(error));
                        }
                    }
                    Ok(_) | Err(_) => self.own_writes.settle(region, &get),
                }
            }
        }

        for get in &stale {
            self.own_writes.settle(region, get);
        }
        if stale.is_empty() {
            Ok(())
        } else {
            Err(End::Responded(RequestError::Stale { object: Object::default().encode() }))
        }
    }
}

impl Key {
    /// Returns the context for a read: `seen`, unless it lacks the client's latest write.
    pub(super) fn with_own_write(&self, seen: Option<EncodedContext>) -> Option<EncodedContext> {
        let Some(own) = self.own_write() else { return seen };
        let has_own = |seen: &EncodedContext| {
            *seen == own || matches!((seen.claim(), own.claim()), (Ok(seen), Ok(own)) if seen.covers_all(&own))
        };
        Some(seen.filter(has_own).unwrap_or(own))
    }

    /// Forgets the write if a read has reported that it is lost.
    pub(super) fn note_failed_read(&self, error: &Error) {
        if matches!(error, Error::Request(RequestError::ContextLost { .. })) || error.code() == "context_invalid" {
            for generation in &mut *locked(&self.client.engine.own_writes.generations) {
                generation.remove(&self.place);
            }
        }
    }

    fn own_write(&self) -> Option<EncodedContext> {
        self.info.area.as_ref()?;
        let engine = &self.client.engine;
        let own = locked(&engine.own_writes.generations);
        let OwnWrite { context, at, .. } = own.iter().find_map(|generation| generation.get(&self.place))?;
        (engine.clock.instant().since(*at) < KEPT_FOR).then(|| context.clone())
    }
}

/// Keys of one generation. Guess: a second of writes of a busy client, which is the usual bound of the lag.
const KEYS_MAX: usize = 10_000;
/// Keys that one request carries. Guess: enough to hide the round trip, and few enough to end well within a deadline.
const CARRIED_KEYS_MAX: usize = 250;
/// Anti-entropy has delivered a write by then. It also ends `stale` for a write whose region stays away.
const KEPT_FOR: Duration = Duration::from_secs(600);
