//! Ids and numbers as separate types, so that two `u64` values cannot be confused.
//!
//! Text form: lower-case hex, fixed width.
//! Sources: docs/design/data-model.md#actors, docs/design/security.md#the-cluster-secret,
//! docs/design/storage.md#write-ahead-log.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::time::Day;

macro_rules! hex_u64 {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:016x}", self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}({self})", stringify!($name))
            }
        }
    };
}

hex_u64! {
    /// Id of a node: the first 64 bits of blake3(cluster id, node name). It stays the same when the
    /// node's data is deleted.
    NodeId
}
hex_u64! {
    /// Id of a keyspace, which is never used again. A keyspace that is created again under the same
    /// name has another id.
    KeyspaceId
}
hex_u64! {
    /// Id of an index within its keyspace: the first 64 bits of blake3 over its definition.
    IndexId
}
hex_u64! {
    /// Id of a credential: the first 64 bits of the hash of a token or public key.
    CredentialId
}
hex_u64! {
    /// Id of a cluster: the first 64 bits of blake3(cluster secret, cluster name).
    ClusterId
}
hex_u64! {
    /// Id of a layout: the first 64 bits of blake3 over its canonical bytes.
    LayoutId
}
hex_u64! {
    /// Fingerprint of what a node knows of layouts, retirements, incarnations and votes. Equal
    /// views have equal ids.
    ViewId
}
hex_u64! {
    /// Fingerprint of a node's whole cluster metadata, including keyspaces. Equal states have equal
    /// ids.
    MetadataId
}

/// The party that work is charged to: a credential, and one of its subjects
/// (docs/operations/tenants.md).
///
/// Tenants are compared by credential and then by subject. The weight is not compared.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Tenant {
    /// The first 64 bits of blake3 over the credential's name.
    pub credential: u64,
    /// The same for the user that a signed token names; otherwise 0.
    pub subject: u64,
    /// The credential's weight. It travels with the work, so that no queue has to look it up.
    pub weight: u16,
}

impl Tenant {
    /// A node's own work, such as repair.
    pub const BACKGROUND: Self = Self::of(0);
    /// Holders of the cluster secret, and all clients while access control is off.
    pub const OPERATOR: Self = Self::of(u64::MAX);
    /// The default weight.
    pub const WEIGHT: u16 = 100;

    /// Returns the tenant of a credential without subjects, with the default weight.
    #[must_use]
    pub const fn of(credential: u64) -> Self {
        Self { credential, subject: 0, weight: Self::WEIGHT }
    }

    /// Returns the tenant with these names, with the default weight.
    #[must_use]
    pub fn named(credential: &str, subject: Option<&str>) -> Self {
        let hash = |name: &str| {
            u64::from_be_bytes(
                *blake3::hash(name.as_bytes())
                    .as_bytes()
                    .first_chunk()
                    .expect("a hash has 32 bytes"),
            )
        };
        Self { subject: subject.map_or(0, hash), ..Self::of(hash(credential)) }
    }

    /// Returns the range of all tenants with the same credential.
    #[must_use]
    pub const fn credential_range(self) -> std::ops::RangeInclusive<Self> {
        Self { subject: 0, ..self }..=Self { subject: u64::MAX, ..self }
    }
}

/// Returns the tenant of the token with this name.
impl From<&str> for Tenant {
    fn from(name: &str) -> Self {
        Self::named(name, None)
    }
}

/// Work without a client is the node's own.
impl From<Option<Self>> for Tenant {
    #[inline]
    fn from(tenant: Option<Self>) -> Self {
        tenant.unwrap_or(Self::BACKGROUND)
    }
}

impl PartialEq for Tenant {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        (self.credential, self.subject) == (other.credential, other.subject)
    }
}

impl Eq for Tenant {}

impl Ord for Tenant {
    #[inline]
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.credential, self.subject).cmp(&(other.credential, other.subject))
    }
}

impl PartialOrd for Tenant {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl std::hash::Hash for Tenant {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        state.write_u64(self.credential.wrapping_add(self.subject));
    }
}

/// A source of events: a store (bit 63 clear) or a client session (bit 63 set). Every actor ends on
/// a day.
///
/// The next 15 bits of a session are its expiry day (days since 1970-01-01), the low 48 bits are
/// random. The low 63 bits of a store's incarnation are random; it is drawn when the store is
/// created, and no other store uses it. A store writes under a new actor each day: see
/// `Actor::until`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Actor(pub u64);

impl KeyspaceId {
    /// The bits that tell a keyspace with `delete_wins`, and their value there. A store counts and
    /// schedules each row by its key and content alone, also before it has the cluster metadata.
    const TAG_BITS: u64 = 0xffff << 28;
    const DELETE_WINS_TAG: u64 = 0xde1e << 28;

    /// Returns whether this is the id of a keyspace with `Conflict::DeleteWins`.
    #[must_use]
    pub const fn is_delete_wins(self) -> bool {
        self.0 & Self::TAG_BITS == Self::DELETE_WINS_TAG
    }

    /// Turns a random id into one for a keyspace with `Conflict::DeleteWins`.
    #[must_use]
    pub const fn with_delete_wins(self) -> Self {
        Self(self.0 & !Self::TAG_BITS | Self::DELETE_WINS_TAG)
    }
}

impl Actor {
    /// Days after its expiry day on which the operations of a session are still accepted, so that
    /// they can be repeated.
    pub const REPEAT_DAYS: u16 = 7;
    /// Days after the day of its grant on which a session may bind operations.
    pub const BIND_DAYS: u16 = 2;

    const SESSION: u64 = 1 << 63;
    const DAY_SHIFT: u32 = 48;
    /// The half of a session's random bits that its successors keep. With fewer, unrelated sessions
    /// would often look related. With more, two successors would too often be equal.
    const FAMILY: u64 = 0xffff_ff00_0000;
    /// The low byte of an actor that `until` has made.
    const DATED: u64 = 0xda;
    /// The high half of an actor that `sum` has made.
    const SUM: u64 = 1 << 32;

    /// Creates a store incarnation from random bits; clears bit 63.
    #[must_use]
    pub const fn incarnation(random: u64) -> Self {
        Self(random & !Self::SESSION)
    }

    /// Creates a session that expires at the end of `expiry_day` (days since 1970-01-01, 15 bits),
    /// from 48 random bits.
    #[must_use]
    pub const fn session(expiry_day: u16, random: u64) -> Self {
        Self(Self::SESSION | ((expiry_day as u64 & 0x7fff) << 48) | (random & 0xffff_ffff_ffff))
    }

    /// Creates a session like `session`, in the family that the random bits of `family` name.
    #[must_use]
    pub const fn in_family(expiry_day: u16, family: u64, random: u64) -> Self {
        Self::session(expiry_day, family & Self::FAMILY | random & !Self::FAMILY)
    }

    /// Returns whether two actors are sessions of one *family*, as those of a browser's store are.
    /// One in 16 million pairs of other sessions looks so by chance.
    #[must_use]
    pub const fn is_related_to(self, other: Self) -> bool {
        self.is_session() && other.is_session() && (self.0 ^ other.0) & Self::FAMILY == 0
    }

    /// Returns whether this is a client session, not a store incarnation.
    #[must_use]
    pub const fn is_session(self) -> bool {
        self.0 & Self::SESSION != 0
    }

    /// Returns the last day (since 1970-01-01) on which this session is valid; `None` for a store
    /// incarnation.
    #[must_use]
    pub const fn expiry_day(self) -> Option<u16> {
        if self.is_session() { Some(self.day_bits()) } else { None }
    }

    /// Returns the actor under which this incarnation makes writes that are accepted until
    /// `last_day`. It has the day in the place of a session's, 40 bits of the incarnation, and a
    /// fixed low byte.
    #[must_use]
    pub const fn until(self, last_day: Day) -> Self {
        Self(
            (last_day.0 as u64 & 0x7fff) << Self::DAY_SHIFT
                | self.0 & 0xffff_ffff_ff00
                | Self::DATED,
        )
    }

    /// Returns the actor that takes the place of this one after `losses_count` losses of rows.
    #[must_use]
    pub const fn after_losses(self, losses_count: u64) -> Self {
        Self(self.0 ^ (losses_count << u8::BITS))
    }

    /// Returns whether this actor is `process`, or probably one that `after_losses` and `until`
    /// have made of it.
    #[must_use]
    pub const fn is_of(self, process: Self) -> bool {
        self.0 == process.0 || (self.0 ^ process.until(Day(self.day_bits())).0) & !0xff_ff00 == 0
    }

    /// Returns the last day on which writes of this actor are accepted. An actor that names no day
    /// ends on day 1.
    #[must_use]
    pub fn last_day(self) -> Day {
        let day = if self.is_session() {
            Day(self.day_bits()).plus(Self::REPEAT_DAYS)
        } else if let Some((_, through)) = self.summed_days() {
            through
        } else if self.0 & 0xff == Self::DATED {
            Day(self.day_bits())
        } else {
            Day::NONE
        };
        day.max(Day(1))
    }

    /// Returns whether the actor's last day is `day` or an earlier one.
    #[must_use]
    pub fn has_ended_by(self, day: Day) -> bool {
        !day.is_none() && self.last_day() <= day
    }

    /// Returns the name of the counter cell that sums the cells of all actors that ended from
    /// `since` through `through`. Such names are in the order of `through`.
    #[must_use]
    pub const fn sum(since: Day, through: Day) -> Self {
        Self(Self::SUM | (through.0 as u64) << 16 | since.0 as u64)
    }

    /// Returns the days that were passed to `sum`; `None` for all other actors.
    #[must_use]
    pub const fn summed_days(self) -> Option<(Day, Day)> {
        let days = (Day((self.0 & 0xffff) as u16), Day((self.0 >> 16 & 0xffff) as u16));
        if self.0 >> 32 << 32 == Self::SUM { Some(days) } else { None }
    }

    const fn day_bits(self) -> u16 {
        (self.0 >> Self::DAY_SHIFT & 0x7fff) as u16
    }
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Actor({self})")
    }
}

/// Log sequence number: the number of a record in the write-ahead log of one node. It always grows,
/// and skips some numbers at each start.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Lsn(pub u64);

/// Identifies one of the open requests of a connection, or of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RequestId(pub u64);

/// How often a store lost or gave up one partition and got it back. Acknowledgements contain it
/// together with the incarnation.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct RefillCount(pub u32);

/// Keyspaces with equal classes share partitions: an area, `n` replicas, and the quorum sizes
/// chosen at creation.
///
/// `r` and `w` are 0 if the keyspace uses a majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReplicationClass {
    /// Replicas of each key.
    pub n: u8,
    /// Replies that a read waits for; 0 for a majority of the replicas.
    pub r: u8,
    /// Acknowledgements that a write waits for; 0 for a majority of the replicas.
    pub w: u8,
    /// The number of the area; 0 for the default one. The node that creates a keyspace sets it.
    #[serde(default)]
    pub area: u8,
    /// Whether the numbers count over the whole area, as for consistent keyspaces, and not in each
    /// region. The node sets it, too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_spread: bool,
}

impl ReplicationClass {
    const SPREAD: u8 = 0x40;

    /// Creates a class in the default area.
    #[must_use]
    pub const fn new(n: u8, r: u8, w: u8) -> Self {
        Self { n, r, w, area: 0, is_spread: false }
    }

    /// Returns the bytes that begin a row key. `n`, `r` and `w` are at most 15, so their high bits
    /// take the other fields.
    #[inline]
    #[must_use]
    pub const fn to_bytes(self) -> [u8; 3] {
        [
            self.n | if self.is_spread { Self::SPREAD } else { 0 },
            self.r | (self.area & 0xf0),
            self.w | (self.area << 4),
        ]
    }

    /// Reverses `to_bytes`.
    #[inline]
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 3]) -> Self {
        let [n, r, w] = bytes;
        Self {
            n: n & !Self::SPREAD,
            r: r & 0xf,
            w: w & 0xf,
            area: (r & 0xf0) | (w >> 4),
            is_spread: n & Self::SPREAD != 0,
        }
    }

    /// Returns whether a write that waits for `w` acknowledgements asks for fewer than this class
    /// promises with `n` replicas.
    #[must_use]
    pub const fn is_weak_write(self, w: u8) -> bool {
        if self.w == 0 { w <= self.n / 2 } else { w < self.w }
    }
}

/// Orders as row keys do.
impl Ord for ReplicationClass {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.to_bytes().cmp(&other.to_bytes())
    }
}

impl PartialOrd for ReplicationClass {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

/// Formats as `n=3 r=majority w=1`, after `area=7` and `spread` if they apply.
impl fmt::Display for ReplicationClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { n, r, w, area, is_spread } = self;
        if *area != 0 {
            write!(f, "area={area} ")?;
        }
        if *is_spread {
            f.write_str("spread ")?;
        }
        write!(f, "n={n}")?;
        [("r", r), ("w", w)].into_iter().try_for_each(|(name, count)| match count {
            0 => write!(f, " {name}=majority"),
            _ => write!(f, " {name}={count}"),
        })
    }
}

/// One part of a replication class's hash space. `index` is in `0..PARTITIONS_COUNT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Partition {
    /// The replication class.
    pub class: ReplicationClass,
    /// Number of the part.
    pub index: u16,
}

/// Orders by class, and then by index. Comparing one number needs no branches.
impl Ord for Partition {
    #[inline]
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        let number = |&Self { class, index }: &Self| {
            let [first, second, third] = class.to_bytes();
            u64::from(u32::from_be_bytes([0, first, second, third])) << u16::BITS | u64::from(index)
        };
        number(self).cmp(&number(other))
    }
}

impl PartialOrd for Partition {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

/// Partitions per class: a power of two, which never changes (docs/design/layouts.md#partitions).
pub const PARTITIONS_COUNT: u16 = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_area_fits_into_the_bytes_of_a_class() {
        assert_eq!(ReplicationClass::new(3, 2, 1).to_bytes(), [3, 2, 1]);
        for area in 0..=u8::MAX {
            let class =
                ReplicationClass { area, is_spread: area > 99, ..ReplicationClass::new(15, 15, 1) };
            assert_eq!(ReplicationClass::from_bytes(class.to_bytes()), class);
        }
    }

    #[test]
    fn a_session_keeps_its_expiry_day_and_an_incarnation_has_none() {
        assert_eq!(Actor::session(20_777, u64::MAX).expiry_day(), Some(20_777));
        assert_eq!(Actor::incarnation(u64::MAX).expiry_day(), None);
        assert!(!Actor::incarnation(u64::MAX).is_session());
    }

    #[test]
    fn every_kind_of_actor_has_a_last_day() {
        let store = Actor::incarnation(u64::MAX);
        let dated = store.until(Day(20_777));
        assert_eq!(Actor::session(20_777, 1).last_day(), Day(20_784));
        assert_eq!(
            [dated, Actor::sum(Day(3), Day(9)), store].map(Actor::last_day),
            [Day(20_777), Day(9), Day(1)]
        );
        assert!(dated.is_of(store) && !dated.is_of(Actor::incarnation(1)) && !dated.is_session());
        assert!(store.after_losses(3).until(Day(9)).is_of(store));
        assert!(store.has_ended_by(Day(1)) && !store.has_ended_by(Day::NONE));
    }
}
