//! Refuses a `--collection` that applies to no record.
//!
//! Why: a record's own collection wins. An export that is meant to be copied into another
//! collection would replace the data of its source.

use std::io::{BufRead, BufReader, Read};

use super::decoding::{invalid, pieces};
use super::formats::LineForm;
use super::lines::LINE_BYTES_MAX;

/// Returns the same lines. Their end is an error if all records name a collection, and some name
/// another one than `name`.
pub(super) fn checked(lines: Box<dyn Read>, form: LineForm, name: String) -> Box<dyn Read> {
    let mut lines = BufReader::new(lines);
    let mut is_applied = false;
    let mut has_other = false;
    Box::new(pieces(move || {
        let mut line = Vec::new();
        if lines.by_ref().take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut line)? == 0 {
            return if has_other && !is_applied { Err(invalid(UNUSED)) } else { Ok(None) };
        }
        if !is_applied
            && let Ok(text) = str::from_utf8(&line)
            && let Ok(Some(record)) = (form.parse)(text.trim_end())
        {
            match record.collection {
                Some(own) => has_other |= own != name.as_bytes(),
                None => is_applied = true,
            }
        }
        Ok(Some(line))
    }))
}

const UNUSED: &str = "--collection applies to no record, because each names its own; omit it, or remove `collection` from the input, as with `jq -c 'del(.collection)'`";
