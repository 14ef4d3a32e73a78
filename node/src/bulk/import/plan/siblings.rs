//! `shoal import --as-siblings`: adds values beside the present ones.
//!
//! Shape: the edits of a field apply to all its values. So before a number or an array joins a
//! field with edits, the present values are written again as they show: 10 with an addition of -3
//! becomes 7.
//! Invariant: all steps are bound to one read, and the one that replaces it follows the copies. So
//! an interruption loses no value.

use std::collections::BTreeSet;
use std::rc::Rc;

use shoal_protocol::object::{Operation, Path, View};

use super::{ImportStep, as_base_of, is_base, resets_for, values_in};
use crate::bulk::import::merged::types_of;

/// Changes `steps` so that the values in `current` stay, and are not added again. `has_edits` gets
/// the path of a field.
///
/// # Errors
/// A number would become the base of a counter that shows by itself, or an array that of such a
/// set.
pub(in crate::bulk::import) fn keep_present_values<'a>(
    steps: Vec<ImportStep<'a>>,
    current: &View,
    has_edits: impl Fn(&[String]) -> bool,
) -> Result<Vec<ImportStep<'a>>, String> {
    let mut all = Vec::new();
    let mut rewritten = BTreeSet::new();
    for mut step in steps {
        step.stage += REPLACEMENT_STAGE + 1;
        let (Operation::Replace { value } | Operation::AddSibling { value }) = &step.innermost
        else {
            all.push(step);
            continue;
        };
        let views = views_at(current, &step.path).unwrap_or_default();
        let present = values_in(views).unwrap_or_default();
        if present.contains(value) {
            continue;
        }

        let path: Path = step.path.iter().map(|field| (*field).to_owned()).collect();
        let value = value.clone();
        let is_hidden = step.is_hidden;
        let mut replaces = false;
        if !path.is_empty() && has_edits(&path) && is_base(&value) {
            if views.iter().any(|view| as_base_of(&value, view).is_some()) {
                let field = path.join(".");
                return Err(format!(
                    "error[type_conflict]: the counter or set in `{field}` would change the imported value"
                ));
            }

            // A replacement would also remove a counter or a set that shows by itself. A reset
            // removes one kind of edits and its bases.
            let (copies, removals) =
                if views.iter().any(|view| matches!(view, View::Counter(_) | View::Set(_))) {
                    (present, resets_for([&value]))
                } else if let Some((last, others)) = present.split_last() {
                    let mut removals = vec![Operation::Replace { value: last.clone() }];
                    removals.extend(resets_for(present.iter().chain([&value])));
                    (others, removals)
                } else {
                    (present, Vec::new())
                };
            replaces = removals.is_empty();
            if rewritten.insert(path) {
                let here = |stage: u32, operation: Operation| ImportStep {
                    stage,
                    is_hidden,
                    ..ImportStep::new(Rc::clone(&step.path), operation)
                };
                all.extend(
                    copies
                        .iter()
                        .map(|copy| here(0, Operation::AddSibling { value: copy.clone() })),
                );
                all.extend(removals.into_iter().map(|removal| here(REPLACEMENT_STAGE, removal)));
            }
        }

        step.innermost =
            if replaces { Operation::Replace { value } } else { Operation::AddSibling { value } };
        all.push(step);
    }
    Ok(all)
}

fn views_at<'a>(current: &'a View, path: &[&str]) -> Option<&'a [View]> {
    path.iter().try_fold(types_of(current), |views, field| {
        let found = views
            .iter()
            .find_map(|view| if let View::Map(fields) = view { fields.get(*field) } else { None });
        found.map(Vec::as_slice)
    })
}

/// The copies of present values have stage 0.
const REPLACEMENT_STAGE: u32 = 1;
