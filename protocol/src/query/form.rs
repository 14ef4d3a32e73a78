//! The JSON form of a query.
//!
//! Shape: `{"where": {"done": false, "due": {"ge": 1, "lt": 20}}, "order": "due", "limit": 20}`.
//! Invariants: unknown members are refused. Each error names its member, and says what to write instead.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;

use super::{CONDITIONS_MAX, FieldPath, Predicate, Query, QueryError, Term, Test};
use crate::json;

/// A query with the members that choose its page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueryForm {
    /// The members `where`, `order` and `reverse`.
    pub query: Query,
    /// Most rows of the page; at least 1.
    pub limit: Option<u32>,
    /// The cursor of the previous page.
    pub cursor: Option<String>,
    /// The least key, inclusive.
    pub from: Option<String>,
    /// The key before which the range ends.
    pub to: Option<String>,
    /// The beginning of all keys.
    pub prefix: Option<String>,
    /// Whether the number of rows is wanted in their place.
    pub count: bool,
}

impl QueryForm {
    /// Reads a JSON object of up to `QUERY_BYTES_MAX` bytes. A member that is `null` counts as missing.
    ///
    /// # Errors
    /// The text is not a query, or the query exceeds a limit.
    pub fn parse(json: &str) -> Result<Self, QueryError> {
        let mut form = Self::default();
        let mut seen = BTreeSet::new();
        for (name, json) in members("query", json, r#"{"where": {"done": false}, "limit": 20}"#)? {
            let text = || typed::<Option<String>>(&name, json, "use a string");
            let flag = || typed::<Option<bool>>(&name, json, "use true or false").map(Option::unwrap_or_default);
            match name.as_str() {
                _ if !seen.insert(name.clone()) => return Err(QueryError::new(&name, "given twice; remove one")),
                "where" if json == "null" => {}
                "where" => form.query.conditions = Query::parse_where(json)?,
                "order" => {
                    let order: Option<String> =
                        typed(&name, json, r#"name one field, as in "due"; `reverse` descends"#)?;
                    form.query.order = order.map(|order| path(&name, &order)).transpose()?;
                }
                "reverse" => form.query.reverse = flag()?,
                "limit" => {
                    let limit: Option<std::num::NonZeroU32> = typed(&name, json, "use a whole number from 1")?;
                    form.limit = limit.map(Into::into);
                }
                "cursor" => form.cursor = text()?,
                "from" => form.from = text()?,
                "to" => form.to = text()?,
                "prefix" => form.prefix = text()?,
                "count" => form.count = flag()?,
                _ => return Err(QueryError::new(&name, UNKNOWN_MEMBER)),
            }
        }
        Ok(form)
    }
}

impl Query {
    /// Reads the member `where`. If a field or an operator is given twice, both conditions apply.
    ///
    /// # Errors
    /// The text is not an object of conditions, or they exceed a limit.
    pub fn parse_where(json: &str) -> Result<Vec<Predicate>, QueryError> {
        let mut query = Self::default();
        for (field, json) in members("where", json, r#"{"done": false, "due": {"lt": 20}}"#)? {
            let place = format!("where.{field}");
            let path = path(&place, &field)?;
            if !json.starts_with('{') {
                let test = Test::parse("eq", json).map_err(|reason| QueryError::new(place, reason))?;
                query.conditions.push(Predicate { path, test });
                continue;
            }

            let tests = members(&place, json, r#"{"lt": 20}"#)?;
            if tests.is_empty() {
                return Err(QueryError::new(place, format!("no operator; use {OPERATORS}")));
            }
            for (operator, operand) in tests {
                let wrong = |reason| QueryError::new(format!("{place}.{operator}"), reason);
                let test = Test::parse(&operator, operand).map_err(wrong)?;
                query.conditions.push(Predicate { path: path.clone(), test });
            }
        }
        query.check().map(|()| query.conditions)
    }

    /// Returns the member `where`.
    #[must_use]
    pub fn where_json(&self) -> String {
        let tested = self.paths().filter(|path| self.tests(path).next().is_some());
        json::object(tested.map(|path| {
            (path.to_string(), json::object(self.tests(path).map(|test| (test.operator(), test.operand()))))
        }))
    }

    /// Returns the text that `QueryForm::parse` reads as this query.
    #[must_use]
    pub fn to_json(&self) -> String {
        let order = self.order.as_ref().map(|order| ("order", json::quoted(&order.to_string())));
        json::object([("where", self.where_json()), ("reverse", self.reverse.to_string())].into_iter().chain(order))
    }
}

impl Test {
    /// Reads an operator, such as `lt`, and its operand in JSON.
    ///
    /// # Errors
    /// The mistake and its remedy.
    pub fn parse(operator: &str, operand: &str) -> Result<Self, String> {
        let term = || Term::from_json(operand).ok_or(NOT_A_SCALAR);
        Ok(match operator {
            "eq" => Self::Eq(term()?),
            "ne" => Self::Ne(term()?),
            "lt" => Self::Lt(term()?),
            "le" => Self::Le(term()?),
            "gt" => Self::Gt(term()?),
            "ge" => Self::Ge(term()?),
            "prefix" => Self::Prefix(serde_json::from_str(&json::well_formed(operand)).map_err(|_| "use a string")?),
            "exists" => Self::Exists(serde_json::from_str(operand).map_err(|_| "use true or false")?),
            "in" => {
                let mut choices = BTreeSet::new();
                let read = json::each_element(operand, &mut |choice| _ = choices.insert(Term::from_valid_json(choice)));
                let choices = read.ok().and_then(|()| choices.into_iter().collect());
                Self::In(choices.ok_or("use an array of strings, numbers, booleans or null")?)
            }
            _ => {
                return Err(format!("unknown operator; use {OPERATORS}, or name a nested field as in `customer.city`"));
            }
        })
    }

    pub(super) const fn operator(&self) -> &'static str {
        match self {
            Self::Eq(_) => "eq",
            Self::Ne(_) => "ne",
            Self::Lt(_) => "lt",
            Self::Le(_) => "le",
            Self::Gt(_) => "gt",
            Self::Ge(_) => "ge",
            Self::Prefix(_) => "prefix",
            Self::In(_) => "in",
            Self::Exists(_) => "exists",
        }
    }

    fn operand(&self) -> String {
        match self {
            Self::Eq(term) | Self::Ne(term) | Self::Lt(term) | Self::Le(term) | Self::Gt(term) | Self::Ge(term) => {
                term.to_string()
            }
            Self::Prefix(prefix) => json::quoted(prefix),
            Self::In(choices) => json::array(choices.iter().map(Term::to_string)),
            Self::Exists(exists) => exists.to_string(),
        }
    }
}

fn members<'a>(place: &str, json: &'a str, example: &str) -> Result<Vec<(String, &'a str)>, QueryError> {
    let reason = if json.len() > QUERY_BYTES_MAX {
        format!("the text has {} bytes; use at most {QUERY_BYTES_MAX}", json.len())
    } else if json.trim_start().starts_with('{') {
        match json::members(json, CONDITIONS_MAX) {
            Ok(members) => return Ok(members),
            Err(error) if error.is_data() => format!("too many members; use at most {CONDITIONS_MAX}"),
            Err(error) => format!("invalid JSON: {error}; write it like {example}"),
        }
    } else {
        format!("use an object, such as {example}")
    };
    Err(QueryError::new(place, reason))
}

fn typed<T: DeserializeOwned>(place: &str, json: &str, remedy: &str) -> Result<T, QueryError> {
    serde_json::from_str(json).map_err(|_| QueryError::new(place, remedy))
}

fn path(place: &str, text: &str) -> Result<FieldPath, QueryError> {
    FieldPath::parse(text).map_err(|error| QueryError::new(place, error.reason))
}

/// Longest JSON form of a query, in bytes. Reading it takes about a millisecond.
pub const QUERY_BYTES_MAX: usize = 64 << 10;

const OPERATORS: &str = "eq, ne, lt, le, gt, ge, prefix, in or exists";
const NOT_A_SCALAR: &str = r#"use a string, a number, a boolean or null; for one of several values, use {"in": [...]}"#;
const UNKNOWN_MEMBER: &str =
    "unknown member; conditions belong in `where`, beside order, reverse, limit, cursor, from, to, prefix and count";
