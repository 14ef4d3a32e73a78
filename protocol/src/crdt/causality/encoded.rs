//! Encoded contexts, as clients hold them: sealed, and valid for one address.
//!
//! A write removes what its context covers. A forged context, or that of another key, could remove
//! writes that its client has never read, and even later ones. So a node *seals* each context that
//! it hands out with a message authentication code (MAC).
//!
//! Shape: version (1 B), keyed hash of the full `Place` (8 B), the context's canonical bytes, key
//! id (1 B), MAC (16 B, keyed blake3 over everything before it). Text form: base64url without
//! padding. About 12 B per actor. The context of a read can begin with the totals of its counters:
//! `TOTALS_TAG`, their length (2 B), and the `SeenTotals`. These are not sealed. The context of a
//! patch begins with the tag and the length 0.
//! Invariant: `open` returns only contexts that were sealed with the cluster's key for this place.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use constant_time_eq::constant_time_eq_16;
use serde::{Deserialize, Serialize};

use crate::address::Place;
use crate::arena::Arena;
use crate::causality::Context;
use crate::msgpack::{DecodeError, write_array};
use crate::object::{Object, SeenTotals};

/// Why a client's context was refused. Nothing changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum ContextError {
    /// The bytes are not an encoded context, or have an unknown version.
    #[error("not an encoded context")]
    Malformed,
    /// It was sealed with a key that this cluster does not have. Read the object again.
    #[error("context sealed with unknown key {key_id}")]
    UnknownKey {
        /// The key's id.
        key_id: u8,
    },
    /// It was changed after it was sealed, or sealed by another cluster.
    #[error("forged context")]
    Forged,
    /// It belongs to another address.
    #[error("the context belongs to another address")]
    Mismatch,
}

/// A context as a client holds it. Clients cannot read it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct EncodedContext(pub Bytes);

impl EncodedContext {
    /// Largest context in a header of HTTP, in bytes. As text, it then fits into the 8 KiB that
    /// proxies allow for all headers. Source: docs/design/data-model.md#contexts.
    pub const HEADER_BYTES_MAX: usize = 5 << 10;

    /// Seals `context` for `place` with the first key.
    ///
    /// # Panics
    /// Panics if `keys` is empty. A node has a key once the cluster is formed.
    #[must_use]
    pub fn seal(keys: &ContextKeys, place: &Place, context: &Context) -> Self {
        Self::seal_with(keys, place, |out| context.write_with_actors(out))
    }

    /// Seals the context of an object, as `seal` does. `object` must be bytes that `Object::decode`
    /// accepts.
    ///
    /// # Errors
    /// The bytes do not begin like an object.
    ///
    /// # Panics
    /// Panics if `keys` is empty.
    pub fn seal_of(keys: &ContextKeys, place: &Place, object: &[u8]) -> Result<Self, DecodeError> {
        Ok(match Object::context_bytes_in(object)? {
            Some(parts) => Self::seal_with(keys, place, |out| write_parts(out, object, parts)),
            None => Self::seal(keys, place, &Object::context_in(object)?),
        })
    }

    /// Returns true if the content is the context of an object, by comparing bytes. `object` must
    /// be bytes that `Object::decode` accepts. The result can be false for an object with counters,
    /// or with values of purged actors.
    #[must_use]
    pub fn is_of(&self, object: &[u8]) -> bool {
        // Both begin with the length of an array, and the object has its version before that.
        let (Some([count, parts @ ..]), Some(head)) = (self.content(), object.get(2..)) else {
            return false;
        };
        !parts.is_empty()
            && head.starts_with(parts)
            && (*count == WITH_FLOOR) == Object::has_floor_in(object)
    }

    /// Adds the totals of the counters in the read that has returned this context. A write that
    /// names the result can replace a counter to which others have added since.
    ///
    /// The context stays as it is if it would become too long for a header of HTTP.
    #[must_use]
    pub fn with_totals(&self, totals: &SeenTotals) -> Self {
        // Most keys have no counters, and then the actors are not needed.
        let seen = if totals.is_empty() { Ok(Context::default()) } else { self.claim() };
        let Ok(seen) = seen else { return self.clone() };
        let totals = totals.encode(&seen);

        let (_, sealed) = self.parts();
        let length = u16::try_from(totals.len()).unwrap_or(u16::MAX);
        let bytes = [&[TOTALS_TAG][..], &length.to_be_bytes(), &totals, sealed].concat();
        if bytes.len() > Self::HEADER_BYTES_MAX { self.clone() } else { Self(bytes.into()) }
    }

    /// Returns the context as it was before `with_totals`.
    #[must_use]
    pub fn without_totals(&self) -> Self {
        let (_, sealed) = self.parts();
        Self(self.0.slice_ref(sealed))
    }

    /// Returns what `with_totals` has added, if anything.
    ///
    /// # Errors
    /// `Malformed`.
    pub fn seen_totals(&self) -> Result<Option<SeenTotals>, ContextError> {
        let (Some(totals), _) = self.parts() else { return Ok(None) };
        if self.0.len() > Self::HEADER_BYTES_MAX {
            return Err(ContextError::Malformed);
        }
        SeenTotals::decode(totals, &self.claim()?).map(Some).ok_or(ContextError::Malformed)
    }

    /// Returns the totals, if there are any, and the sealed context.
    fn parts(&self) -> (Option<&[u8]>, &[u8]) {
        if let [TOTALS_TAG, high, low, rest @ ..] = &self.0[..]
            && let Some((totals, sealed)) =
                rest.split_at_checked(u16::from_be_bytes([*high, *low]).into())
        {
            return (Some(totals), sealed);
        }
        (None, &self.0)
    }

    fn content(&self) -> Option<&[u8]> {
        let (_, sealed) = self.parts();
        sealed.get(1 + PLACE_HASH_BYTES..sealed.len().saturating_sub(1 + MAC_BYTES))
    }

    fn seal_with(
        keys: &ContextKeys,
        place: &Place,
        write_context: impl FnOnce(&mut Vec<u8>),
    ) -> Self {
        let mut out = Vec::with_capacity(BUFFER_BYTES);
        Self::write_sealed(keys, place, &mut out, write_context);
        Self(Bytes::from(out).split_off(MAC_LABEL.len()))
    }

    /// Replaces the content of `out` by `MAC_LABEL` and a sealed context.
    fn write_sealed(
        keys: &ContextKeys,
        place: &Place,
        out: &mut Vec<u8>,
        write_context: impl FnOnce(&mut Vec<u8>),
    ) {
        let key = keys.0.first().expect("a node that serves clients has a context key");
        out.clear();
        let place_hash = key.place_hash(place, out);

        out.extend(MAC_LABEL);
        out.push(VERSION);
        out.extend(place_hash);
        write_context(out);
        out.push(key.id);
        let mac: [u8; MAC_BYTES] = key.hash(out.as_slice());
        out.extend(mac);
    }

    /// Returns whether the context names the key with which `seal` seals.
    #[must_use]
    pub fn has_first_key(&self, keys: &ContextKeys) -> bool {
        self.0.iter().nth_back(MAC_BYTES) == keys.0.first().map(|key| &key.id)
    }

    /// Returns the content without checking the seal, which a client cannot do. The content is only
    /// a claim until a node has opened the context.
    ///
    /// # Errors
    /// `Malformed`.
    pub fn claim(&self) -> Result<Context, ContextError> {
        Context::decode(self.content().ok_or(ContextError::Malformed)?)
            .map_err(|_| ContextError::Malformed)
    }

    /// Returns the context if it was sealed with one of `keys` for `place`.
    ///
    /// # Errors
    /// See `ContextError`.
    pub fn open(&self, keys: &ContextKeys, place: &Place) -> Result<Context, ContextError> {
        self.verify(keys, place)?;
        self.claim()
    }

    /// Checks that the context was sealed with one of `keys` for `place`.
    ///
    /// # Errors
    /// See `ContextError`.
    pub fn verify(&self, keys: &ContextKeys, place: &Place) -> Result<(), ContextError> {
        let (_, sealed) = self.parts();
        let (signed, mac) =
            sealed.split_last_chunk::<MAC_BYTES>().ok_or(ContextError::Malformed)?;
        let (&key_id, head) = signed.split_last().ok_or(ContextError::Malformed)?;
        let (&version, head) = head.split_first().ok_or(ContextError::Malformed)?;
        let (place_hash, _) =
            head.split_first_chunk::<PLACE_HASH_BYTES>().ok_or(ContextError::Malformed)?;
        if version != VERSION {
            return Err(ContextError::Malformed);
        }
        let key = keys
            .0
            .iter()
            .find(|key| key.id == key_id)
            .ok_or(ContextError::UnknownKey { key_id })?;
        let mut buffer = Vec::with_capacity(BUFFER_BYTES + signed.len());
        let is_for_place = key.place_hash(place, &mut buffer) == *place_hash;
        buffer.extend(MAC_LABEL);
        buffer.extend(signed);
        if !constant_time_eq_16(&key.hash(&buffer), mac) {
            return Err(ContextError::Forged);
        }
        if is_for_place { Ok(()) } else { Err(ContextError::Mismatch) }
    }
}

impl fmt::Display for EncodedContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&URL_SAFE_NO_PAD.encode(&self.0))
    }
}

impl FromStr for EncodedContext {
    type Err = ContextError;

    fn from_str(text: &str) -> Result<Self, ContextError> {
        URL_SAFE_NO_PAD
            .decode(text)
            .map(|bytes| Self(bytes.into()))
            .map_err(|_| ContextError::Malformed)
    }
}

/// Seals the contexts of a page, without an allocation for each.
#[derive(Debug, Default)]
pub struct ContextSealer {
    buffer: Vec<u8>,
    arena: Arena,
}

impl ContextSealer {
    /// Returns the same as `EncodedContext::seal_of`.
    ///
    /// # Errors
    /// The bytes do not begin like an object.
    ///
    /// # Panics
    /// Panics if `keys` is empty.
    pub fn seal_of(
        &mut self,
        keys: &ContextKeys,
        place: &Place,
        object: &[u8],
    ) -> Result<EncodedContext, DecodeError> {
        let Some(parts) = Object::context_bytes_in(object)? else {
            return Ok(EncodedContext::seal(keys, place, &Object::context_in(object)?));
        };
        EncodedContext::write_sealed(keys, place, &mut self.buffer, |out| {
            write_parts(out, object, parts)
        });
        Ok(EncodedContext(self.arena.alloc(Cow::Borrowed(&self.buffer[MAC_LABEL.len()..]))))
    }
}

/// Writes the context of `object` from its `Object::context_bytes_in`.
fn write_parts(out: &mut Vec<u8>, object: &[u8], parts: &[u8]) {
    write_array(out, 2 + usize::from(Object::has_floor_in(object)));
    out.extend_from_slice(parts);
}

/// A key that seals and opens contexts.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContextKey {
    /// Id, which is part of every context sealed with this key.
    pub id: u8,
    /// The secret.
    pub key: [u8; 32],
}

impl ContextKey {
    /// Hashes a place in an empty `buffer`, which is empty again afterwards.
    fn place_hash(&self, place: &Place, buffer: &mut Vec<u8>) -> [u8; PLACE_HASH_BYTES] {
        buffer.extend(b"shoal context place");
        place.write(buffer);
        let hash = self.hash(buffer);
        buffer.clear();
        hash
    }

    /// Returns the first bytes of the keyed hash. Hashing one buffer is twice as fast as feeding a
    /// hasher in parts, for so few bytes.
    fn hash<const N: usize>(&self, bytes: &[u8]) -> [u8; N] {
        *blake3::keyed_hash(&self.key, bytes).as_bytes().first_chunk().expect("a hash has 32 bytes")
    }
}

impl fmt::Debug for ContextKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ContextKey").field("id", &self.id).finish_non_exhaustive()
    }
}

/// The keys of a cluster. The first one seals; all of them open.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ContextKeys(pub Vec<ContextKey>);

const VERSION: u8 = 1;
/// The first byte of a context with totals. No version has this number.
const TOTALS_TAG: u8 = 0xfc;
/// The first byte of a context with a floor: an array of three parts.
const WITH_FLOOR: u8 = 0x93;
const MAC_LABEL: &[u8] = b"shoal context mac";
/// Capacity for a short place, and for a labelled context of two actors, which most have.
const BUFFER_BYTES: usize = 96;
const PLACE_HASH_BYTES: usize = 8;
const MAC_BYTES: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Actor, KeyspaceId};

    fn place(key: &'static str) -> Place {
        Place {
            keyspace: KeyspaceId(1),
            collection: Bytes::from_static(b"c"),
            key: Bytes::from_static(key.as_bytes()),
        }
    }

    fn keys(ids: &[u8]) -> ContextKeys {
        ContextKeys(ids.iter().map(|id| ContextKey { id: *id, key: [*id; 32] }).collect())
    }

    fn context() -> Context {
        let mut context = Context::default();
        context.insert_range(Actor(7), 0, 4);
        context.insert_range(Actor(9), 6, 8);
        context
    }

    #[test]
    fn an_older_key_still_opens_and_text_survives() {
        let sealed = EncodedContext::seal(&keys(&[1]), &place("k"), &context());
        let text = sealed.to_string();
        assert_eq!(text.parse::<EncodedContext>(), Ok(sealed));
        assert_eq!(
            text.parse::<EncodedContext>().unwrap().open(&keys(&[2, 1]), &place("k")),
            Ok(context())
        );
    }

    #[test]
    fn another_key_of_the_same_collection_is_a_mismatch() {
        let sealed = EncodedContext::seal(&keys(&[1]), &place("k"), &context());
        assert_eq!(sealed.open(&keys(&[1]), &place("l")), Err(ContextError::Mismatch));
        assert_eq!(
            sealed.open(&keys(&[2]), &place("k")),
            Err(ContextError::UnknownKey { key_id: 1 })
        );
    }

    #[test]
    fn any_changed_or_missing_byte_is_refused() {
        let sealed = EncodedContext::seal(&keys(&[1]), &place("k"), &context());
        for at in 0..sealed.0.len() {
            let mut bytes = sealed.0.to_vec();
            bytes[at] ^= 0x10;
            assert!(EncodedContext(bytes.into()).open(&keys(&[1]), &place("k")).is_err());
            assert!(EncodedContext(sealed.0.slice(..at)).open(&keys(&[1]), &place("k")).is_err());
        }
        assert_eq!("a b".parse::<EncodedContext>(), Err(ContextError::Malformed));
    }
}
