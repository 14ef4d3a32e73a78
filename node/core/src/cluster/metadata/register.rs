//! A last-writer-wins register that needs no clock.
//!
//! Shape: the marker is a revision, which counts the changes, followed by the value itself. Two
//! nodes that change a register concurrently can reach the same revision. The greater value wins
//! then, so that all nodes keep the same one. Only the marker is encoded, because it contains the
//! value.

use crdts::LWWReg;

/// A value with its marker: the revision, and the value again.
pub(super) type Register<T> = LWWReg<T, (u64, T)>;

/// Returns the register that has this revision and value.
pub(super) fn from_marker<T: Clone>(marker: (u64, T)) -> Register<T> {
    LWWReg { val: marker.1.clone(), marker }
}

/// Returns the number of changes of a register.
pub(super) const fn revision<T>(register: &Register<T>) -> u64 {
    register.marker.0
}

/// Replaces the value, and returns the new revision.
pub(super) fn overwrite<T: Clone>(register: &mut Register<T>, value: T) -> u64 {
    let next = revision(register).saturating_add(1);
    *register = from_marker((next, value));
    next
}
