//! The contexts of a client's recent writes. Reads name them, so that they show these writes in another region, too.
//!
//! Shape: two generations of `KEYS_MAX` keys; the older one is dropped when the newer one is full. A cluster without regions
//! leaves both empty.
//! Source: docs/design/regions.md#clients.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_protocol::address::Place;
use shoal_protocol::causality::EncodedContext;
use shoal_protocol::client::Written;
use shoal_protocol::error::RequestError;
use shoal_protocol::time::Instant;

use super::Key;
use crate::error::Error;
use crate::transport::locked;

/// The latest write to each key with its time; the newer generation first.
#[derive(Debug, Default)]
pub(super) struct OwnWrites([BTreeMap<Place, (EncodedContext, Instant)>; 2]);

impl Key {
    /// Remembers a write, unless fallbacks have it: no read asks those.
    pub(super) fn note_own_write(&self, written: &Written) {
        if self.info.area.is_none() || written.fallbacks > 0 {
            return;
        }
        let engine = &self.client.engine;
        // A copy, because the context shares the buffer of its response.
        let context = EncodedContext(written.context.0.to_vec().into());
        let mut own = locked(&engine.own_writes);
        if own.0[0].len() >= KEYS_MAX {
            own.0[1] = std::mem::take(&mut own.0[0]);
        }
        own.0[0].insert(self.place.clone(), (context, engine.clock.instant()));
    }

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
            for generation in &mut locked(&self.client.engine.own_writes).0 {
                generation.remove(&self.place);
            }
        }
    }

    fn own_write(&self) -> Option<EncodedContext> {
        self.info.area.as_ref()?;
        let engine = &self.client.engine;
        let own = locked(&engine.own_writes);
        let (context, at) = own.0.iter().find_map(|generation| generation.get(&self.place))?;
        (engine.clock.instant().since(*at) < KEPT_FOR).then(|| context.clone())
    }
}

/// Keys of one generation. Guess: a second of writes of a busy client, which is the usual bound of the lag.
const KEYS_MAX: usize = 10_000;
/// Anti-entropy has delivered a write by then. It also ends `stale` for a write whose region stays away.
const KEPT_FOR: Duration = Duration::from_secs(600);
