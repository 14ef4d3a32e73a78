//! Read-your-writes across regions. A write is acknowledged in one region, and reaches the others
//! later. After a failover, the client must still see it.
//!
//! So the client keeps the contexts of its recent writes. A get names the context of its key, and
//! the node waits until it has that write. A scan cannot name contexts, so the client first gets
//! the written keys in its range, which lets read repair bring them to the region.
//!
//! Shape: two generations of `KEYS_MAX` keys; the older one is *forgotten* when the newer one is
//! full. A region that may lack a forgotten write is read at the level `each`. A cluster without
//! regions leaves all this empty.
//! Source: docs/design/regions.md#clients.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::access::is_within;
use shoal_protocol::address::Place;
use shoal_protocol::causality::EncodedContext;
use shoal_protocol::client::{
    BatchItem, ClientRequest, ClientResponse, DataRequest, Get, Scan, ScanScope, SessionGrant,
};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::object::Object;
use shoal_protocol::region::Level;
use shoal_protocol::time::Instant;

use super::Key;
use super::engine::{Call, Engine};
use crate::error::Error;
use crate::retry::End;
use crate::transport::{AttemptState, Target, locked};

#[derive(Debug, Default)]
pub(super) struct OwnWrites {
    is_enabled: AtomicBool,
    writes: Mutex<Writes>,
}

#[derive(Debug, Default)]
struct Writes {
    /// The latest write to each key; the newer generation first. No key is in both.
    generations: [BTreeMap<Place, OwnWrite>; 2],
    forgotten: Forgotten,
    swept_at: Instant,
}

/// The time of the newest forgotten write, by its keyspace and its `regions`.
type Forgotten = BTreeMap<(KeyspaceId, Vec<String>), Instant>;

/// A read that was raised to the level `each`.
pub(super) struct RaisedRead {
    pub(super) request: ClientRequest,
    /// Those whose forgotten writes the region may lack.
    keyspaces: Vec<KeyspaceId>,
    region: String,
    began: Instant,
}

#[derive(Debug)]
struct OwnWrite {
    context: EncodedContext,
    at: Instant,
    /// The regions that have the write, or in which a call has reported that it may be missing.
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

    /// Remembers the writes that `region` has acknowledged.
    pub(super) fn note(
        &self,
        request: &ClientRequest,
        response: &ClientResponse,
        region: &str,
        now: Instant,
    ) {
        if let (ClientRequest::Batch(items), ClientResponse::Batch(results)) = (request, response) {
            for (item, result) in items.iter().zip(results) {
                if let Ok(response) = result {
                    self.note_one(item.place().clone(), response, region, now);
                }
            }
        } else if let (ClientRequest::Data(data), ClientResponse::Written(_)) = (request, response)
        {
            let subject = data.subject();
            let collection = Bytes::copy_from_slice(subject.collection.unwrap_or_default());
            let key = Bytes::copy_from_slice(subject.key.unwrap_or_default());
            self.note_one(
                Place { keyspace: subject.keyspace, collection, key },
                response,
                region,
                now,
            );
        }
    }

    /// Remembers a write, unless fallbacks have it: no read asks those.
    fn note_one(&self, place: Place, response: &ClientResponse, region: &str, at: Instant) {
        let ClientResponse::Written(written) = response else { return };
        if written.fallbacks > 0 {
            return;
        }
        // A copy, because the context shares the buffer of its response.
        let context = EncodedContext(written.context.0.to_vec().into());
        let mut writes = self.current(at);
        let Writes { generations: [newer, older], forgotten, .. } = &mut *writes;
        // The new context replaces the earlier one. If it does not cover that write, which went to
        // another region, the earlier write counts as forgotten.
        if let Some(earlier) = newer.remove(&place).or_else(|| older.remove(&place))
            && !earlier.is_in(region)
            && !covers(&context, &earlier.context)
        {
            earlier.forget(place.keyspace, forgotten);
        }
        if newer.len() >= KEYS_MAX {
            for (place, own) in std::mem::replace(older, std::mem::take(newer)) {
                own.forget(place.keyspace, forgotten);
            }
        }
        newer.insert(place, OwnWrite { context, at, regions: vec![region.to_owned()] });
    }

    /// Locks the writes, and forgets the old ones.
    fn current(&self, now: Instant) -> MutexGuard<'_, Writes> {
        let mut writes = locked(&self.writes);
        let Writes { generations, forgotten, swept_at } = &mut *writes;
        if now >= *swept_at + KEPT_FOR / 10 {
            *swept_at = now;
            for generation in generations {
                generation.retain(|place, own| {
                    let is_recent = now < own.at + KEPT_FOR;
                    if !is_recent {
                        own.forget(place.keyspace, forgotten);
                    }
                    is_recent
                });
            }
        }
        writes
    }

    /// Returns a read at the level `each`, if `region` may lack forgotten writes to its keyspaces.
    pub(super) fn raise(
        &self,
        request: &ClientRequest,
        region: &str,
        now: Instant,
    ) -> Option<Box<RaisedRead>> {
        let lacking = |(id, regions): &(KeyspaceId, Vec<String>)| {
            regions.iter().all(|one| one != region).then_some(*id)
        };
        let incomplete: Vec<_> = self.current(now).forgotten.keys().filter_map(lacking).collect();
        if incomplete.is_empty() {
            return None;
        }

        let mut request = request.clone();
        let mut keyspaces = Vec::new();
        let mut raise = |id: KeyspaceId, level: &mut Option<Level>| {
            if incomplete.contains(&id)
                && level.replace(Level::Each) != Some(Level::Each)
                && !keyspaces.contains(&id)
            {
                keyspaces.push(id);
            }
        };
        if let ClientRequest::Data(DataRequest::Get(get)) = &mut request {
            raise(get.place.keyspace, &mut get.level);
        } else if let ClientRequest::Data(DataRequest::Scan(scan)) = &mut request {
            raise(scan.keyspace, &mut scan.level);
        } else if let ClientRequest::Data(DataRequest::Find(find)) = &mut request {
            raise(find.scan.keyspace, &mut find.scan.level);
        } else if let ClientRequest::Batch(items) = &mut request {
            for item in items {
                if let BatchItem::Get(get) = item {
                    raise(get.place.keyspace, &mut get.level);
                }
            }
        }
        (!keyspaces.is_empty()).then(|| {
            Box::new(RaisedRead { request, keyspaces, region: region.to_owned(), began: now })
        })
    }

    /// Returns the result of a raised read, or `stale` if its level was too high. If all regions
    /// have responded, they are reachable, and forgotten writes older than `KEPT_FOR` count as
    /// delivered.
    pub(super) fn conclude(
        &self,
        read: &RaisedRead,
        result: Result<ClientResponse, End>,
    ) -> Result<ClientResponse, End> {
        let is_too_high = |error: &RequestError| {
            matches!(error.code(), "unavailable" | "needs_index" | "bad_query")
        };
        match &result {
            Err(End::Responded(error)) if is_too_high(error) => return Err(stale_end()),
            Ok(ClientResponse::Batch(all))
                if all.iter().any(|one| one.as_ref().is_err_and(is_too_high)) =>
            {
                return Err(stale_end());
            }
            Ok(_) => locked(&self.writes)
                .forgotten
                .retain(|(id, _), at| !read.keyspaces.contains(id) || read.began < *at + KEPT_FOR),
            Err(_) => {}
        }
        result
    }

    /// Lets reads go on with what the region has, because the application has got `stale`.
    pub(super) fn accept_missing(&self, RaisedRead { keyspaces, region, .. }: &RaisedRead) {
        let mut writes = locked(&self.writes);
        writes
            .forgotten
            .retain(|(id, regions), _| !keyspaces.contains(id) || regions.contains(region));
        for (place, own) in writes.generations.iter_mut().flatten() {
            if keyspaces.contains(&place.keyspace) && !own.is_in(region) {
                own.regions.push(region.clone());
            }
        }
    }

    /// Returns a read for each write in the range of a scan that `region` may lack.
    fn missing_in(&self, region: &str, scan: &Scan, now: Instant) -> Vec<Get> {
        let only = if let ScanScope::Collection(name) = &scan.scope { Some(name) } else { None };
        let first = Place {
            keyspace: scan.keyspace,
            collection: only.cloned().unwrap_or_default(),
            key: Bytes::new(),
        };
        let is_in_scope = |place: &Place| {
            place.keyspace == scan.keyspace && only.is_none_or(|name| *name == place.collection)
        };
        let selects = |place: &Place| {
            scan.scope.root().is_none_or(|root| is_within(root, &place.collection))
                && scan.selects(&place.key)
        };

        let mut gets = Vec::new();
        for generation in &self.current(now).generations {
            for (place, own) in
                generation.range(first.clone()..).take_while(|(place, _)| is_in_scope(place))
            {
                if !own.is_in(region) && selects(place) {
                    let min_ctx = Some(own.context.clone());
                    gets.push(Get {
                        place: place.clone(),
                        r: scan.r,
                        min_ctx,
                        level: Some(Level::Local),
                    });
                }
            }
        }
        gets
    }

    /// Lets scans in `region` go on without this read, unless its key was written again.
    fn settle(&self, region: &str, get: &Get) {
        let mut writes = locked(&self.writes);
        let own =
            writes.generations.iter_mut().find_map(|generation| generation.get_mut(&get.place));
        if let Some(own) =
            own.filter(|own| get.min_ctx.as_ref() == Some(&own.context) && !own.is_in(region))
        {
            own.regions.push(region.to_owned());
        }
    }
}

impl OwnWrite {
    fn is_in(&self, region: &str) -> bool {
        self.regions.iter().any(|known| known == region)
    }

    fn forget(&self, keyspace: KeyspaceId, forgotten: &mut Forgotten) {
        let mut regions = self.regions.clone();
        regions.sort_unstable();
        let newest = forgotten.entry((keyspace, regions)).or_default();
        *newest = self.at.max(*newest);
    }
}

fn covers(one: &EncodedContext, other: &EncodedContext) -> bool {
    one == other
        || matches!((one.claim(), other.claim()), (Ok(one), Ok(other)) if one.covers_all(&other))
}

fn stale_end() -> End {
    End::Responded(RequestError::Stale { object: Object::default().encode() })
}

impl Engine {
    /// Brings the writes that a scan must show to the region of `target`, by reading their keys
    /// there. If one cannot be fetched, the scan fails with `stale`, but only once. Otherwise the
    /// last writes to a lost region would stop all queries.
    pub(super) async fn repair_own_writes(
        &self,
        target: &Target,
        grant: SessionGrant,
        call: &Call,
        attempt_state: &Arc<AttemptState>,
    ) -> Result<(), End> {
        let ClientRequest::Data(data) = &call.request else { return Ok(()) };
        let Some(scan) = data.scan() else { return Ok(()) };
        let connection = self.pool.connection(target, grant).await?;
        let region = &connection.welcome().region;
        let mut missing = self.own_writes.missing_in(region, scan, self.clock.instant());
        let mut stale = Vec::new();

        while !missing.is_empty() {
            let count_before = missing.len();
            let gets = missing.split_off(count_before.saturating_sub(REPAIRED_KEYS_MAX));
            let request = ClientRequest::Batch(gets.iter().cloned().map(BatchItem::Get).collect());
            let batch = || self.client_call(request.clone(), call.deadline);
            let response = self.pool.call(target, grant, batch, attempt_state).await?;
            let ClientResponse::Batch(results) = response else { return Err(End::Lost) };

            for (get, result) in gets.into_iter().zip(results) {
                match result {
                    Err(RequestError::Stale { .. } | RequestError::ContextLost { .. }) => {
                        stale.push(get)
                    }
                    Err(error) if error.is_retryable() || error.code() == "limit" => {
                        missing.push(get);
                        // No key of this batch has got through, so another round would not help.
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
        if stale.is_empty() { Ok(()) } else { Err(stale_end()) }
    }
}

impl Key {
    /// Returns the context for a read: `seen`, unless it lacks the client's latest write.
    pub(super) fn with_own_write(&self, seen: Option<EncodedContext>) -> Option<EncodedContext> {
        let Some(own) = self.own_write() else { return seen };
        Some(seen.filter(|seen| covers(seen, &own)).unwrap_or(own))
    }

    /// Forgets the write if a read has reported that it is lost.
    pub(super) fn note_failed_read(&self, error: &Error) {
        if matches!(error, Error::Request(RequestError::ContextLost { .. }))
            || error.code() == "context_invalid"
        {
            for generation in &mut locked(&self.client.engine.own_writes.writes).generations {
                generation.remove(&self.place);
            }
        }
    }

    fn own_write(&self) -> Option<EncodedContext> {
        self.info.area.as_ref()?;
        let engine = &self.client.engine;
        let writes = engine.own_writes.current(engine.clock.instant());
        writes
            .generations
            .iter()
            .find_map(|generation| generation.get(&self.place))
            .map(|own| own.context.clone())
    }
}

/// Keys of one generation. Guess: a second of writes of a busy client, which is the usual bound of
/// the lag. With fewer, more reads after a failover must ask all regions. More take more memory,
/// and more gets before the first scan.
const KEYS_MAX: usize = 10_000;
/// Keys in one such batch of gets. Guess: fewer need more round trips, and more may not end within
/// the deadline.
const REPAIRED_KEYS_MAX: usize = 250;
/// Anti-entropy has delivered a write by then, unless a region is unreachable.
const KEPT_FOR: Duration = Duration::from_secs(600);
