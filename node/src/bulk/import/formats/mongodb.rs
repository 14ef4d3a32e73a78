//! Converts MongoDB's Extended JSON, such as `{"n":{"$numberInt":"1"}}`, into plain JSON.
//!
//! Shape: numbers become numbers, ids and binary values texts. Dates become texts of one width in
//! UTC, which sort by time. What has no plain form, such as `NaN` or `$minKey`, stays as it is.
//! Source: Extended JSON v2, canonical and relaxed, and v1.
//! Invariant: a number keeps all its digits.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use serde_json::value::RawValue;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use time::format_description::{self, OwnedFormatItem};

use super::columns::{ObjectMembers, member};
use crate::terminal::value::iso_time;

/// Returns whether a row may have typed values, and has the `_id` of every document of MongoDB.
pub(super) fn recognizes(row: &str) -> bool {
    row.contains("\"$") && member(row, "_id").is_some()
}

/// Returns the plain JSON of a row. Text that is not JSON stays as it is.
pub(super) fn plain(row: &str) -> Result<String, String> {
    converted(row, 0)
}

fn converted(json: &str, depth: usize) -> Result<String, String> {
    if depth > DEPTH_MAX || !json.contains("\"$") {
        return Ok(json.to_owned());
    }
    if let Ok(items) = serde_json::from_str::<Vec<&RawValue>>(json) {
        let items: Result<Vec<_>, _> =
            items.into_iter().map(|item| converted(item.get(), depth + 1)).collect();
        return Ok(format!("[{}]", items?.join(",")));
    }

    let Ok(ObjectMembers(members)) = serde_json::from_str(json) else { return Ok(json.to_owned()) };
    let members: Vec<_> =
        members.iter().map(|(name, value)| (name.as_str(), value.get())).collect();
    let plain = match members[..] {
        [("$oid" | "$uuid" | "$symbol" | "$code", value)] => {
            value.starts_with('"').then(|| value.to_owned())
        }
        [("$numberDouble" | "$numberDecimal", r#""NaN""# | r#""Infinity""# | r#""-Infinity""#)] => {
            Some(json.to_owned())
        }
        [("$numberInt" | "$numberLong" | "$numberDouble" | "$numberDecimal", value)] => {
            number(value)
        }
        [("$date", value)] => {
            date_ms(value).map(|ms| date_json(ms).unwrap_or_else(|| json.to_owned()))
        }
        [("$binary", value)] => {
            member(value, "base64").and_then(|bytes| binary(bytes, member(value, "subType")?))
        }
        [("$binary", bytes), ("$type", subtype)] | [("$type", subtype), ("$binary", bytes)] => {
            binary(bytes, subtype)
        }
        [("$timestamp" | "$regularExpression", value)] => {
            value.starts_with('{').then(|| value.to_owned())
        }
        [("$undefined", "true")] => Some("null".to_owned()),
        _ => {
            let mut plain = Vec::new();
            for (name, value) in &members {
                plain.push(format!("{}:{}", Value::from(*name), converted(value, depth + 1)?));
            }
            return Ok(format!("{{{}}}", plain.join(",")));
        }
    };
    plain.ok_or_else(|| {
        format!(
            "invalid `{}` in MongoDB's Extended JSON; --format json keeps it as it is",
            members[0].0
        )
    })
}

/// Returns a number without its quotes. A decimal can be beyond the range of a double.
fn number(json: &str) -> Option<String> {
    let digits = serde_json::from_str::<&RawValue>(json.trim_matches('"')).ok()?.get();
    digits
        .starts_with(|first: char| first == '-' || first.is_ascii_digit())
        .then(|| digits.to_owned())
}

/// Returns a UUID in its usual form, and other bytes in base64.
fn binary(json: &str, subtype: &str) -> Option<String> {
    let bytes = STANDARD.decode(serde_json::from_str::<String>(json).ok()?).ok()?;
    let (Ok(uuid), r#""04""# | r#""4""#) = (<[u8; 16]>::try_from(bytes), subtype) else {
        return Some(json.to_owned());
    };
    let hex = format!("{:032x}", u128::from_be_bytes(uuid));
    Some(format!(
        "\"{}-{}-{}-{}-{}\"",
        &hex[..8],
        &hex[8..12],
        &hex[12..16],
        &hex[16..20],
        &hex[20..]
    ))
}

/// Returns the milliseconds since 1970 for a number, or for a text such as
/// `2023-11-14T15:13:20.5-07:00`.
fn date_ms(json: &str) -> Option<i64> {
    let Ok(text) = serde_json::from_str::<String>(json) else {
        return number(member(json, "$numberLong").unwrap_or(json))?.parse().ok();
    };
    let time =
        OffsetDateTime::parse(&text, &Rfc3339).or_else(|_| OffsetDateTime::parse(&text, &*V1_DATE));
    time.ok()?.unix_timestamp_nanos().div_euclid(1_000_000).try_into().ok()
}

/// Returns a date as JavaScript writes it in JSON; `None` if its year does not have four digits.
fn date_json(ms: i64) -> Option<String> {
    iso_time(ms).map(|time| format!("\"{time}\""))
}

/// In Extended JSON v1, the offset of a date has no colon.
static V1_DATE: LazyLock<OwnedFormatItem> = LazyLock::new(|| {
    let format = "[year]-[month]-[day]T[hour]:[minute]:[second][optional [.[subsecond]]][offset_hour][offset_minute]";
    format_description::parse_owned::<2>(format).expect("the format is valid")
});
/// More than the 100 levels that MongoDB allows.
const DEPTH_MAX: usize = 128;
