//! A removal removes everything that its client has seen from every replica, even from one that has
//! missed other writes.

use proptest::prelude::*;
use shoal_protocol::object::{Content, Live, Object, Operation, Patch, Writer, merge};

use super::history::{Made, config, history_and_parts};

/// Returns whether `operation` removes this content, if its client has seen it.
fn removes(operation: &Operation, path: &[&str], content: &Content<'_>) -> bool {
    match (operation, path) {
        (Operation::MapUpdate { field, operation }, [first, rest @ ..]) => {
            first == field && removes(operation, rest, content)
        }
        (Operation::MapRemove { field }, [first, ..]) => first == field,
        (Operation::Patch(patch), _) => {
            patch.is_whole() && !keeps(patch, path, content)
                || patch.parts().any(|(own, part)| {
                    path.split_at_checked(own.len()).is_some_and(|(start, rest)| {
                        start == own.as_slice() && removes(part, rest, content)
                    })
                })
        }
        (Operation::Delete, _) => true,
        (Operation::Replace { .. }, []) => matches!(content, Content::Value(..)),
        (Operation::Disable, []) => *content == Content::On,
        (Operation::SetRemove { element }, []) => *content == Content::Element(element),
        (Operation::SetClear, []) => matches!(content, Content::Element(_)),
        _ => false,
    }
}

/// Returns whether this is an edit of an element that does not change the array which `patch`
/// writes there. Such an edit stays (docs/design/fields.md#written-arrays).
fn keeps(patch: &Patch, path: &[&str], content: &Content<'_>) -> bool {
    let written = patch.parts().filter(|(own, _)| own.as_slice() == path);
    let mut arrays = written.filter_map(|(_, part)| part.value()?.elements());
    arrays.any(|array| {
        matches!(content, Content::Element(added) if array.contains(added))
            || matches!(content, Content::Removed(removed) if !array.contains(removed))
    })
}

/// Returns the live content of `state` that the minter of `made` had seen and wanted to remove.
fn left<'a>(made: &Made, state: &'a Object) -> Vec<Live<'a>> {
    let is_seen = |live: &Live<'_>| matches!(live.by, Writer::Write(dot) if made.observed.context().covers(dot));
    let is_removed = |live: &Live<'_>| removes(&made.operation, &live.path, &live.content);
    state.live().into_iter().filter(|live| is_seen(live) && is_removed(live)).collect()
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn a_removal_takes_everything_its_client_saw_from_every_replica(
        (history, parts) in history_and_parts(1)
    ) {
        for made in history.deltas.iter().filter(|made| !left(made, &made.observed).is_empty()) {
            let state = merge(&parts[0], &made.delta);
            prop_assert_eq!(left(made, &state), [], "after {:?}", made.operation);
        }
    }
}
