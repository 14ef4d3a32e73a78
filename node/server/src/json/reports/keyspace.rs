//! A keyspace and its settings as JSON. A quorum is a number or `majority`.

use serde::{Deserialize, Serialize};
use shoal_protocol::client::{KeyspaceInfo, KeyspaceLayout, KeyspaceSpec, QuorumMode};
use shoal_protocol::id::ReplicationClass;
use shoal_protocol::object::Conflict;

/// A keyspace with its name and id.
#[derive(Serialize)]
pub struct KeyspaceDocument {
    name: String,
    id: String,
    #[serde(flatten)]
    settings: KeyspaceSettings,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyspaceSettings {
    #[serde(default = "three")]
    n: u8,
    #[serde(default)]
    r: Size,
    #[serde(default)]
    w: Size,
    #[serde(default)]
    layout: Layout,
    /// Has no default.
    conflict: Conflicts,
    #[serde(default)]
    quorum: Mode,
    /// In seconds.
    #[serde(default)]
    ttl: Option<u32>,
    /// In seconds. Left out for other than expiring keyspaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ttl_max: Option<u32>,
    /// Left out unless it is set.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    no_dictionary: bool,
}

const fn three() -> u8 {
    3
}

/// Whether `replies` is lower than the keyspace's `r`, so that a page may lack rows; `None` stands for the
/// keyspace's own value.
pub fn is_weak(replies: Option<u8>, class: ReplicationClass) -> bool {
    let usual = if class.r == 0 { class.n / 2 + 1 } else { class.r };
    replies.is_some_and(|replies| replies < usual)
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
enum Size {
    Count(u8),
    #[default]
    #[serde(with = "majority")]
    Majority,
}

/// Serialises `Size::Majority` as a word.
mod majority {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str("majority")
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<(), D::Error> {
        let text = String::deserialize(from)?;
        if text == "majority" { Ok(()) } else { Err(D::Error::custom("a number or `majority`")) }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Layout {
    #[default]
    Collection,
    Key,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Conflicts {
    Siblings,
    Lww,
    DeleteWins,
    Refuse,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Mode {
    #[default]
    Strict,
    Sloppy,
}

impl From<&KeyspaceInfo> for KeyspaceDocument {
    fn from(info: &KeyspaceInfo) -> Self {
        Self { name: info.name.to_string(), id: info.id.to_string(), settings: info.spec.into() }
    }
}

impl From<KeyspaceSpec> for KeyspaceSettings {
    fn from(spec: KeyspaceSpec) -> Self {
        let size = |size| if size == 0 { Size::Majority } else { Size::Count(size) };
        Self {
            n: spec.class.n,
            r: size(spec.class.r),
            w: size(spec.class.w),
            layout: match spec.layout {
                KeyspaceLayout::Collection => Layout::Collection,
                KeyspaceLayout::Key => Layout::Key,
            },
            conflict: match spec.conflict {
                Conflict::Siblings => Conflicts::Siblings,
                Conflict::Lww => Conflicts::Lww,
                Conflict::DeleteWins => Conflicts::DeleteWins,
                Conflict::Refuse => Conflicts::Refuse,
            },
            quorum: match spec.quorum {
                QuorumMode::Strict => Mode::Strict,
                QuorumMode::Sloppy => Mode::Sloppy,
            },
            ttl: spec.ttl_s,
            ttl_max: spec.ttl_max_s,
            no_dictionary: spec.no_dictionary,
        }
    }
}

impl From<KeyspaceSettings> for KeyspaceSpec {
    fn from(settings: KeyspaceSettings) -> Self {
        let size = |size| match size {
            Size::Count(count) => count,
            Size::Majority => 0,
        };

        Self {
            class: ReplicationClass { n: settings.n, r: size(settings.r), w: size(settings.w) },
            layout: match settings.layout {
                Layout::Collection => KeyspaceLayout::Collection,
                Layout::Key => KeyspaceLayout::Key,
            },
            conflict: match settings.conflict {
                Conflicts::Siblings => Conflict::Siblings,
                Conflicts::Lww => Conflict::Lww,
                Conflicts::DeleteWins => Conflict::DeleteWins,
                Conflicts::Refuse => Conflict::Refuse,
            },
            quorum: match settings.quorum {
                Mode::Strict => QuorumMode::Strict,
                Mode::Sloppy => QuorumMode::Sloppy,
            },
            ttl_s: settings.ttl,
            ttl_max_s: settings.ttl_max,
            no_dictionary: settings.no_dictionary,
        }
    }
}
