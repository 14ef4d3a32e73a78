//! A caller's identity and grants as JSON.

use serde_json::{Value, json};
use shoal_protocol::access::CallerInfo;

/// Returns `{user, issuer, email, grants}`. The first three are `null` unless the caller is a user
/// of an issuer.
#[must_use]
pub fn caller(info: &CallerInfo) -> Value {
    let user = info.user.as_ref();
    json!({
        "user": user.map(|user| user.id.to_string()),
        "issuer": user.map(|user| &user.issuer),
        "email": user.map(|user| &user.email),
        "grants": info.grants,
    })
}
