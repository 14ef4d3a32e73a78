//! A keyspace and its settings as JSON. A quorum is a number or `majority`.

use serde::{Deserialize, Serialize};
use shoal_protocol::client::{
    KeyspaceInfo, KeyspaceKind, KeyspaceLayout, KeyspaceSpec, QuorumMode,
};
use shoal_protocol::id::ReplicationClass;
use shoal_protocol::object::Conflict;
use shoal_protocol::region::{Area, Level};

/// A keyspace with its name and id.
#[derive(Serialize)]
pub struct KeyspaceDocument {
    name: String,
    id: String,
    #[serde(flatten)]
    settings: KeyspaceSettings,
}

/// All that is needed to create a keyspace, except its name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "SettingsMembers", into = "SettingsMembers")]
pub struct KeyspaceSettings {
    /// Its class has only `n`, `r` and `w`; the rest is chosen by the cluster.
    pub spec: KeyspaceSpec,
    /// Where it is stored. An empty name stands for that of the keyspace.
    pub area: Option<Area>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SettingsMembers {
    #[serde(default = "three")]
    n: u8,
    #[serde(default)]
    r: Size,
    #[serde(default)]
    w: Size,
    #[serde(default)]
    layout: KeyspaceLayout,
    #[serde(skip_serializing_if = "Option::is_none")]
    conflict: Option<Conflict>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    consistent: bool,
    #[serde(default)]
    quorum: QuorumMode,
    /// In seconds.
    #[serde(default)]
    ttl: Option<u32>,
    /// In seconds. Left out for other than expiring keyspaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ttl_max: Option<u32>,
    /// Left out unless it is set.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    no_dictionary: bool,
    #[serde(default, skip_serializing_if = "Level::is_local")]
    level: Level,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    regions: Vec<String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    area: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    confined: bool,
    /// Left out if the area's consistent keyspaces are in all its regions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    consistent_regions: Option<Vec<String>>,
}

const fn three() -> u8 {
    3
}

/// Whether `replies` is lower than the keyspace's `r`, so that a page may lack rows; `None` stands
/// for the keyspace's own value.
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

impl From<&KeyspaceInfo> for KeyspaceDocument {
    fn from(info: &KeyspaceInfo) -> Self {
        Self { name: info.name.to_string(), id: info.id.to_string(), settings: info.into() }
    }
}

impl From<&KeyspaceInfo> for KeyspaceSettings {
    fn from(info: &KeyspaceInfo) -> Self {
        let ReplicationClass { n, r, w, .. } = info.spec.class;
        Self {
            spec: KeyspaceSpec { class: ReplicationClass::new(n, r, w), ..info.spec },
            area: info.area.clone(),
        }
    }
}

impl From<KeyspaceSettings> for SettingsMembers {
    fn from(KeyspaceSettings { spec, area }: KeyspaceSettings) -> Self {
        let consistent_regions = area.as_ref().and_then(|area| area.consistent_regions.clone());
        let (area, regions, confined) =
            area.map(|area| (area.name, area.regions, area.is_confined)).unwrap_or_default();
        let size = |size| if size == 0 { Size::Majority } else { Size::Count(size) };
        let (conflict, consistent) = match spec.kind {
            KeyspaceKind::Merging { conflict, .. } => (Some(conflict), false),
            KeyspaceKind::Consistent => (None, true),
        };
        Self {
            n: spec.class.n,
            r: size(spec.class.r),
            w: size(spec.class.w),
            layout: spec.layout,
            conflict,
            consistent,
            quorum: spec.quorum(),
            ttl: spec.ttl_s(),
            ttl_max: spec.ttl_max_s(),
            no_dictionary: spec.no_dictionary,
            level: spec.level,
            regions,
            area,
            confined,
            consistent_regions,
        }
    }
}

impl TryFrom<SettingsMembers> for KeyspaceSettings {
    type Error = &'static str;

    fn try_from(settings: SettingsMembers) -> Result<Self, Self::Error> {
        let size = |size| match size {
            Size::Count(count) => count,
            Size::Majority => 0,
        };
        let SettingsMembers {
            layout, quorum, ttl: ttl_s, ttl_max: ttl_max_s, no_dictionary, ..
        } = settings;
        let kind = match (settings.consistent, settings.conflict) {
            (false, Some(conflict)) => KeyspaceKind::Merging { conflict, quorum, ttl_max_s },
            (false, None) => return Err("set either `conflict` or `consistent`"),
            (true, None) if (quorum, ttl_max_s) == (QuorumMode::Strict, None) => {
                KeyspaceKind::Consistent
            }
            (true, _) => {
                return Err("`consistent` cannot be used with `conflict`, `quorum` or `ttl_max`");
            }
        };

        let class = ReplicationClass::new(settings.n, size(settings.r), size(settings.w));
        let SettingsMembers {
            level,
            regions,
            area: name,
            confined: is_confined,
            consistent_regions,
            ..
        } = settings;
        let is_placed = !regions.is_empty() || !name.is_empty();
        if is_confined && !is_placed {
            return Err("`confined` needs `regions`");
        }
        if consistent_regions.is_some() && !is_placed {
            return Err("`consistent_regions` needs `regions`");
        }
        let spec = KeyspaceSpec { class, layout, kind, no_dictionary, ttl_s, level };
        Ok(Self {
            spec,
            area: is_placed.then_some(Area { name, regions, is_confined, consistent_regions }),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_name_one_kind_and_only_what_it_allows() {
        let read = |members: &str| {
            serde_json::from_str::<KeyspaceSettings>(&format!("{{{members}}}")).ok()
        };
        assert_eq!(read(r#""consistent":true"#).unwrap().spec.kind, KeyspaceKind::Consistent);
        assert_eq!(read(r#""consistent":true,"ttl":1"#).unwrap().spec.ttl_s, Some(1));
        assert_eq!([r#""consistent":false"#, r#""conflict":"refuse""#].map(read), [None, None]);
        for other in
            [r#""conflict":"lww""#, r#""quorum":"sloppy""#, r#""ttl_max":1"#, r#""confined":true"#]
        {
            assert_eq!(read(&format!(r#""consistent":true,{other}"#)), None);
        }
    }
}
