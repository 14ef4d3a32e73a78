//! What the readers of a file have to tell the user about rows that they accept.
//!
//! Shape: equal remarks are counted, and printed as one note with the place of the first.
//! Invariant: no remark quotes the input, so their number is bounded.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::terminal::output::note;

/// The remarks of one pass through an input. Clones share them.
#[derive(Clone, Default)]
pub(super) struct InputNotes(Rc<RefCell<BTreeMap<&'static str, Occurrences>>>);

struct Occurrences {
    /// The number of a line, or of an element of JSON.
    first: u64,
    further_count: u64,
}

impl InputNotes {
    pub(super) fn add(&self, number: u64, remark: &'static str) {
        let mut remarks = self.0.borrow_mut();
        remarks
            .entry(remark)
            .and_modify(|known| known.further_count += 1)
            .or_insert(Occurrences { first: number, further_count: 0 });
    }

    /// Returns the notes. `unit` is what their numbers count.
    pub(super) fn texts(&self, unit: &str) -> Vec<String> {
        let text = |(remark, at): (&&str, &Occurrences)| match at.further_count {
            0 => format!("note: {unit} {}: {remark}", at.first),
            count => format!("note: {unit} {}, and {count} more: {remark}", at.first),
        };
        self.0.borrow().iter().map(text).collect()
    }

    pub(super) fn print(&self, unit: &str) {
        for text in self.texts(unit) {
            note(text);
        }
    }
}
