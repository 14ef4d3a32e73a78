//! The rows of groups that this node has read lately.
//!
//! Shape: the oldest rows are dropped when they are too old or too many. That only costs a read.
//! Invariant: the age of a row counts from the start of its read, by the clock that shows more. The
//! monotonic clock stands still while a machine is suspended, and the wall clock can be set back.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_protocol::group::Group;
use shoal_protocol::policy::GroupId;
use shoal_protocol::time::Now;
use shoal_storage::invariants::{Violation, ensure_count};

use crate::quorum::ClusterView;
use crate::rules::Rule;

#[derive(Debug, Default)]
pub(super) struct GroupCache {
    rows: BTreeMap<GroupId, CachedGroup>,
    /// The groups by the number of their read.
    order: BTreeMap<u64, GroupId>,
    bytes: usize,
}

#[derive(Debug)]
pub(super) struct CachedGroup {
    /// `None` if the group is absent, deleted or malformed.
    pub(super) group: Option<Group>,
    /// The read began after all requests with lower numbers had arrived.
    pub(super) number: u64,
    pub(super) began: Now,
}

/// The time in which a cached row allows requests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Validity {
    pub(super) began: Now,
    pub(super) lifetime: Duration,
}

impl Validity {
    /// Returns how much longer the row may allow requests.
    pub(crate) fn left(self, cluster: ClusterView<'_>) -> Duration {
        let monotonic_age = cluster.now.instant.since(self.began.instant);
        let wall_age =
            Duration::from_millis(cluster.own_time().wall.0.saturating_sub(self.began.wall.0));
        let ages = [
            (monotonic_age, Rule::GroupsAgeByMonotonicClock),
            (wall_age, Rule::GroupsAgeByWallClock),
        ];
        let age = ages.into_iter().filter(|(_, rule)| !rule.is_broken()).map(|(age, _)| age).max();
        self.lifetime.saturating_sub(age.unwrap_or_default())
    }
}

impl CachedGroup {
    fn bytes(&self) -> usize {
        ROW_BYTES + self.group.as_ref().map_or(0, |group| group.members.len() * MEMBER_BYTES)
    }
}

impl GroupCache {
    pub(super) fn get(&self, id: GroupId) -> Option<&CachedGroup> {
        self.rows.get(&id)
    }

    pub(super) fn insert(&mut self, id: GroupId, mut row: CachedGroup) {
        if let Some(group) = &mut row.group {
            group.invitations.clear();
            group.removed = Vec::new();
        }
        self.remove(id);
        while let Some((_, &oldest)) = self.order.first_key_value()
            && (self.bytes + row.bytes() > BYTES_MAX
                || self.rows[&oldest].began.instant + KEPT_FOR < row.began.instant)
        {
            self.remove(oldest);
        }
        self.bytes += row.bytes();
        self.order.insert(row.number, id);
        self.rows.insert(id, row);
    }

    pub(super) fn remove(&mut self, id: GroupId) {
        if let Some(row) = self.rows.remove(&id) {
            self.order.remove(&row.number);
            self.bytes -= row.bytes();
        }
    }

    pub(super) fn check_invariants(&self) -> Result<(), Violation> {
        ensure_count("cached groups", self.order.len(), self.rows.len())?;
        ensure_count(
            "bytes of cached groups",
            self.bytes,
            self.rows.values().map(CachedGroup::bytes).sum(),
        )
    }
}

/// Memory of the cache: about 7,000 groups of ten members.
const BYTES_MAX: usize = 16 << 20;
/// Estimated memory of a row without members, and of each member.
const ROW_BYTES: usize = 1 << 10;
pub(super) const MEMBER_BYTES: usize = 128;
/// How long a row stays in the cache. An expired row allows nothing, but still tells which callers
/// were members, and so can pay for the next read.
const KEPT_FOR: Duration = Duration::from_secs(3_600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_cache_drops_its_oldest_rows() {
        let mut cache = GroupCache::default();
        let count = (BYTES_MAX / ROW_BYTES) as u64;
        let id = |number| GroupId(u128::from(number).to_le_bytes());
        for number in 0..=count {
            cache.insert(id(number), CachedGroup { group: None, number, began: Now::default() });
        }
        assert_eq!(
            [0, 1, count].map(|number| cache.get(id(number)).is_some()),
            [false, true, true]
        );
        assert_eq!(cache.check_invariants(), Ok(()));
    }
}
