//! Regions: where a keyspace is stored, how many regions a request waits for, and how far they lag.
//!
//! Shape: a node is in one region. A keyspace belongs to one *area* for ever, whose list of regions
//! can change. The empty name stands for the region of the nodes that name none.
//! Source: docs/design/regions.md.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::address::KeyspaceName;
use crate::error::RequestError;
use crate::id::NodeId;

/// The regions in which a request needs its quorum. In a keyspace with one region, all levels are
/// the same.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// The coordinator's region, or the keyspace's first one if the coordinator is outside of them.
    #[default]
    Local,
    /// That region, and with it a majority of the keyspace's regions.
    Global,
    /// Every region of the keyspace.
    Each,
}

impl Level {
    /// Returns how many of a keyspace's regions need a quorum, the coordinator's included.
    #[must_use]
    pub const fn regions_needed(self, regions_count: usize) -> usize {
        match self {
            Self::Local => 1,
            Self::Global => regions_count / 2 + 1,
            Self::Each => regions_count,
        }
    }

    /// Returns whether this is the default level.
    #[must_use]
    pub const fn is_local(&self) -> bool {
        matches!(self, Self::Local)
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Local => "local",
            Self::Global => "global",
            Self::Each => "each",
        })
    }
}

impl FromStr for Level {
    type Err = RequestError;

    fn from_str(text: &str) -> Result<Self, RequestError> {
        match text {
            "local" => Ok(Self::Local),
            "global" => Ok(Self::Global),
            "each" => Ok(Self::Each),
            _ => Err(RequestError::BadRequest {
                reason: "`level` must be `local`, `global` or `each`".into(),
            }),
        }
    }
}

/// A named list of regions, in which keyspaces are stored.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Area {
    /// The name; usually that of its only keyspace.
    pub name: String,
    /// At most `REGIONS_COUNT_MAX`. The first one serves the nodes outside, and proposes first.
    pub regions: Vec<String>,
    /// Whether nodes outside of these regions refuse requests for its data, with `wrong_region`.
    pub is_confined: bool,
    /// Those of the `regions` that store the consistent keyspaces; `None` for all, in their order.
    /// A majority of all replicas decides each write, so a second region would only add a way to
    /// fail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consistent_regions: Option<Vec<String>>,
}

impl Area {
    /// The name of area 0, which has the keyspaces that name no regions.
    pub const DEFAULT: &'static str = "default";

    /// Creates an area that is not confined: `Area::new("shop", ["eu", "us"])`.
    #[must_use]
    pub fn new(
        name: impl Into<String>,
        regions: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        Self {
            name: name.into(),
            regions: regions.into_iter().map(Into::into).collect(),
            is_confined: false,
            consistent_regions: None,
        }
    }

    /// Returns the regions that store the consistent keyspaces, or those that merge.
    #[must_use]
    pub fn regions_for(&self, is_consistent: bool) -> &[String] {
        self.consistent_regions.as_deref().filter(|_| is_consistent).unwrap_or(&self.regions)
    }

    /// Returns the area with other regions. The consistent keyspaces stay in those that they have.
    /// If none is left, they move to the first one.
    #[must_use]
    pub fn with_regions(&self, regions: Vec<String>) -> Self {
        let mut home = self.regions_for(true).to_vec();
        home.retain(|region| regions.contains(region));
        if home.is_empty() {
            home.extend(regions.first().cloned());
        }
        Self { regions, ..self.clone() }.with_consistent_regions(home)
    }

    /// Returns the area with its consistent keyspaces in these regions.
    #[must_use]
    pub fn with_consistent_regions(self, regions: Vec<String>) -> Self {
        Self { consistent_regions: (regions != self.regions).then_some(regions), ..self }
    }

    /// Returns a new area in which consistent keyspaces do not depend on both of two regions.
    #[must_use]
    pub fn avoiding_two_regions(self) -> Self {
        match (&self.regions[..], &self.consistent_regions) {
            ([home, _], None) => Self { consistent_regions: Some(vec![home.clone()]), ..self },
            _ => self,
        }
    }

    /// Returns whether the area has this region.
    #[must_use]
    pub fn lists(&self, region: &str) -> bool {
        self.regions.iter().any(|listed| listed == region)
    }
}

/// Asks the nodes to prove that all earlier writes have reached the other regions.
///
/// Anti-entropy passes (*walks*) compare only owners. So first ask without a sync, until one
/// response shows that no node of `from` has hints. Then repeat one sync, until one response shows
/// that each of these nodes has an `unsynced_count` of 0.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionSync {
    /// A random number. A node counts only walks that began after it first saw this number.
    pub id: u64,
    /// Only the writes that this region has; `None` for all.
    pub from: Option<String>,
}

/// One node's report on the other regions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionView {
    /// The node.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Its region.
    pub region: String,
    /// One for each other region; `None` if the node did not respond in time.
    pub links: Option<Vec<RegionLink>>,
}

/// The replication from one node to another region.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionLink {
    /// The other region.
    pub to: String,
    /// The shortest round trip to one of its nodes in µs; `None` if none can be reached.
    pub round_trip_us: Option<u32>,
    /// Age of the oldest write that it has not confirmed; `None` while that is unknown, as after a
    /// restart.
    pub lag_ms: Option<u64>,
    /// Seconds within which every shared partition was compared with it; `None` if one never was.
    pub compared_s: Option<u64>,
    /// Walks that the request's `RegionSync` still waits for; 0 without one.
    pub unsynced_count: u64,
    /// Whether the node may have undelivered hints, whose writes no walk finds.
    pub has_hints: bool,
}

/// Checks the name of a region or an area.
///
/// # Errors
/// `BadRequest`, unless it is 1 to 64 of `a-z 0-9 _ -`.
pub fn check_name(name: &str) -> Result<(), RequestError> {
    KeyspaceName::new(name).map(drop).map_err(|_| RequestError::BadRequest {
        reason: format!(
            "invalid name of a region or area `{name:.64}`: use 1 to 64 of a-z 0-9 _ -"
        ),
    })
}

/// Most regions of an area. With 15 replicas in each, the number of acks still fits into a byte.
pub const REGIONS_COUNT_MAX: usize = 16;
