//! The random requests for hot documents, and their operations.
//!
//! Shape: a document has the number `n`, the array `t`, and the object `m` with two such fields. No
//! field changes its type.

use std::collections::BTreeMap;

use shoal_protocol::object::{Element, Operation, Patch, Value};
use shoal_testkit::fields::{Change, Json, Request, path};

use crate::cluster::dice::Dice;

/// Draws a request. An offline one appends only a `fresh` element, because the rules leave open
/// which repeated additions it replaces.
pub(super) fn draw(dice: &mut Dice, fresh: Option<usize>) -> Request {
    match dice.index(100) {
        0..=3 => return Request::Delete,
        4..=6 => return Request::Patch(vec![(path("m"), Change::Unset)]),
        7..=19 => return draw_put(dice),
        _ => {}
    }
    let fields = dice.shuffled(vec!["n", "t", "m.n", "m.t"]);
    let count = 1 + dice.index(3);
    let parts = fields.into_iter().take(count).map(|field| {
        let change = match dice.index(100) {
            0..=4 => Change::Unset,
            5..=29 => Change::Write(draw_value(dice, field)),
            _ if field.ends_with('n') => Change::Add(dice.pick(&[1, 2, 5, -3])),
            30..=64 => Change::Remove(draw_element(dice)),
            _ => Change::Append(
                fresh.map_or_else(|| draw_element(dice), |number| number.to_string()),
            ),
        };
        (path(field), change)
    });
    Request::Patch(parts.collect())
}

pub(super) fn draw_put(dice: &mut Dice) -> Request {
    let mut fields = draw_fields(dice);
    let inner = draw_fields(dice);
    if !inner.is_empty() {
        fields.insert("m".to_owned(), Json::Object(inner));
    }
    Request::Put(fields)
}

fn draw_fields(dice: &mut Dice) -> BTreeMap<String, Json> {
    let fields = ["n", "t"].map(|name| (name.to_owned(), draw_value(dice, name)));
    fields.into_iter().filter(|_| dice.percent(85)).collect()
}

/// Draws from few values, so that some writes leave their field unchanged.
fn draw_value(dice: &mut Dice, field: &str) -> Json {
    if field.ends_with('n') {
        return Json::Number(dice.pick(&[0, 100, 200]));
    }
    Json::Array((0..dice.index(4)).map(|_| draw_element(dice)).collect())
}

fn draw_element(dice: &mut Dice) -> String {
    dice.pick(&["a", "b", "c"]).to_owned()
}

pub(super) fn operation(request: &Request) -> Operation {
    let parts = request.parts().into_iter().map(|(field, change)| {
        let operation = match change {
            Change::Write(value) => Operation::Put { value: Value::json(value.to_string()) },
            Change::Unset => Operation::Delete,
            Change::Add(by) => Operation::CounterAdd { by },
            Change::Append(text) => Operation::SetAdd { element: Element::Text(text) },
            Change::Remove(text) => Operation::SetRemove { element: Element::Text(text) },
        };
        (field, operation)
    });
    match request {
        Request::Put(_) => {
            Operation::Patch(Patch::whole(parts.collect()).expect("the fields differ"))
        }
        Request::Patch(_) => {
            Operation::Patch(Patch::new(parts.collect()).expect("the fields differ"))
        }
        Request::Delete => Operation::Delete,
    }
}
