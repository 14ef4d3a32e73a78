//! Paths into maps: operations and views of nested places.

use std::collections::BTreeSet;

use shoal_protocol::error::RequestError;
use shoal_protocol::object::{DEPTH_MAX, Operation, Path, TypeTag, View};

use crate::error::Error;

/// Wraps `operation` in an update of each map on `path`.
///
/// If `path` has more than `DEPTH_MAX` fields, only `DEPTH_MAX + 1` levels are created. Binding
/// refuses that operation anyway, and a deeper one could overflow the stack.
#[must_use]
pub fn wrap(path: &[String], operation: Operation) -> Operation {
    path.iter().take(DEPTH_MAX + 1).rev().fold(operation, |operation, field| Operation::MapUpdate {
        field: field.clone(),
        operation: Box::new(operation),
    })
}

/// Returns the content at the end of `path`: several views if concurrent writes used different
/// types.
///
/// # Errors
/// `wrong_type` or `type_conflict` if a place on the path is not a map.
pub fn views_at(view: View, path: &Path) -> Result<Vec<View>, Error> {
    path.iter().try_fold(flatten(view), |views, field| {
        let mut fields = match only(views, TypeTag::Map)? {
            Some(View::Map(fields)) => fields,
            _ => return Ok(Vec::new()),
        };
        Ok(fields.remove(field).unwrap_or_default())
    })
}

/// Returns the view, which must have the type `wanted`; `None` if there is no content.
///
/// # Errors
/// `type_conflict` if there are several types, `wrong_type` if there is another one.
pub fn only(mut views: Vec<View>, wanted: TypeTag) -> Result<Option<View>, Error> {
    if views.len() > 1 {
        return Err(Error::TypeConflict { types: views.iter().filter_map(tag).collect() });
    }
    let Some(view) = views.pop() else { return Ok(None) };
    match tag(&view) {
        Some(found) if found == wanted => Ok(Some(view)),
        Some(found) => Err(RequestError::WrongType { found, wanted, field: Vec::new() }.into()),
        None => Ok(None),
    }
}

/// Returns the content at the end of `path`, which must have the type `wanted`. In a field, a
/// written integer is also a counter, and an array of texts and integers also a set. Of siblings,
/// the latest one counts.
///
/// # Errors
/// As for `only`.
pub fn typed_at(view: View, path: &Path, wanted: TypeTag) -> Result<Option<View>, Error> {
    let views = views_at(view, path)?;
    if let [View::Register { values }] = &views[..]
        && let Some(value) =
            values.last().filter(|_| !path.is_empty() && wanted != TypeTag::Register)
    {
        let set = || Some(View::Set(BTreeSet::from_iter(value.elements()?).into_iter().collect()));
        if let Some(view) =
            value.integer().map(View::Counter).or_else(set).filter(|view| tag(view) == Some(wanted))
        {
            return Ok(Some(view));
        }
    }
    only(views, wanted)
}

/// Returns the type of a view; `None` if there is no content, or several types.
#[must_use]
pub const fn tag(view: &View) -> Option<TypeTag> {
    match view {
        View::Register { .. } => Some(TypeTag::Register),
        View::Flag(_) => Some(TypeTag::Flag),
        View::Set(_) => Some(TypeTag::Set),
        View::Counter(_) => Some(TypeTag::Counter),
        View::Map(_) => Some(TypeTag::Map),
        View::Absent | View::Conflict(_) => None,
    }
}

fn flatten(view: View) -> Vec<View> {
    match view {
        View::Absent => Vec::new(),
        View::Conflict(views) => views,
        one @ (View::Register { .. }
        | View::Flag(_)
        | View::Set(_)
        | View::Counter(_)
        | View::Map(_)) => vec![one],
    }
}

#[cfg(test)]
mod tests {
    use shoal_protocol::causality::Dot;
    use shoal_protocol::id::Actor;
    use shoal_protocol::object::{BindError, Mint, Object, bind};
    use shoal_protocol::sorted::SortedMap;
    use shoal_protocol::time::Hlc;

    use super::*;

    #[test]
    fn an_operation_wrapped_by_a_path_is_found_at_that_path() {
        let path: Path = vec!["a".into(), "b".into()];
        let wrapped = wrap(&path, Operation::Enable);
        let Operation::MapUpdate { field, operation } = wrapped else { panic!("not wrapped") };
        assert_eq!(field, "a");
        assert_eq!(
            *operation,
            Operation::MapUpdate { field: "b".into(), operation: Box::new(Operation::Enable) }
        );
        let inner = View::Map(SortedMap::from([("b".into(), vec![View::Flag(true)])]));
        let view = View::Map(SortedMap::from([("a".into(), vec![inner])]));
        assert_eq!(views_at(view.clone(), &path).unwrap(), [View::Flag(true)]);
        assert_eq!(views_at(view, &vec!["c".into()]).unwrap(), []);
        assert_eq!(views_at(View::Absent, &path).unwrap(), []);
    }

    #[test]
    fn a_path_that_is_too_long_is_refused_when_it_is_bound() {
        let deep = wrap(&vec!["f".to_owned(); 1_000_000], Operation::Enable);
        let dot = Dot { actor: Actor(1), n: 1 };
        let mint = Mint { dot, prev: 0, hlc: Hlc(1), total: None };
        assert_eq!(bind(&deep, &mint, &Object::default()), Err(BindError::TooDeep));
    }

    #[test]
    fn a_wrong_type_and_several_types_give_different_errors() {
        let counter = || View::Counter(1);
        let wrong = views_at(counter(), &vec!["a".into()]).unwrap_err();
        assert_eq!(wrong.code(), "wrong_type");
        assert_eq!(
            only(vec![View::Flag(true), counter()], TypeTag::Flag).unwrap_err().code(),
            "type_conflict"
        );
        assert_eq!(only(vec![counter()], TypeTag::Counter).unwrap(), Some(counter()));
        assert_eq!(only(vec![], TypeTag::Counter).unwrap(), None);
    }
}
