//! Recognizes content that only concurrent writes can make. An export has it, but replicas refuse
//! it from one client.
//!
//! Source: docs/design/backups.md#restoring-what-merges-have-made.

use shoal_protocol::object::View;

/// Returns one view for each type of a key that has content.
pub(super) fn types_of(view: &View) -> &[View] {
    if let View::Conflict(views) = view { views } else { std::slice::from_ref(view) }
}

pub(super) const fn is_map(view: &View) -> bool {
    matches!(view, View::Map(_))
}

/// Returns whether the key, or a field at any depth, has several types.
pub(super) fn has_several_types(view: &View) -> bool {
    let View::Map(fields) = view else { return types_of(view).len() > 1 };
    fields.values().any(|views| views.len() > 1 || views.iter().any(has_several_types))
}

/// Returns whether content of one type has siblings at any depth.
pub(super) fn has_siblings(view: &View) -> bool {
    let View::Map(fields) = view else {
        return matches!(view, View::Register { values } if values.len() > 1);
    };
    fields.values().flatten().any(has_siblings)
}

/// Returns whether a limit that a write has met is due to the record itself, not to other content
/// of its key.
pub(super) fn exceeds_alone(record: &View, current: &View) -> bool {
    parts_count(record) >= parts_count(current).max(2)
}

fn parts_count(view: &View) -> usize {
    match view {
        View::Absent => 0,
        View::Flag(_) | View::Counter(_) => 1,
        View::Register { values } => values.len(),
        View::Set(elements) => elements.len(),
        View::Map(fields) => fields.values().flatten().map(parts_count).sum(),
        View::Conflict(views) => views.iter().map(parts_count).sum(),
    }
}
