//! Money as a whole number of its smallest unit. Every language reads that exactly, and concurrent
//! patches can add to it.

use rust_decimal::Decimal;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

/// An amount that is stored as a whole number, with `DIGITS` digits after the point: 2 for cents,
/// 0 for yen, 6 for micros. An amount with more digits is refused, and never rounded.
///
/// ```
/// # use rust_decimal::Decimal;
/// # use shoal_client::adapters::MinorUnits;
/// let price = MinorUnits::<3>(Decimal::new(125, 2));
/// assert_eq!(serde_json::to_string(&price)?, "1250");
/// # Ok::<(), serde_json::Error>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MinorUnits<const DIGITS: u32>(pub Decimal);

/// An amount that is stored as whole cents: [`MinorUnits`] with two digits.
///
/// ```
/// # use rust_decimal::Decimal;
/// # use shoal_client::adapters::Cents;
/// assert_eq!(serde_json::to_string(&Cents(Decimal::new(125, 1)))?, "1250");
/// assert!(serde_json::to_string(&Cents(Decimal::new(12_505, 3))).is_err());
/// # Ok::<(), serde_json::Error>(())
/// ```
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Cents(#[serde(with = "cents")] pub Decimal);

impl<const DIGITS: u32> Serialize for MinorUnits<DIGITS> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let amount = self.0.normalize();
        let Some(missing_digits) = DIGITS.checked_sub(amount.scale()) else {
            let reason = format!("the amount has more than {DIGITS} decimal places; round it");
            return Err(ser::Error::custom(reason));
        };
        let factor = 10_i128.checked_pow(missing_digits);
        let units = factor.and_then(|factor| amount.mantissa().checked_mul(factor));
        let units = units.and_then(|units| i64::try_from(units).ok());
        serializer
            .serialize_i64(units.ok_or_else(|| ser::Error::custom("the amount is too large"))?)
    }
}

impl<'de, const DIGITS: u32> Deserialize<'de> for MinorUnits<DIGITS> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let units = i64::deserialize(deserializer)?;
        Decimal::try_new(units, DIGITS).map(Self).map_err(de::Error::custom)
    }
}

/// Stores a field as [`Cents`] does: `#[serde(with = "cents")]`.
pub mod cents {
    use super::{Decimal, Deserialize, Deserializer, MinorUnits, Serialize, Serializer};

    #[doc(hidden)]
    pub fn serialize<S: Serializer>(amount: &Decimal, to: S) -> Result<S::Ok, S::Error> {
        MinorUnits::<2>(*amount).serialize(to)
    }

    #[doc(hidden)]
    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Decimal, D::Error> {
        MinorUnits::<2>::deserialize(from).map(|units| units.0)
    }

    /// The same for an `Option`: `#[serde(with = "cents::option", default)]`.
    pub mod option {
        use super::{Decimal, Deserialize, Deserializer, MinorUnits, Serialize, Serializer};

        #[doc(hidden)]
        pub fn serialize<S: Serializer>(
            amount: &Option<Decimal>,
            to: S,
        ) -> Result<S::Ok, S::Error> {
            amount.map(MinorUnits::<2>).serialize(to)
        }

        #[doc(hidden)]
        pub fn deserialize<'de, D: Deserializer<'de>>(
            from: D,
        ) -> Result<Option<Decimal>, D::Error> {
            Ok(Option::<MinorUnits<2>>::deserialize(from)?.map(|units| units.0))
        }
    }
}
