//! `shoal import --documents`: turns the JSON objects of a record into maps.
//!
//! Shape: as in a `put` of a document, every value but an object with members is one register.

use shoal_protocol::object::{ContentType, DEPTH_MAX, Value, View};

use super::formats::columns::ObjectMembers;
use super::merged::{is_map, types_of};

/// Returns the content of a record as a document, or the reason why it is none.
pub(super) fn of(record: &View) -> Result<View, String> {
    let document = split(record, 0);
    if !types_of(&document).iter().any(is_map) {
        return Err("a document is one JSON object; import other values without --documents".into());
    }
    Ok(document)
}

/// Returns the number of values in a document; `None` if it has counters, sets, flags or siblings.
pub(super) fn plain_fields_count(view: &View) -> Option<usize> {
    match view {
        View::Register { values } => (values.len() == 1).then_some(1),
        View::Map(fields) => fields
            .iter()
            .map(|(_, views)| if let [one] = &views[..] { plain_fields_count(one) } else { None })
            .sum(),
        View::Absent | View::Flag(_) | View::Set(_) | View::Counter(_) | View::Conflict(_) => None,
    }
}

/// Converts a view inside of `depth` maps. A field with several types stays as it is, because it
/// cannot have two maps.
fn split(view: &View, depth: usize) -> View {
    if let View::Map(fields) = view {
        let each = |views: &[View]| {
            if let [one] = views { vec![split(one, depth + 1)] } else { views.to_vec() }
        };
        return View::Map(fields.iter().map(|(name, views)| (name.clone(), each(views))).collect());
    }
    if let View::Register { values } = view
        && let [Value { content_type: ContentType::Json, bytes, expires_at }] = &values[..]
        && bytes.trim_ascii_start().starts_with(b"{")
        && let Ok(ObjectMembers(members)) = serde_json::from_slice(bytes)
        && (depth == 0 || !members.is_empty() && depth < DEPTH_MAX)
    {
        let fields = members.into_iter().map(|(name, json)| {
            let values =
                vec![Value { expires_at: *expires_at, ..Value::json(json.get().to_owned()) }];
            (name, vec![split(&View::Register { values }, depth + 1)])
        });
        return View::Map(fields.collect());
    }
    view.clone()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn document(json: &str) -> Result<View, String> {
        of(&View::Register { values: vec![Value::json(json.to_owned())] })
    }

    #[test]
    fn nested_objects_become_fields_and_the_json_stays_the_same() {
        for (json, count) in [("{}", 0), (r#"{"a":{"b":1.50,"c":null,"d":{}},"e":[{"f":1}]}"#, 4)] {
            let document = document(json).unwrap();
            assert_eq!(plain_fields_count(&document), Some(count));
            assert_eq!(shoal_client::value::plain(&document).unwrap().json, json);
        }
    }

    #[test]
    fn other_values_are_refused() {
        assert!(document("[1]").is_err());
    }
}
