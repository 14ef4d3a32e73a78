//! The removed parts of an object: removal marks, the written elements that they hide, and reset
//! counter cells.
//!
//! Why: merges need these parts, but no read shows them, so quotas do not charge them.
//! Source: docs/design/quotas.md#removed-parts. Units: bytes of the canonical encoding.

use crate::json;
use crate::object::Object;
use crate::object::body::Body;
use crate::object::element_json;
use crate::object::join::DotStore;
use crate::object::keyed::Keyed;

impl Object {
    /// Returns whether the object has a removal mark or a reset counter cell, in constant time.
    #[must_use]
    pub fn has_removed_parts(&self) -> bool {
        self.has_marks() || self.body.reset_cells() > 0
    }

    /// Returns how many of the object's `encoded_bytes` belong to removed parts, and to the fields
    /// that hold nothing else. If there are any, it encodes the rest.
    #[must_use]
    pub fn removed_bytes(&self, encoded_bytes: usize) -> usize {
        if !self.has_removed_parts() {
            return 0;
        }
        let rest = Self {
            gone: self.gone.clone(),
            traces: self.traces.clone(),
            ..Self::new(self.context.clone(), without_removed(&self.body))
        };
        encoded_bytes.saturating_sub(rest.encode().len())
    }
}

fn without_removed(body: &Body) -> Body {
    let Body { register, flag, set, marks, counter, map } = body;
    let mut shown = register.clone();
    for dot in register.dots().filter(|_| !marks.is_empty()) {
        if let Some(entry) = shown.value_mut(dot)
            && let Some(elements) = entry.value.elements()
            && elements.iter().any(|element| marks.get(element).is_some())
        {
            let kept = elements.iter().filter(|element| marks.get(element).is_none());
            entry.value.bytes = json::array(kept.map(element_json)).into();
        }
    }
    Body {
        register: shown,
        flag: flag.clone(),
        set: set.clone(),
        marks: Keyed::default(),
        counter: counter.only(|_, cell| cell.is_live()),
        map: map.parts(&|_, field| without_removed(field)),
    }
}
