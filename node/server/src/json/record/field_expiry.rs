//! Writes into an exported record when its fields end.
//!
//! Under `delete_wins`, all fields end with their document, so a patch stores no expiry for them.
//! Under the other modes, such a field is permanent. A record does not name its mode, and can be
//! imported under any.
//! Shape: only a value has an expiry. So a counter, a set or a flag becomes its JSON value, on
//! which additions still work. A field with several types keeps them.

use shoal_protocol::object::{Conflict, DocumentLifetime, Element, Value, View};
use shoal_protocol::time::WallTime;

/// Gives the fields of a document the expiry that its keyspace implies.
pub fn state(view: &mut View, lifetime: Option<DocumentLifetime>, conflict: Conflict) {
    let end = lifetime.and_then(|lifetime| lifetime.expires_at);
    let Some(end) = end.filter(|_| conflict == Conflict::DeleteWins) else { return };
    let types =
        if let View::Conflict(types) = view { &mut types[..] } else { std::slice::from_mut(view) };
    for document in types.iter_mut().filter(|view| matches!(view, View::Map(_))) {
        end_at(document, end);
    }
}

fn end_at(view: &mut View, end: WallTime) {
    match view {
        View::Register { values } => {
            for value in values {
                value.expires_at = Some(value.expires_at.map_or(end, |own| own.min(end)));
            }
        }
        View::Map(fields) => {
            for types in fields.values_mut() {
                if let [only] = &mut types[..]
                    && let Some(json) = plain_json(only)
                {
                    *only = View::Register { values: vec![Value::json(json)] };
                }
                for view in types {
                    end_at(view, end);
                }
            }
        }
        View::Absent | View::Flag(_) | View::Set(_) | View::Counter(_) | View::Conflict(_) => {}
    }
}

/// Returns the JSON of a counter, a flag, or a set whose elements JSON can express.
fn plain_json(view: &View) -> Option<String> {
    let has_json = match view {
        View::Flag(_) | View::Counter(_) => true,
        View::Set(elements) => !elements.iter().any(|element| matches!(element, Element::Bytes(_))),
        View::Absent | View::Register { .. } | View::Map(_) | View::Conflict(_) => false,
    };
    Some(has_json.then(|| shoal_client::value::plain(view))??.json)
}
