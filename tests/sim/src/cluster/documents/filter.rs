//! Random queries, and their meaning. The evaluation shares no code with `protocol::query`.
//!
//! Source: docs/guides/documents.md.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;

use serde_json::{Value, json};
use shoal_protocol::query::{Query, QueryForm};

use super::ledger::Reading;
use crate::cluster::dice::Dice;

/// The conditions and the order of a query.
#[derive(Debug, Default)]
pub(super) struct Filter {
    /// The operand of each path and operator.
    pub(super) conditions: BTreeMap<&'static str, BTreeMap<&'static str, Value>>,
    /// The branches of an `or`, which have only conditions.
    pub(super) or: Vec<Filter>,
    /// The path whose sum, minimum and maximum a count asks for.
    pub(super) aggregated: Option<&'static str>,
    pub(super) order: Option<&'static str>,
    pub(super) reverse: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scalar {
    Null,
    Bool(bool),
    Number(i64),
    Text(String),
}

impl Filter {
    pub(super) fn draw(dice: &mut Dice) -> Self {
        let order = dice.percent(50).then(|| dice.pick(&PATHS));
        let mut filter = Self { order, reverse: dice.percent(40), ..Self::default() };
        if dice.percent(30) {
            let paths = dice.pick(&COMPOUNDS);
            filter = Self { reverse: filter.reverse, ..Self::served_by(dice, paths) };
            if dice.percent(70) {
                return filter;
            }
        }
        for _ in 0..dice.pick(&[0, 1, 1, 1, 2]) {
            filter.add_condition(dice);
        }
        for _ in 0..dice.pick(&[0, 0, 0, 0, 0, 2, 3]) {
            let mut branch = Self::default();
            for _ in 0..dice.pick(&[1, 1, 2]) {
                branch.add_condition(dice);
            }
            filter.or.push(branch);
        }
        filter
    }

    fn add_condition(&mut self, dice: &mut Dice) {
        let operator = dice.pick(&[
            "eq", "eq", "eq", "lt", "le", "gt", "ge", "prefix", "in", "in", "ne", "exists", "all",
            "contains",
        ]);
        let operand = match operator {
            "prefix" | "contains" => json!("x".repeat(dice.pick(&[1, ORDERED_BYTES + 1]))),
            "in" => (0..dice.pick(&[2, 3, 7])).map(|_| draw_scalar(dice)).collect(),
            "all" => (0..dice.pick(&[1, 2, 2])).map(|_| draw_scalar(dice)).collect(),
            "exists" => json!(dice.percent(50)),
            _ => draw_scalar(dice),
        };
        self.conditions.entry(dice.pick(&PATHS)).or_default().insert(operator, operand);
    }

    /// Draws a query for an index of these paths.
    pub(super) fn served_by(dice: &mut Dice, paths: &[&'static str]) -> Self {
        let conditions = paths
            .iter()
            .rev()
            .skip(1)
            .map(|path| (*path, BTreeMap::from([("eq", draw_scalar(dice))])));
        Self { conditions: conditions.collect(), order: paths.last().copied(), ..Self::default() }
    }

    pub(super) fn query(&self) -> Query {
        let mut form =
            json!({"where": self.conditions, "order": self.order, "reverse": self.reverse});
        if !self.or.is_empty() {
            form["where"]["or"] = self.or.iter().map(|branch| json!(branch.conditions)).collect();
        }
        if let Some(path) = self.aggregated {
            form["sum"] = json!(path);
            form["min"] = json!(path);
            form["max"] = json!(path);
        }
        QueryForm::parse(&form.to_string()).expect("drawn queries are valid").query
    }

    /// Returns the term by which a document is sorted, which is `Null` in key order; `None` if it
    /// does not match.
    pub(super) fn term(&self, reading: &Reading) -> Option<Scalar> {
        let holds = |path: &str, operator: &str, operand: &Value| match operator {
            "exists" => *operand == values(reading, path).next().is_some(),
            "ne" => !terms(reading, path).any(|term| compare(&term, "eq", operand)),
            "all" => scalars(operand)
                .iter()
                .all(|required| terms(reading, path).any(|term| term == *required)),
            _ => self.first(reading, path).is_some(),
        };
        let mut paths = self.conditions.iter();
        if !paths.all(|(path, tests)| {
            tests.iter().all(|(operator, operand)| holds(path, operator, operand))
        }) {
            return None;
        }
        if !self.or.is_empty() && self.or.iter().all(|branch| branch.term(reading).is_none()) {
            return None;
        }
        self.order_path().map_or(Some(Scalar::Null), |path| self.first(reading, path))
    }

    fn order_path(&self) -> Option<&'static str> {
        let is_range = |operator: &&str| ["lt", "le", "gt", "ge", "prefix"].contains(operator);
        let mut ranged = self
            .conditions
            .iter()
            .filter(|(_, tests)| tests.keys().any(is_range))
            .map(|(path, _)| *path);
        self.order.or(ranged.next().filter(|_| ranged.next().is_none()))
    }

    /// Returns the first term that meets all comparisons on `path`.
    fn first(&self, reading: &Reading, path: &str) -> Option<Scalar> {
        let mut matching = BTreeSet::new();
        for mut term in terms(reading, path) {
            let mut tests = self.conditions.get(path).into_iter().flatten();
            if tests.all(|(operator, operand)| compare(&term, operator, operand)) {
                if let Scalar::Text(text) = &mut term {
                    text.truncate(ORDERED_BYTES);
                }
                matching.insert(term);
            }
        }
        if self.reverse { matching.pop_last() } else { matching.pop_first() }
    }
}

/// Returns whether one term can meet an operator. The others are about all terms of a field.
fn is_comparison(operator: &str) -> bool {
    !matches!(operator, "ne" | "exists" | "all")
}

fn compare(term: &Scalar, operator: &str, operand: &Value) -> bool {
    let mut alike =
        scalars(operand).into_iter().filter(|operand| discriminant(operand) == discriminant(term));
    !is_comparison(operator)
        || alike.any(|operand| match (operator, term, &operand) {
            ("lt", ..) => *term < operand,
            ("le", ..) => *term <= operand,
            ("gt", ..) => *term > operand,
            ("ge", ..) => *term >= operand,
            ("prefix", Scalar::Text(text), Scalar::Text(prefix)) => text.starts_with(prefix),
            ("contains", Scalar::Text(text), Scalar::Text(part)) => text.contains(part),
            _ => *term == operand,
        })
}

fn values(reading: &Reading, path: &str) -> impl Iterator<Item = Value> {
    let pointer = format!("/{}", path.replace('.', "/"));
    reading.keys().filter_map(move |(field, json)| {
        let inside = pointer.strip_prefix(field)?;
        Some(json.parse::<Value>().ok()?.pointer_mut(inside)?.take())
    })
}

fn terms(reading: &Reading, path: &str) -> impl Iterator<Item = Scalar> {
    values(reading, path).flat_map(|value| scalars(&value))
}

/// Returns each list of terms that a document may show at `path`: those of one sibling, or of all
/// elements of a set.
pub(super) fn shown_terms(reading: &Reading, path: &str) -> Vec<Vec<Scalar>> {
    let pointer = format!("/{}", path.replace('.', "/"));
    let all = |reading: &Reading| terms(reading, path).collect::<Vec<_>>();
    let siblings = reading.keys().filter(|(field, _)| pointer.starts_with(field.as_str()));
    siblings.map(|pair| all(&Reading::from([(pair.clone(), 0)]))).chain([all(reading)]).collect()
}

pub(super) fn scalars(value: &Value) -> Vec<Scalar> {
    match value {
        Value::Null => vec![Scalar::Null],
        Value::Bool(value) => vec![Scalar::Bool(*value)],
        Value::Number(number) => {
            vec![Scalar::Number(number.as_i64().expect("only integers are drawn"))]
        }
        Value::String(text) => vec![Scalar::Text(text.clone())],
        Value::Array(elements) => elements.iter().flat_map(scalars).collect(),
        Value::Object(_) => Vec::new(),
    }
}

/// Draws one of few values, so that conditions match and documents tie.
pub(super) fn draw_scalar(dice: &mut Dice) -> Value {
    match dice.index(16) {
        0 => Value::Null,
        1 => json!(dice.percent(50)),
        2..=4 => json!("x".repeat(dice.pick(&[1, ORDERED_BYTES + 1, ORDERED_BYTES + 2]))),
        _ => json!(dice.below(4)),
    }
}

/// The paths of conditions, orders and indexes. `a` is drawn most often, because it has all types.
pub(super) const PATHS: [&str; 4] = ["a", "a", "b", "m.c"];
/// The paths of compound indexes.
pub(super) const COMPOUNDS: [&[&str]; 4] =
    [&["b", "a"], &["b", "a"], &["a", "m.c"], &["b", "m.c", "a"]];
/// Texts are sorted by so many of their first bytes.
const ORDERED_BYTES: usize = 1_024;
