//! The removals of a caller that has only the right `delete`: they must not leave a part of their key.
//!
//! Shape: a delta or a context can name any part of a key, so its form proves nothing. The coordinator reads the key, with
//! all that the removal names, and tries the removal on that copy.
//! Source: docs/design/login.md#whole-keys.
//! Invariant: the removal starts only if that copy is then absent or unchanged.

use shoal_protocol::causality::{Context, Dot, EncodedContext};
use shoal_protocol::client::{ClientResponse, Get};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::Actor;
use shoal_protocol::object::{Mint, Object, bind_seen, merge};
use shoal_protocol::time::Hlc;

use super::Write;
use super::payload::Payload;
use crate::quorum::{ClusterView, validate};

#[derive(Debug)]
pub(super) struct WholeKeyCheck {
    /// The events of other actors that the removal names. A read that lacks some would not show its whole effect.
    named: EncodedContext,
    refusal: RequestError,
}

impl Write {
    /// Lets this removal end with `refusal` if it would leave a part of its key.
    pub(crate) fn demand_whole_key(&mut self, cluster: ClusterView<'_>, session: Actor, refusal: RequestError) {
        // A key of an expiring keyspace has one value, and forgets its events.
        if validate::keyspace(cluster, self.place.keyspace).is_ok_and(|info| info.spec.ttl_max_s().is_some()) {
            return;
        }
        let reach = match &self.payload {
            Payload::Bound { delta, .. } => Object::decode_shared(delta).unwrap_or_default().reach(),
            Payload::Unbound { offline: Some(terms), .. } => {
                Object::decode_shared(&terms.removal).unwrap_or_default().reach()
            }
            Payload::Unbound { observed: Some(observed), .. } => observed.clone(),
            // Without a context, a delete removes all that the nodes find.
            Payload::Unbound { observed: None, .. } | Payload::Sent => return,
        };

        let mut own = Context::default();
        own.insert_range(session, 0, reach.max(session));
        let named = EncodedContext::seal(cluster.context_keys, &self.place, &reach.minus(&own));
        self.whole_key = Some(Box::new(WholeKeyCheck { named, refusal }));
    }

    /// Returns the read that `check_whole_key` needs, if any.
    pub(crate) fn read_of_whole_key(&self) -> Option<Get> {
        let check = self.whole_key.as_ref()?;
        Some(Get {
            place: self.place.clone(),
            r: None,
            min_ctx: Some(check.named.clone()),
            level: Some(self.scope.level()),
        })
    }

    /// Tries the removal on the result of that read. Returns an error if it must not start.
    pub(super) fn check_whole_key(
        &mut self,
        cluster: ClusterView<'_>,
        read: &Result<ClientResponse, RequestError>,
    ) -> Result<(), RequestError> {
        let Some(check) = self.whole_key.take() else { return Ok(()) };
        let (conflict, wall) = (validate::keyspace(cluster, self.place.keyspace)?.spec.conflict(), cluster.now.wall);
        let object = match read {
            Ok(ClientResponse::Got(got)) => &got.object,
            // Events that no replica has any more must not block the delete.
            Err(RequestError::ContextLost { object }) => object,
            Err(error) => return Err(error.clone()),
            Ok(_) => return Err(check.refusal),
        };

        if let Ok(found) = Object::decode_shared(object)
            && let Some(delta) = self.delta_on(&found)
        {
            // A repeated delete changes nothing, also if the owner has written the key again.
            let left = merge(&found, &delta);
            if left.is_absent(conflict, wall) || left.view(conflict, wall) == found.view(conflict, wall) {
                return Ok(());
            }
        }
        Err(check.refusal)
    }

    /// Returns the delta that the removal has at a replica with this object.
    fn delta_on(&self, found: &Object) -> Option<Object> {
        match &self.payload {
            Payload::Bound { delta, .. } => Object::decode_shared(delta).ok(),
            Payload::Unbound { offline: Some(terms), .. } => Object::decode_shared(&terms.removal).ok(),
            Payload::Unbound { operation, observed, .. } => {
                let mint = Mint { dot: Dot { actor: Actor(0), n: 1 }, prev: 0, hlc: Hlc::default(), total: None };
                bind_seen(operation, &mint, found, observed.as_ref()?).ok()
            }
            Payload::Sent => None,
        }
    }
}
