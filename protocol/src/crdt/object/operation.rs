//! The operations on objects, for all types. A client without a session sends them in this form,
//! and a replica binds them.

use serde::{Deserialize, Serialize};

pub use crate::base::data_type::Path;
use crate::object::{Conflict, Element, Object, Patch, TypeTag, Value};
use crate::time::WallTime;

/// One operation on one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// Register: write without having read the key. Replaces the observed values with a lower (hlc,
    /// dot). Used with `lww`.
    Put {
        /// The new value.
        value: Value,
    },
    /// Register: replace everything that was observed.
    Replace {
        /// The new value.
        value: Value,
    },
    /// Register: add a sibling, and replace nothing.
    AddSibling {
        /// The new value.
        value: Value,
    },
    /// Remove everything observed, of every type.
    Delete,
    /// Flag: turn on.
    Enable,
    /// Flag: turn off. A concurrent `Enable` wins.
    Disable,
    /// Set: add.
    SetAdd {
        /// The element.
        element: Element,
    },
    /// Set: remove an element. A concurrent `SetAdd` wins.
    SetRemove {
        /// The element.
        element: Element,
    },
    /// Set: remove every observed element.
    SetClear,
    /// Counter: add.
    CounterAdd {
        /// The amount; negative to subtract.
        by: i64,
    },
    /// Counter: set to 0. Concurrent additions stay.
    CounterReset,
    /// Map: an operation on one field.
    MapUpdate {
        /// The field.
        field: String,
        /// The operation on the field. `Delete` does the same as `MapRemove`.
        operation: Box<Operation>,
    },
    /// Map: remove everything observed of one field, of every type.
    MapRemove {
        /// The field.
        field: String,
    },
    /// Map at the top level: operations on several fields, or a whole write.
    Patch(Patch),
}

impl Operation {
    /// Returns the number of consecutive dots that the operation uses: at least 1.
    #[must_use]
    pub fn dots_count(&self) -> u64 {
        if let Self::Patch(patch) = self { patch.parts.len().max(1) as u64 } else { 1 }
    }

    /// Returns the path and the amount of each addition to a counter, in the order of the paths.
    #[must_use]
    pub fn additions(&self) -> Vec<(Path, i64)> {
        let Self::Patch(patch) = self else {
            return self.counter_path().zip(self.counter_by()).into_iter().collect();
        };
        patch
            .parts
            .iter()
            .filter_map(|(path, part)| part.counter_by().map(|by| (path.clone(), by)))
            .collect()
    }

    /// Returns whether the operation can reset counters. Any patch does if it changes the type of
    /// their field.
    #[must_use]
    pub fn resets_counters(&self) -> bool {
        self.binds_counters() && self.counter_by().is_none()
    }

    /// Returns the path of the counter that this operation adds to; `None` for every other
    /// operation. A session keeps its running totals by key and this path.
    #[must_use]
    pub fn counter_path(&self) -> Option<Path> {
        let (path, operation) = self.target();
        matches!(operation, Self::CounterAdd { .. }).then(|| path.into_iter().cloned().collect())
    }

    /// Returns the total size of the values, elements and field names in the operation; for a
    /// patch, with the memory of its lists.
    #[must_use]
    pub fn bytes_count(&self) -> usize {
        match self {
            Self::Put { value } | Self::Replace { value } | Self::AddSibling { value } => {
                value.bytes.len()
            }
            Self::SetAdd { element } | Self::SetRemove { element } => element.bytes_count(),
            Self::MapUpdate { field, operation } => field.len() + operation.bytes_count(),
            Self::MapRemove { field } => field.len(),
            Self::Patch(patch) => {
                let names = |path: &Path| {
                    path.iter().map(|field| size_of::<String>() + field.len()).sum::<usize>()
                };
                patch
                    .parts
                    .iter()
                    .map(|(path, part)| size_of::<Self>() + names(path) + part.bytes_count())
                    .sum()
            }
            Self::Delete
            | Self::Enable
            | Self::Disable
            | Self::SetClear
            | Self::CounterAdd { .. }
            | Self::CounterReset => 0,
        }
    }

    /// Returns whether the operation can make an object larger.
    #[must_use]
    pub fn brings_content(&self) -> bool {
        match self.target().1 {
            Self::Put { .. }
            | Self::Replace { .. }
            | Self::AddSibling { .. }
            | Self::Enable
            | Self::SetAdd { .. }
            | Self::CounterAdd { .. } => true,
            Self::Patch(patch) => patch.parts.iter().any(|(_, part)| part.brings_content()),
            Self::Delete
            | Self::Disable
            | Self::SetRemove { .. }
            | Self::SetClear
            | Self::CounterReset
            | Self::MapUpdate { .. }
            | Self::MapRemove { .. } => false,
        }
    }

    /// Returns whether only its date decides which values the operation replaces.
    #[must_use]
    pub fn is_blind_put(&self) -> bool {
        matches!(self.target().1, Self::Put { .. })
    }

    /// Returns the amount that a counter operation adds; `None` for every other operation.
    #[must_use]
    pub fn counter_by(&self) -> Option<i64> {
        match self.target().1 {
            Self::CounterAdd { by } => Some(*by),
            Self::Put { .. }
            | Self::Replace { .. }
            | Self::AddSibling { .. }
            | Self::Delete
            | Self::Enable
            | Self::Disable
            | Self::SetAdd { .. }
            | Self::SetRemove { .. }
            | Self::SetClear
            | Self::CounterReset
            | Self::MapUpdate { .. }
            | Self::MapRemove { .. }
            | Self::Patch(_) => None,
        }
    }

    /// Returns whether binding fixes counter totals, or the floors up to which a reset removes
    /// them. A session may bind such an operation only when all its earlier ones on the key have a
    /// verdict: applied, refused or unknown (docs/design/data-model.md#binding).
    #[must_use]
    pub fn binds_counters(&self) -> bool {
        let (path, operation) = self.target();
        match operation {
            Self::CounterAdd { .. }
            | Self::CounterReset
            | Self::Delete
            | Self::MapRemove { .. }
            | Self::Patch(_) => true,
            // Inside a map, a write resets a counter only if it finds one; see
            // `Object::resets_more_than`.
            Self::Replace { .. } => path.is_empty(),
            Self::Put { .. }
            | Self::AddSibling { .. }
            | Self::Enable
            | Self::Disable
            | Self::SetAdd { .. }
            | Self::SetRemove { .. }
            | Self::SetClear
            | Self::MapUpdate { .. } => false,
        }
    }

    /// Returns the register value that the operation writes, also inside a map; of a patch, the
    /// first one.
    #[must_use]
    pub fn value(&self) -> Option<&Value> {
        let (_, target) = self.target();
        if let Self::Put { value } | Self::Replace { value } | Self::AddSibling { value } = target {
            Some(value)
        } else if let Self::Patch(patch) = target {
            patch.parts.iter().find_map(|(_, part)| part.value())
        } else {
            None
        }
    }

    /// Returns all register values that the operation writes.
    #[must_use]
    pub fn values(&self) -> Vec<&Value> {
        let Self::Patch(patch) = self else { return self.value().into_iter().collect() };
        patch.parts.iter().filter_map(|(_, part)| part.value()).collect()
    }

    /// Sets the expiry of each written register value and of the additions of a patch, unless they
    /// have one. It must be set before binding, which fixes it.
    pub fn expire_by_default(&mut self, expires_at: Option<WallTime>) {
        if let (Self::Patch(patch), Some(_)) = (&mut *self, expires_at) {
            patch.mark_additions(&|_| expires_at);
        }
        self.expire_values_by_default(expires_at);
    }

    /// Does the same for the values alone.
    pub fn expire_values_by_default(&mut self, expires_at: Option<WallTime>) {
        self.change_values(&|value| value.expires_at = value.expires_at.or(expires_at));
    }

    /// Returns the type that the operation is for; `None` for `Delete`.
    #[must_use]
    pub const fn type_tag(&self) -> Option<TypeTag> {
        Some(match self {
            Self::Put { .. } | Self::Replace { .. } | Self::AddSibling { .. } => TypeTag::Register,
            Self::Enable | Self::Disable => TypeTag::Flag,
            Self::SetAdd { .. } | Self::SetRemove { .. } | Self::SetClear => TypeTag::Set,
            Self::CounterAdd { .. } | Self::CounterReset => TypeTag::Counter,
            Self::MapUpdate { .. } | Self::MapRemove { .. } | Self::Patch(_) => TypeTag::Map,
            Self::Delete => return None,
        })
    }

    pub(super) fn change_values(&mut self, change: &dyn Fn(&mut Value)) {
        match self {
            Self::Put { value } | Self::Replace { value } | Self::AddSibling { value } => {
                change(value)
            }
            Self::MapUpdate { operation, .. } => operation.change_values(change),
            Self::Patch(patch) => {
                for (_, part) in patch.parts.iter_mut() {
                    part.change_values(change);
                }
            }
            Self::Delete
            | Self::Enable
            | Self::Disable
            | Self::SetAdd { .. }
            | Self::SetRemove { .. }
            | Self::SetClear
            | Self::CounterAdd { .. }
            | Self::CounterReset
            | Self::MapRemove { .. } => {}
        }
    }

    /// Returns whether the operation writes a JSON number or array into a map field. It must read
    /// the key first, because the edits that it has not seen apply to the new value.
    #[must_use]
    pub fn writes_base(&self) -> bool {
        self.parts().iter().any(|(path, part)| !path.is_empty() && part.puts_base())
    }

    /// Returns whether the operation writes a JSON number or array into the field at `path`.
    #[must_use]
    pub fn writes_base_at(&self, path: &[String]) -> bool {
        !path.is_empty() && self.parts().iter().any(|(at, part)| at == path && part.puts_base())
    }

    /// Returns whether the operation changes a counter or a set in a map field.
    #[must_use]
    pub fn edits_field(&self) -> bool {
        let is_edit =
            |part: &Self| matches!(part.type_tag(), Some(TypeTag::Counter | TypeTag::Set));
        self.parts().iter().any(|(path, part)| !path.is_empty() && is_edit(part))
    }

    /// Returns whether the effect of the operation depends on what its writer has seen of the key.
    #[must_use]
    pub fn observes(&self) -> bool {
        match self {
            Self::Replace { .. }
            | Self::Delete
            | Self::Disable
            | Self::SetRemove { .. }
            | Self::SetClear
            | Self::CounterReset
            | Self::MapRemove { .. }
            | Self::Patch(_) => true,
            Self::Put { .. }
            | Self::AddSibling { .. }
            | Self::Enable
            | Self::SetAdd { .. }
            | Self::CounterAdd { .. } => false,
            Self::MapUpdate { operation: inner, .. } => inner.observes() || self.writes_base(),
        }
    }

    /// Returns whether the operation, without a context, removes all that a read would show of its
    /// places.
    #[must_use]
    pub fn removes_seen(&self, conflict: Conflict) -> bool {
        if let Self::Patch(patch) = self {
            patch.removes_seen(conflict)
        } else {
            !self.brings_content()
        }
    }

    /// Returns whether the operation, or a part of it, only removes, and so does nothing unless the
    /// key's content is known.
    #[must_use]
    pub fn has_removal(&self) -> bool {
        let Self::Patch(patch) = self else { return !self.brings_content() };
        !patch.is_whole() && patch.parts().any(|(_, part)| !part.brings_content())
    }

    /// Returns whether the operation must be bound to the context of a read, because it replaces
    /// what that shows.
    #[must_use]
    pub fn needs_context(&self, conflict: Conflict) -> bool {
        self.removes_seen(conflict) || self.writes_base() || self.marked_fields().next().is_some()
    }

    /// Returns whether the replica that binds the operation must know `found`, the result of its
    /// read.
    #[must_use]
    pub fn depends_on(&self, found: &Object, conflict: Conflict) -> bool {
        self.removes_seen(conflict)
            || self.parts().iter().any(|(path, part)| part.puts_base() && found.has_edits(path))
    }

    fn puts_base(&self) -> bool {
        matches!(self, Self::Put { value } | Self::Replace { value } | Self::AddSibling { value } if value.resembled_type().is_some())
    }

    /// Returns the places that the operation works on, each with an operation that has no path of
    /// its own.
    pub(super) fn parts(&self) -> Vec<(Path, &Self)> {
        if let Self::Patch(patch) = self {
            return patch
                .parts
                .iter()
                .filter(|(_, part)| !part.is_expiry_mark())
                .map(|(path, part)| (path.clone(), part))
                .collect();
        }
        let (mut path, mut target) = self.target();
        if let Self::MapRemove { field } = target {
            path.push(field);
            target = &Self::Delete;
        }
        vec![(path.into_iter().cloned().collect(), target)]
    }

    /// Returns the operation inside all map updates, and the fields that lead to it.
    pub(super) fn target(&self) -> (Vec<&String>, &Self) {
        let mut path = Vec::new();
        let mut operation = self;
        while let Self::MapUpdate { field, operation: inner } = operation {
            path.push(field);
            operation = inner;
        }
        (path, operation)
    }
}
