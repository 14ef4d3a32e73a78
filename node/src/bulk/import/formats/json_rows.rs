//! Reads the rows of a JSON text, without holding more than one.
//!
//! Shape: the rows are the objects at the end of a path of member names. An array on the way stands
//! for each of its items, and several documents can follow each other. serde reads whole values
//! only, so the brackets around the rows are read here.
//! Invariant: an object on the path that lacks the next member is reported as a row, and passed
//! over only in a dump whose format has such objects.

use std::io::{self, BufRead, Read};

use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::value::RawValue;
use shoal_server::json::record::reason_of;

use super::{InputRow, RowSource};
use crate::bulk::import::decoding::invalid;
use crate::bulk::import::lines::LINE_BYTES_MAX;

pub(super) struct JsonRows<R> {
    text: TrackedText<R>,
    path: Vec<String>,
    /// What the reader is inside of, from the outermost.
    open: Vec<Container>,
    count: u64,
    skips_others: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Container {
    Array,
    /// An object on the path, before the value of its member.
    Member,
    /// The same object, once that value has begun.
    Object,
}

impl<R: BufRead> JsonRows<R> {
    pub(super) const fn new(text: R, path: Vec<String>) -> Self {
        Self { text: TrackedText::new(text), path, open: Vec::new(), count: 0, skips_others: false }
    }

    /// Passes over the objects that lack the next member of the path.
    pub(super) fn skipping_others(self) -> Self {
        Self { skips_others: true, ..self }
    }

    /// Looks out for these members in the objects around the rows.
    pub(super) fn watching(mut self, names: &'static [&'static str]) -> Self {
        self.text.watched = names;
        self
    }

    /// Returns, once, whether the latest document has a watched member that is not null.
    pub(super) fn take_watched(&mut self) -> bool {
        std::mem::take(&mut self.text.has_watched)
    }

    pub(super) fn into_source(mut self) -> RowSource
    where
        R: 'static,
    {
        Box::new(move || self.next())
    }

    pub(super) fn next(&mut self) -> io::Result<Option<InputRow>> {
        let row = loop {
            let inside = self.open.last().copied();
            let depth = self.open.iter().filter(|open| **open != Container::Array).count();
            if let Some(member @ Container::Member) = self.open.last_mut() {
                *member = Container::Object;
            }

            match (inside, self.text.next_token()?) {
                (None, None) => return Ok(None),
                (Some(Container::Object), _) => {
                    self.open.pop();
                    if self.text.find_member(|name| name == self.path[depth - 1])? {
                        self.open.push(Container::Member);
                    }
                }
                (_, None) => {
                    return Err(self
                        .text
                        .mistake("the array has no end; the file may be incomplete"));
                }
                (Some(Container::Array), Some(b',')) => self.text.advance()?,
                (Some(Container::Array), Some(b']')) => {
                    self.text.advance()?;
                    self.open.pop();
                }
                (None | Some(Container::Member), Some(b'[')) => {
                    self.text.advance()?;
                    self.open.push(Container::Array);
                }
                (_, Some(b'{')) => {
                    let Some(step) = self.path.get(depth) else {
                        break Ok(Some(
                            self.text.value::<Box<RawValue>>(LINE_BYTES_MAX)?.get().to_owned(),
                        ));
                    };
                    self.text.advance()?;
                    if depth == 0 {
                        self.text.has_watched = false;
                    }
                    if self.text.find_member(|name| name == step)? {
                        self.open.push(Container::Member);
                    } else if !self.skips_others {
                        break Err(format!(
                            "no `{step}` for --rows in the object that ends in line {}",
                            self.text.line
                        ));
                    }
                }
                (_, Some(_)) => {
                    self.text.advance()?;
                    return Err(self.text.mistake("expected a JSON object; each row must be one"));
                }
            }
        };
        self.count += 1;
        Ok(Some((self.count, row)))
    }
}

/// Returns the names in the object with which `head` begins, as far as they can be read.
pub(super) fn first_names(head: &[u8]) -> Vec<String> {
    let mut names = Vec::new();
    if let Some(members) = head.trim_ascii().strip_prefix(b"{") {
        let _ = TrackedText::new(members).find_member(|name| {
            names.push(name.to_owned());
            false
        });
    }
    names
}

/// Returns whether a member of the object with which `head` begins is an array or an object.
pub(super) fn is_nested(head: &[u8], member: &str) -> bool {
    let mut members = TrackedText::new(head.trim_ascii().strip_prefix(b"{").unwrap_or_default());
    members.find_member(|name| name == member).unwrap_or(false)
        && matches!(members.next_token(), Ok(Some(b'[' | b'{')))
}

/// A text that knows the position of its reader.
struct TrackedText<R> {
    text: R,
    line: u64,
    column: u64,
    /// Names of members, and whether one of them was passed over with a value.
    watched: &'static [&'static str],
    has_watched: bool,
}

impl<R: BufRead> TrackedText<R> {
    const fn new(text: R) -> Self {
        Self { text, line: 1, column: 0, watched: &[], has_watched: false }
    }

    fn mistake(&self, reason: &str) -> io::Error {
        invalid(format!("line {}, column {}: {reason}", self.line, self.column))
    }

    fn advance(&mut self) -> io::Result<()> {
        self.read_exact(&mut [0])
    }

    /// Skips white space, and returns the next byte without reading it.
    fn next_token(&mut self) -> io::Result<Option<u8>> {
        self.skip_while(|byte| byte.is_ascii_whitespace())
    }

    fn skip_while(&mut self, is_skipped: fn(u8) -> bool) -> io::Result<Option<u8>> {
        loop {
            match self.text.fill_buf()?.first().copied() {
                Some(byte) if is_skipped(byte) => self.advance()?,
                token => return Ok(token),
            }
        }
    }

    /// Reads a value that is no number: serde would take the byte after a number, too.
    fn value<T: DeserializeOwned>(&mut self, bytes_max: usize) -> io::Result<T> {
        let mut text = self.by_ref().take(bytes_max as u64);
        let value = T::deserialize(&mut serde_json::Deserializer::from_reader(&mut text));
        if text.limit() == 0 {
            return Err(self.mistake(&format!(
                "the row is longer than {bytes_max} bytes; name the rows in it with --rows"
            )));
        }
        value.map_err(|error| self.mistake(&reason_of(&error)))
    }

    /// Reads an open object up to the value of a wanted member. Returns false after the end of the
    /// object.
    fn find_member(&mut self, mut is_wanted: impl FnMut(&str) -> bool) -> io::Result<bool> {
        while self.skip_while(|byte| byte.is_ascii_whitespace() || byte == b',')? != Some(b'}') {
            let name: String = self.value(LINE_BYTES_MAX)?;
            if self.next_token()? != Some(b':') {
                return Err(self.mistake("expected `:`"));
            }
            self.advance()?;
            if is_wanted(&name) {
                return Ok(true);
            }

            let token = self.next_token()?;
            self.has_watched |= token != Some(b'n') && self.watched.contains(&name.as_str());
            if matches!(token, Some(b'-' | b'0'..=b'9')) {
                self.skip_while(|byte| b"0123456789+-.eE".contains(&byte))?;
            } else {
                self.value::<IgnoredAny>(usize::MAX)?;
            }
        }
        self.advance().map(|()| false)
    }
}

impl<R: Read> Read for TrackedText<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.text.read(buffer)?;
        for byte in &buffer[..read] {
            (self.line, self.column) =
                if *byte == b'\n' { (self.line + 1, 0) } else { (self.line, self.column + 1) };
        }
        Ok(read)
    }
}
