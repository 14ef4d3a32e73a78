//! How far away a node is, in steps that are coarse enough to leave equally distant nodes equal.
//!
//! Source: docs/design/requests.md#nearest-replicas.

use std::time::Duration;

/// The distance of a node. Four steps double the round trip.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Distance(u32);

impl Distance {
    /// The distance of all nodes in one region.
    pub const NEAR: Self = Self(0);

    /// Returns the distance of a node whose shortest round trip takes this long.
    #[must_use]
    pub fn of(round_trip: Duration) -> Self {
        if round_trip < FAR_FROM {
            return Self::NEAR;
        }

        // A logarithmic scale: the position of the highest bit, refined by the next two bits.
        let micros = round_trip.as_micros();
        let doublings = micros.ilog2();
        Self(4 * doublings + (micros >> (doublings - 2) & 3) as u32)
    }

    /// Returns the shortest round trip of this distance; 0 for a near node.
    #[must_use]
    pub const fn round_trip(self) -> Duration {
        Duration::from_micros(if self.0 == 0 {
            0
        } else {
            (4 + self.0 as u64 % 4) << (self.0 / 4 - 2)
        })
    }
}

/// The shortest round trip that counts as far. Guess: twice that between the zones of one cloud
/// region. With a smaller value, nodes of one region would get different distances. With a larger
/// one, a nearby region would count as local.
const FAR_FROM: Duration = Duration::from_millis(4);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn similar_round_trips_are_equal_and_one_that_is_a_quarter_longer_is_farther() {
        let of = |micros| Distance::of(Duration::from_micros(micros));
        assert_eq!([of(0), of(3_900)], [Distance::NEAR; 2]);
        assert_eq!(of(78_000), of(81_000));
        assert!((3_200..400_000).step_by(4).all(|micros| of(micros) < of(micros * 5 / 4)));
    }
}
