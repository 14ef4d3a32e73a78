//! Bases: a JSON value in a map field from which the counter or the set in that field starts.
//!
//! Why: plain JSON has no counters and sets. A document is written with `"stock": 10`, and patched with an addition
//! of -1. If that converted the value into a counter, two concurrent patches would each add the 10.
//! Shape: an integer is the base of a counter, and an array of texts and integers that of a set. Both types stay in the
//! field, and a view shows their sum or their union. The few lines that read them keep a JSON library out of browsers.
//! Source: docs/design/data-model.md#documents.

use std::collections::BinaryHeap;

use crate::causality::Dot;
use crate::object::body::Body;
use crate::object::join::DotStore;
use crate::object::projection::values;
use crate::object::register::winner;
use crate::object::{Conflict, ContentType, Element, Object, TypeTag, Value};
use crate::time::WallTime;

/// Most bytes of the bases that one operation may use. Guess: reading them takes half a millisecond.
pub(super) const BASES_BYTES_MAX: usize = 64 << 10;

impl Object {
    /// Returns whether `delta` starts a counter on a base other than 0 that expires after `wall`. The counter would then
    /// show its additions alone.
    #[must_use]
    pub fn counts_on_expiring_base(&self, delta: &Self, wall: WallTime) -> bool {
        let mut bases = Vec::new();
        self.body.collect_expiring_bases(&delta.body, wall, &mut bases);
        !bases.is_empty() && !self.removed_by(delta).covers_all(&bases.into_iter().collect())
    }
}

impl Body {
    /// Returns the value of the counter in this field, if it has a base.
    pub(crate) fn counter_with_base(&self, conflict: Conflict, wall: WallTime) -> Option<i64> {
        let base = self.counter.is_live().then(|| self.only_shown(conflict, wall))??;
        Some(base.integer()?.saturating_add(self.counter.value()))
    }

    /// Returns the elements of the set in this field in order, if it has a base.
    pub(super) fn set_with_base(&self, conflict: Conflict, wall: WallTime) -> Option<Vec<Element>> {
        let base = (!self.set.is_empty()).then(|| self.only_shown(conflict, wall))??;
        let mut all = BinaryHeap::new();
        base.each_element(&mut |element, _| all.push(element))?;
        self.set.iter().for_each(|(element, _)| all.push(element.clone()));
        let mut all = all.into_sorted_vec();
        all.dedup();
        Some(all)
    }

    fn collect_expiring_bases(&self, delta: &Self, wall: WallTime, bases: &mut Vec<Dot>) {
        for (field, inner) in delta.map.iter() {
            let Some(here) = self.map.get(field) else { continue };
            if !here.counter.is_live()
                && inner.counter.adds_to(&here.counter)
                && let Some((dot, base)) = winner(&here.register)
                && base.value.expires_at.is_some_and(|at| at > wall)
                && base.value.integer().is_some_and(|number| number != 0)
            {
                bases.push(dot);
            }
            here.collect_expiring_bases(inner, wall, bases);
        }
    }

    fn only_shown(&self, conflict: Conflict, wall: WallTime) -> Option<Value> {
        let mut values = values(self, conflict, wall);
        values.pop().filter(|_| values.is_empty())
    }
}

impl Value {
    /// Returns `Counter` for any JSON number, and `Set` for any JSON array.
    pub(super) fn resembled_type(&self) -> Option<TypeTag> {
        let first = self.bytes.iter().take(INDENT_BYTES_MAX).find(|byte| !byte.is_ascii_whitespace());
        match first.filter(|_| self.content_type == ContentType::Json)? {
            b'-' | b'0'..=b'9' => Some(TypeTag::Counter),
            b'[' => Some(TypeTag::Set),
            _ => None,
        }
    }

    /// Returns whether the value is `null` or `{}`.
    pub(super) fn is_placeholder(&self) -> bool {
        self.content_type == ContentType::Json && matches!(self.bytes.first(), Some(b'n' | b'{')) && !self.has_members()
    }

    /// Returns whether the value is a JSON object with members.
    pub(super) fn has_members(&self) -> bool {
        let mut start = self.bytes.iter().take(INDENT_BYTES_MAX).filter(|byte| !byte.is_ascii_whitespace());
        self.content_type == ContentType::Json && start.next() == Some(&b'{') && start.next() != Some(&b'}')
    }

    /// Returns whether the value can be the base of this type. Its size must fit into `bytes_left`, and is taken from it.
    pub(super) fn is_base_of(&self, tag: TypeTag, bytes_left: &mut usize) -> bool {
        let left = bytes_left.checked_sub(self.bytes.len()).filter(|_| self.resembled_type() == Some(tag));
        *bytes_left = left.unwrap_or(*bytes_left);
        left.is_some() && (self.integer().is_some() || self.each_element(&mut |_, _| {}).is_some())
    }

    /// Returns the base of a set without some elements; `None` if it has none of them.
    pub(super) fn without(&self, removed: &[&Element]) -> Option<Self> {
        let (mut text, mut is_changed) = (String::from("["), false);
        self.each_element(&mut |element, json| {
            if removed.binary_search(&&element).is_ok() {
                is_changed = true;
            } else {
                text.push_str(if text.len() > 1 { "," } else { "" });
                text.push_str(json);
            }
        })?;
        text.push(']');
        is_changed.then(|| Self { expires_at: self.expires_at, ..Self::json(text) })
    }

    fn integer(&self) -> Option<i64> {
        self.base_text()?.parse().ok()
    }

    /// Calls `visit` with each element of an array and its JSON text. Returns `None` if this is not the base of a set.
    fn each_element(&self, visit: &mut dyn FnMut(Element, &str)) -> Option<()> {
        let mut rest = self.base_text()?.strip_prefix('[')?.strip_suffix(']')?.trim_ascii();
        while !rest.is_empty() {
            let (element, after) = read_element(rest)?;
            visit(element, rest.get(..rest.len() - after.len())?);
            if after.is_empty() {
                break;
            }
            rest = Some(after.trim_ascii().strip_prefix(',')?.trim_ascii()).filter(|rest| !rest.is_empty())?;
        }
        Some(())
    }

    fn base_text(&self) -> Option<&str> {
        self.resembled_type().filter(|_| self.bytes.len() <= BASES_BYTES_MAX)?;
        std::str::from_utf8(self.bytes.trim_ascii()).ok()
    }
}

/// Reads a JSON string or integer, and returns the text after it.
fn read_element(json: &str) -> Option<(Element, &str)> {
    let Some(mut chars) = json.strip_prefix('"').map(str::chars) else {
        let length = json.bytes().take_while(|byte| matches!(byte, b'-' | b'0'..=b'9')).count();
        let (digits, rest) = json.split_at_checked(length)?;
        return Some((Element::Int(digits.parse().ok()?), rest));
    };

    // Escapes name UTF-16 units, two of which can make one character.
    let mut units = Vec::new();
    loop {
        match chars.next()? {
            '"' => return Some((Element::Text(String::from_utf16(&units).ok()?), chars.as_str())),
            '\\' => units.push(match chars.next()? {
                'u' => {
                    (0..4).try_fold(0, |unit, _| Some(unit << 4 | u16::try_from(chars.next()?.to_digit(16)?).ok()?))?
                }
                escaped => b"\"\\/\x08\x0c\n\r\t"["\"\\/bfnrt".find(escaped)?].into(),
            }),
            plain => units.extend_from_slice(plain.encode_utf16(&mut [0; 2])),
        }
    }
}

/// Most bytes that are searched for the first character of a value.
const INDENT_BYTES_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    fn elements(json: &'static str) -> Option<Vec<Element>> {
        let mut all = Vec::new();
        Value::json(json).each_element(&mut |element, _| all.push(element)).map(|()| all)
    }

    #[test]
    fn only_an_array_of_texts_and_integers_is_the_base_of_a_set() {
        let expected = vec![Element::Text("é\",]\n😀".into()), Element::Int(-7)];
        assert_eq!(elements(r#" [ "é\",]\n\ud83d\ude00" , -7 ] "#), Some(expected));
        assert_eq!(elements("[ ]"), Some(Vec::new()));
        for other in ["1", "[1.5]", "[1,]", "[1 2]", "[[]]", "[null]", r#"["a]"#, r#"["\ud83d"]"#, r#"["\é"]"#] {
            assert_eq!(elements(other), None, "{other}");
        }
    }
}
