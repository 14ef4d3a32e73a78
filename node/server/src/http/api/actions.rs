//! The JSON of a transaction and of its results. `shoal transaction` uses it, too.
//!
//! Shape: `{"idempotency_key"?, "turn"?, "actions": [{"at": ADDRESS, ...}]}`, or only the list. A
//! write has the members of the same operation on one key.
//! Source: docs/reference/http.md#transactions.

use axum::http::StatusCode;
use serde::Serialize;
use serde_json::json;
use serde_json::value::{RawValue, to_raw_value};
use shoal_protocol::address::Address;
use shoal_protocol::conditional::{Change, Condition, IdempotencyKey, Version};
use shoal_protocol::error::RequestError;
use shoal_protocol::object::View;
use shoal_protocol::time::WallTime;
use shoal_protocol::transaction::{
    ACTIONS_COUNT_MAX, ActionKind, ActionResult, TurnId, UnmetAction,
};

use super::Problem;
use super::conditional::{RequestedChange, Terms, parse_idempotency_key};
use super::operation::{self, JsonMembers, take};
use super::parameters::WriteParameters;
use crate::json::minify;
use crate::json::record::RecordDocument;
use crate::json::reports::Versioning;

/// A transaction whose keyspaces are not looked up yet.
#[derive(Debug)]
pub struct JsonTransaction {
    pub idempotency_key: Option<IdempotencyKey>,
    /// The turn that the transaction ends.
    pub turn: Option<TurnId>,
    pub actions: Vec<JsonAction>,
}

/// One action of a `JsonTransaction`.
#[derive(Debug)]
pub struct JsonAction {
    /// The address as the client has written it.
    pub at: String,
    pub address: Address,
    pub kind: ActionKind,
    pub fence: Option<Version>,
}

#[derive(Serialize)]
struct ResultsDocument<'a> {
    results: Vec<ResultDocument<'a>>,
}

#[derive(Serialize)]
struct ResultDocument<'a> {
    version: Option<Version>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    record: Option<RecordDocument<'a>>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    superseded: bool,
}

impl JsonTransaction {
    /// Reads a transaction. Each `expires_in` counts from `now`.
    ///
    /// # Errors
    /// `BadRequest`, which names the invalid action; `Limit` if there are too many.
    pub fn parse(text: &[u8], now: WallTime) -> Result<Self, RequestError> {
        let bad = |reason| RequestError::BadRequest { reason };
        let invalid = |error: serde_json::Error| bad(format!("invalid transaction: {error}"));
        let (idempotency_key, turn, list) = if text.trim_ascii_start().starts_with(b"[") {
            (None, None, None)
        } else {
            let mut members = operation::members(text).map_err(invalid)?;
            let key = take::<String>(&mut members, "idempotency_key").map_err(bad)?;
            let turn = take::<String>(&mut members, "turn").map_err(bad)?;
            let turn = turn.as_deref().map(parse_turn_id).transpose().map_err(bad)?;
            let list = members.remove("actions").filter(|_| members.is_empty());
            let list = list.ok_or_else(|| {
                bad("a transaction has `actions`, and optionally `idempotency_key` and `turn`"
                    .to_owned())
            })?;
            (key.as_deref().map(parse_idempotency_key).transpose().map_err(bad)?, turn, Some(list))
        };

        let list = list.as_ref().map_or(text, |list| list.get().as_bytes());
        let actual = minify::items_count(list).map_err(invalid)? as u64;
        let max = ACTIONS_COUNT_MAX as u64;
        if actual > max {
            return Err(RequestError::Limit { limit: "transaction_actions".into(), actual, max });
        }
        let mut actions = Vec::new();
        for (index, item) in
            serde_json::from_slice::<Vec<&RawValue>>(list).map_err(invalid)?.into_iter().enumerate()
        {
            actions.push(
                read_action(item, now)
                    .map_err(|reason| bad(format!("action {index}: {reason}")))?,
            );
        }
        Ok(Self { idempotency_key, turn, actions })
    }

    /// Returns the response to the committed transaction: `{"results": [...]}`.
    ///
    /// # Errors
    /// A record cannot be written as JSON.
    pub fn response(&self, results: &[ActionResult]) -> serde_json::Result<Box<RawValue>> {
        let views: Vec<Option<View>> = results
            .iter()
            .map(|result| result.value.clone().map(|value| View::Register { values: vec![value] }))
            .collect();
        let documents =
            self.actions.iter().zip(results).zip(&views).map(|((action, result), view)| {
                let Address { collection, key, .. } = &action.address;
                let version = result.version;
                let record = view.as_ref().map(|view| {
                    RecordDocument::new(collection, key, view, None)
                        .versioned(Versioning::new(version, None))
                });
                let superseded =
                    action.kind == ActionKind::Get && version.is_some() && record.is_none();
                ResultDocument { version, value: result.number, record, superseded }
            });
        to_raw_value(&ResultsDocument { results: documents.collect() })
    }

    /// Returns the response to the refused transaction, without HTTP's status:
    /// `{"code", "detail", "unmet": [...]}`.
    #[must_use]
    pub fn refusal(&self, unmet: &[UnmetAction]) -> serde_json::Value {
        self.problem(unmet).into_members()
    }

    pub(super) fn problem(&self, unmet: &[UnmetAction]) -> Problem {
        let mut reasons = Vec::new();
        let mut documents = Vec::new();
        for &UnmetAction { index, unmet } in unmet {
            let Some(JsonAction { at, .. }) = self.actions.get(usize::from(index)) else {
                return Problem::unexpected_response();
            };
            reasons.push(format!("{at}: {unmet}"));
            let mut document = Problem::from(unmet).into_members();
            document["index"] = json!(index);
            document["at"] = json!(at);
            documents.push(document);
        }
        Problem::new(StatusCode::CONFLICT, "refused", reasons.join("; "))
            .with(json!({ "unmet": documents }))
    }
}

pub(super) fn parse_turn_id(text: &str) -> Result<TurnId, String> {
    let invalid = |_| "the id of a turn must be 1 to 16 hexadecimal digits".to_owned();
    u64::from_str_radix(text, 16).map(TurnId).map_err(invalid)
}

fn read_action(item: &RawValue, now: WallTime) -> Result<JsonAction, String> {
    let mut members =
        operation::members(item.get().as_bytes()).map_err(|error| error.to_string())?;
    let at = take::<String>(&mut members, "at")?.ok_or("`at` must name a key")?;
    let address = Address::parse(&at).map_err(|error| error.to_string())?;
    let Terms { condition, fence, idempotency_key: None } = Terms::take(&mut members)? else {
        return Err("`idempotency_key` belongs beside `actions`".into());
    };

    let kind = if ["put", "document", "patch", "add", "delete"]
        .iter()
        .any(|name| members.contains_key(*name))
    {
        ActionKind::Write(read_write(members, condition, now)?)
    } else if take::<bool>(&mut members, "check")? == Some(true) {
        let filter = members.remove("where").map(|filter| filter.get().to_owned());
        if !members.is_empty() || fence.is_some() || (condition.is_none() && filter.is_none()) {
            return Err(
                "`check` needs `if_version`, `if_absent`, `if_present` or `where`, and takes nothing else".into()
            );
        }
        ActionKind::Check { condition: condition.unwrap_or(Condition::Always), filter }
    } else if take::<bool>(&mut members, "get")? == Some(true) {
        if !members.is_empty() || fence.is_some() || condition.is_some() {
            return Err("with `get`, only `at` is allowed".into());
        }
        ActionKind::Get
    } else {
        return Err("use put, document, patch, add, delete, check or get".into());
    };
    Ok(JsonAction { at, address, kind, fence })
}

fn read_write(
    mut members: JsonMembers,
    condition: Option<Condition>,
    now: WallTime,
) -> Result<Change, String> {
    let expires_in = take(&mut members, "expires_in")?;
    let expires_at = take(&mut members, "expires_at")?;
    let expiry = WriteParameters { expires_in, expires_at, ..WriteParameters::default() }
        .expiry(now)
        .map_err(Problem::into_detail)?;
    if members.contains_key("where") && !members.contains_key("patch") {
        return Err(
            "only patch and check take `where`; a put or a delete takes `if_version`".into()
        );
    }
    if let Some(kind) = ["put", "delete"].into_iter().find(|kind| members.contains_key(*kind))
        && let Some(other) = members.keys().find(|name| name.as_str() != kind)
    {
        return Err(format!("a {kind} has no member `{other}`"));
    }

    let mut change =
        RequestedChange::read(members)?.conditional(condition).map_err(Problem::into_detail)?;
    if let Change::Put { value, .. } | Change::Patch { patch: value, .. } = &mut change {
        value.expires_at = expiry;
    } else if expiry.is_some() {
        return Err("only put, document and patch take `expires_in` or `expires_at`".into());
    }
    Ok(change)
}

#[cfg(test)]
mod tests {
    use shoal_protocol::object::Value;

    use super::*;

    fn parse(members: &str) -> Result<JsonTransaction, RequestError> {
        JsonTransaction::parse(
            format!(r#"[{{"at": "core/k", {members}}}]"#).as_bytes(),
            WallTime(5),
        )
    }

    #[test]
    fn no_member_of_an_action_is_ignored() {
        let value = Value { expires_at: Some(WallTime(2_005)), ..Value::json("null") };
        let put = parse(r#""put": null, "if_present": true, "expires_in": 2"#).unwrap();
        assert_eq!(
            put.actions[0].kind,
            ActionKind::Write(Change::Put { value, condition: Condition::Present })
        );

        for members in [
            r#""put": 1, "if_version": null"#,
            r#""put": 1, "if_absent": true, "if_present": true"#,
            r#""put": 1, "where": {"a": 1}"#,
            r#""put": 1, "get": true"#,
            r#""put": 1, "idempotency_key": "1:1""#,
            r#""add": 1, "if_version": 1"#,
            r#""delete": true, "expires_in": 1"#,
            r#""check": true"#,
            r#""check": true, "if_absent": true, "fence": 1"#,
            r#""get": true, "if_absent": true"#,
            r#""next": 1"#,
        ] {
            assert!(parse(members).unwrap_err().to_string().contains("action 0: "), "{members}");
        }
    }

    #[test]
    fn an_error_names_the_wrong_member() {
        for (members, end) in [
            (r#""put": 1, "ttl": 3"#, "a put has no member `ttl`"),
            (r#""delete": true, "where": {"a": 1}"#, "takes `if_version`"),
            (r#""add": 1.5"#, "add: invalid type: floating point `1.5`, expected i64"),
        ] {
            let error = parse(members).unwrap_err().to_string();
            assert!(error.ends_with(end), "{members}: {error}");
        }
    }

    #[test]
    fn a_get_whose_value_is_gone_does_not_look_absent() {
        let get = parse(r#""get": true"#).unwrap();
        let response =
            |version| get.response(&[ActionResult { version, ..ActionResult::default() }]).unwrap();
        assert_eq!(response(None).get(), r#"{"results":[{"version":null}]}"#);
        assert_eq!(
            response(Some(Version(3))).get(),
            r#"{"results":[{"version":3,"superseded":true}]}"#
        );
    }
}
