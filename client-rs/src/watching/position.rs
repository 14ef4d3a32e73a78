//! The position of a watch, which all clients write as the same text.
//!
//! Shape: a watch consists of *parts*, each at a stage of `Watching`: one for a key or a
//! collection, and one for each partition of a subtree or a keyspace. The text is MessagePack in
//! base64url. A long one is compressed with zlib first, and marked by `COMPRESSED`.
//! In a stream of events, `steps` can follow that text.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::io::Read;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use flate2::Compression;
use flate2::read::{ZlibDecoder, ZlibEncoder};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use shoal_protocol::address::{KeyspaceName, Place};
use shoal_protocol::client::KeyspaceInfo;
use shoal_protocol::codec;
use shoal_protocol::id::{KeyspaceId, PARTITIONS_COUNT};

use super::part::{HandledRows, PartPosition};
use super::{Stage, steps};
use crate::error::Error;

/// The position of a watch, from which any client can continue it at any node.
///
/// `to_string`, `parse` and serde convert it to and from one word that is safe in URLs. That of a
/// subtree or a keyspace is some kilobytes long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchPosition {
    name: KeyspaceName,
    /// Has neither collection nor key if the whole keyspace is watched.
    pub(super) place: Place,
    /// One for each part.
    pub(super) stages: Vec<Stage>,
    /// The parts that are in the middle of a response.
    pub(super) handled: BTreeMap<u16, HandledRows>,
}

/// The fields of a position, as its text holds them.
#[derive(Serialize, Deserialize)]
struct EncodedPosition<'a> {
    name: Cow<'a, KeyspaceName>,
    place: Cow<'a, Place>,
    stages: Cow<'a, [Stage]>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    handled: Cow<'a, BTreeMap<u16, HandledRows>>,
}

impl WatchPosition {
    /// Returns the keyspace of this position, if that has the name of `current` but is another one.
    pub(crate) fn other_keyspace_named_as(&self, current: &KeyspaceInfo) -> Option<KeyspaceId> {
        Some(self.place.keyspace).filter(|id| self.name == current.name && *id != current.id)
    }

    /// Returns the position before the first request. With `wants_rows`, the watch reports the
    /// current content first.
    pub(super) fn new(name: KeyspaceName, place: Place, below: bool, wants_rows: bool) -> Self {
        let parts_count = if below { PARTITIONS_COUNT } else { 1 };
        let stages = vec![Stage::Beginning { wants_rows }; parts_count.into()];
        Self { name, place, stages, handled: BTreeMap::new() }
    }

    /// Returns the position of one part.
    pub(super) fn part(&self, part: u16) -> PartPosition {
        let stage = self.stages[usize::from(part)].clone();
        PartPosition { part, stage, handled: self.handled.get(&part).cloned().unwrap_or_default() }
    }

    /// Replaces the position of one part.
    #[doc(hidden)]
    pub fn set(&mut self, PartPosition { part, stage, handled }: PartPosition) {
        self.stages[usize::from(part)] = stage;
        if handled.is_empty() {
            self.handled.remove(&part);
        } else {
            self.handled.insert(part, handled);
        }
    }

    /// Returns whether both watches have the same address. They can still be of two keyspaces with
    /// one name.
    pub(super) fn has_address_of(&self, other: &Self) -> bool {
        self.name == other.name
            && self.place == Place { keyspace: self.place.keyspace, ..other.place.clone() }
            && self.stages.len() == other.stages.len()
    }
}

impl fmt::Display for WatchPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let encoded = EncodedPosition {
            name: Cow::Borrowed(&self.name),
            place: Cow::Borrowed(&self.place),
            stages: Cow::Borrowed(&self.stages),
            handled: Cow::Borrowed(&self.handled),
        };
        f.write_str(&text_of(&codec::encode(&encoded)))
    }
}

impl Serialize for WatchPosition {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for WatchPosition {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

impl FromStr for WatchPosition {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        parse(text.trim()).ok_or_else(|| Error::Config {
            reason: "the position is damaged; start the watch without it".into(),
        })
    }
}

fn parse(text: &str) -> Option<WatchPosition> {
    let mut pieces = text.split(steps::SEPARATOR);
    let encoded: EncodedPosition<'_> = codec::decode(&bytes_of(pieces.next()?)?).ok()?;
    let mut position = WatchPosition {
        name: encoded.name.into_owned(),
        place: encoded.place.into_owned(),
        stages: encoded.stages.into_owned(),
        handled: encoded.handled.into_owned(),
    };
    // The entries of parts that do not exist would stay for ever.
    if position.handled.keys().any(|part| usize::from(*part) >= position.stages.len()) {
        return None;
    }
    for step in pieces {
        steps::apply(&mut position, step)?;
    }
    Some(position)
}

fn text_of(bytes: &[u8]) -> String {
    if bytes.len() <= PLAIN_BYTES_MAX {
        return URL_SAFE_NO_PAD.encode(bytes);
    }
    let mut compressed = Vec::new();
    ZlibEncoder::new(bytes, Compression::default())
        .read_to_end(&mut compressed)
        .expect("a slice can be read");
    format!("{COMPRESSED}{}", URL_SAFE_NO_PAD.encode(compressed))
}

fn bytes_of(text: &str) -> Option<Vec<u8>> {
    let Some(text) = text.strip_prefix(COMPRESSED) else {
        return URL_SAFE_NO_PAD.decode(text).ok();
    };
    let compressed = URL_SAFE_NO_PAD.decode(text).ok()?;
    let mut bytes = Vec::new();
    ZlibDecoder::new(&compressed[..]).take(POSITION_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    Some(bytes)
}

const COMPRESSED: &str = "z.";
/// The position of a collection is written for each change, and is too short to pay for setting up
/// a compressor.
const PLAIN_BYTES_MAX: usize = 1 << 10;
/// Limit on the bytes of a position after decompression: enough for the cursors of 16 replicas in
/// each partition.
const POSITION_BYTES_MAX: u64 = 128 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_holds_its_position_and_one_that_is_cut_or_swells_is_refused() {
        let place = Place { keyspace: KeyspaceId(7), collection: "".into(), key: "".into() };
        let position = WatchPosition::new(KeyspaceName::new("app").unwrap(), place, true, true);
        let text = position.to_string();
        assert_eq!(serde_json::to_value(&position).unwrap(), text);
        assert_eq!(serde_json::from_value(text.clone().into()).ok().as_ref(), Some(&position));
        assert_eq!(text.parse().ok(), Some(position));
        assert!(text[..text.len() / 8 * 4 + 2].parse::<WatchPosition>().is_err());
        assert!(text_of(&vec![0xdc; 8 << 20]).parse::<WatchPosition>().is_err());
    }
}
