//! Writes JSON arrays, and objects whose members are strings.

use crate::plain;

pub(super) fn list<T>(
    items: impl Iterator<Item = T>,
    mut write: impl FnMut(T, &mut String),
) -> String {
    let mut out = String::from("[");
    for (at, item) in items.enumerate() {
        if at > 0 {
            out.push(',');
        }
        write(item, &mut out);
    }
    out.push(']');
    out
}

pub(super) fn members(fields: &[(&str, &str)], out: &mut String) {
    for (at, (name, value)) in fields.iter().enumerate() {
        out.push(if at > 0 { ',' } else { '{' });
        plain::text(name, out);
        out.push(':');
        plain::text(value, out);
    }
    out.push('}');
}
