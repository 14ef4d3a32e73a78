//! Times as whole milliseconds since 1970 in UTC, which is what `Date.now()` gives in JavaScript.
#![allow(
    clippy::disallowed_types,
    reason = "it converts the times of applications, and reads no clock"
)]

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

/// A time that is stored as whole milliseconds since 1970. A finer part is dropped.
///
/// ```
/// # use std::time::{Duration, UNIX_EPOCH};
/// # use shoal_client::adapters::Millis;
/// let time = UNIX_EPOCH + Duration::from_micros(1_500_900);
/// assert_eq!(serde_json::to_string(&Millis(time))?, "1500");
/// # Ok::<(), serde_json::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Millis<T>(pub T);

/// The types that [`Millis`] and [`millis`] take. Implement it for the times of other crates.
pub trait Timestamp: Sized {
    /// Returns the milliseconds since 1970, rounded down; `None` beyond 64 bits.
    fn to_millis(&self) -> Option<i64>;
    /// Does the reverse; `None` beyond the range of the type.
    fn from_millis(millis: i64) -> Option<Self>;
}

impl<T: Timestamp> Serialize for Millis<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        millis::serialize(&self.0, serializer)
    }
}

impl<'de, T: Timestamp> Deserialize<'de> for Millis<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let time = T::from_millis(i64::deserialize(deserializer)?);
        time.map(Self).ok_or_else(|| de::Error::custom(OUT_OF_RANGE))
    }
}

/// Stores a field as [`Millis`] does: `#[serde(with = "millis")]`.
pub mod millis {
    use super::{Deserialize, Deserializer, Millis, OUT_OF_RANGE, Serializer, Timestamp, ser};

    #[doc(hidden)]
    pub fn serialize<T: Timestamp, S: Serializer>(time: &T, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_i64(time.to_millis().ok_or_else(|| ser::Error::custom(OUT_OF_RANGE))?)
    }

    #[doc(hidden)]
    pub fn deserialize<'de, T: Timestamp, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
        Millis::deserialize(from).map(|Millis(time)| time)
    }

    /// The same for an `Option`: `#[serde(with = "millis::option", default)]`.
    pub mod option {
        use super::{Deserialize, Deserializer, Millis, Serializer, Timestamp};

        #[doc(hidden)]
        pub fn serialize<T: Timestamp + Clone, S: Serializer>(
            time: &Option<T>,
            to: S,
        ) -> Result<S::Ok, S::Error> {
            serde::Serialize::serialize(&time.clone().map(Millis), to)
        }

        #[doc(hidden)]
        pub fn deserialize<'de, T: Timestamp, D: Deserializer<'de>>(
            from: D,
        ) -> Result<Option<T>, D::Error> {
            Ok(Option::deserialize(from)?.map(|Millis(time)| time))
        }
    }
}

impl Timestamp for SystemTime {
    fn to_millis(&self) -> Option<i64> {
        let nanos = match self.duration_since(UNIX_EPOCH) {
            Ok(after) => i128::try_from(after.as_nanos()).ok()?,
            Err(before) => -i128::try_from(before.duration().as_nanos()).ok()?,
        };
        nanos.div_euclid(NANOS_PER_MILLI).try_into().ok()
    }

    fn from_millis(millis: i64) -> Option<Self> {
        let distance = Duration::from_millis(millis.unsigned_abs());
        if millis < 0 { UNIX_EPOCH.checked_sub(distance) } else { UNIX_EPOCH.checked_add(distance) }
    }
}

#[cfg(feature = "chrono")]
impl Timestamp for chrono::DateTime<chrono::Utc> {
    fn to_millis(&self) -> Option<i64> {
        Some(self.timestamp_millis())
    }

    fn from_millis(millis: i64) -> Option<Self> {
        Self::from_timestamp_millis(millis)
    }
}

/// The offset is not stored, and a time is read in UTC.
#[cfg(feature = "time")]
impl Timestamp for time::OffsetDateTime {
    fn to_millis(&self) -> Option<i64> {
        self.unix_timestamp_nanos().div_euclid(NANOS_PER_MILLI).try_into().ok()
    }

    fn from_millis(millis: i64) -> Option<Self> {
        Self::from_unix_timestamp_nanos(i128::from(millis) * NANOS_PER_MILLI).ok()
    }
}

const NANOS_PER_MILLI: i128 = 1_000_000;
const OUT_OF_RANGE: &str = "the time is out of range";

#[cfg(test)]
mod tests {
    use super::*;

    fn agrees_with_javascript<T: Timestamp>() {
        for json in ["-1", "0", "1798804800500"] {
            let time: Millis<T> = serde_json::from_str(json).unwrap();
            assert_eq!(serde_json::to_string(&time).unwrap(), json);
        }
    }

    #[test]
    fn all_types_of_time_have_one_stored_form() {
        agrees_with_javascript::<SystemTime>();
        #[cfg(feature = "chrono")]
        agrees_with_javascript::<chrono::DateTime<chrono::Utc>>();
        #[cfg(feature = "time")]
        agrees_with_javascript::<time::OffsetDateTime>();
        assert_eq!((UNIX_EPOCH - Duration::from_nanos(1)).to_millis(), Some(-1));
    }
}
