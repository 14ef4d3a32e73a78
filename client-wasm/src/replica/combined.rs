//! Combines operations that wait in the outbox: a hundred clicks without a connection become one
//! request.
//!
//! Rule: the later operation has seen the earlier one, and no other client has. So only the last of
//! several values is sent, and additions are summed. Patches are combined only if they have the
//! same fields.

use shoal_protocol::object::{Operation, Patch};

/// Returns the operation with the same effect as `earlier` followed by `later`, if there is one.
pub(super) fn combined(earlier: &Operation, later: &Operation) -> Option<Operation> {
    match (earlier, later) {
        (Operation::CounterAdd { by: a }, Operation::CounterAdd { by: b }) => {
            Some(Operation::CounterAdd { by: a.checked_add(*b)? })
        }
        (Operation::Replace { .. }, Operation::Replace { .. })
        | (Operation::Put { .. }, Operation::Put { .. }) => Some(later.clone()),
        (
            Operation::MapUpdate { field: a, operation: earlier },
            Operation::MapUpdate { field: b, operation: later },
        ) if a == b => {
            let operation = Box::new(combined(earlier, later)?);
            Some(Operation::MapUpdate { field: a.clone(), operation })
        }
        (Operation::Patch(a), Operation::Patch(b)) if a.is_whole() && b.is_whole() => {
            Some(later.clone())
        }
        (Operation::Patch(a), Operation::Patch(b))
            if !a.is_whole() && !b.is_whole() && earlier.dots_count() == later.dots_count() =>
        {
            let mut parts = Vec::new();
            for ((path, earlier), (other, later)) in a.parts().zip(b.parts()) {
                parts.push((path.clone(), combined(earlier, later).filter(|_| path == other)?));
            }
            // Additions with lifetimes have further dots. They stay apart, because the field may
            // expire between them.
            Patch::new(parts)
                .ok()
                .map(Operation::Patch)
                .filter(|both| both.dots_count() == later.dots_count())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use shoal_protocol::object::Value;

    use super::*;

    fn add(by: i64) -> Operation {
        Operation::CounterAdd { by }
    }

    fn field(name: &str, operation: Operation) -> Operation {
        Operation::MapUpdate { field: name.into(), operation: Box::new(operation) }
    }

    #[test]
    fn additions_are_summed_and_of_values_the_last_stays() {
        let put = |text: &'static str| Operation::Put { value: Value::json(text) };
        assert_eq!(combined(&add(1), &add(-3)), Some(add(-2)));
        assert_eq!(combined(&put("1"), &put("2")), Some(put("2")));
        assert_eq!(combined(&field("f", add(1)), &field("f", add(1))), Some(field("f", add(2))));
    }

    #[test]
    fn operations_on_different_content_are_not_combined() {
        let sibling = Operation::AddSibling { value: Value::json("1") };
        assert_eq!(combined(&field("f", add(1)), &field("g", add(1))), None);
        assert_eq!(combined(&add(i64::MAX), &add(1)), None);
        assert_eq!(combined(&sibling, &sibling), None);
        assert_eq!(combined(&add(1), &Operation::CounterReset), None);
    }
}
