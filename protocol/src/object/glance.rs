//! Finds out from an object's canonical bytes whether a reader would see any content, without decoding the object.
//!
//! Why: a page of a listing needs only this of most of its rows. The search stops at the first live content, which
//! is mostly at the beginning.
//! Invariant: the result is the same as that of `Object::is_absent` for the decoded object.

use crate::msgpack::{DecodeError, Kind, Reader};
use crate::object::codec::DEPTH_MAX;
use crate::object::counter::Cell;
use crate::object::projection::Conflict;
use crate::object::value::TypeTag;
use crate::object::{MARKER_FIELD, Object};
use crate::time::{Hlc, WallTime};

impl Object {
    /// Returns whether a reader would see no content at the time `wall`. `input` must be bytes that `decode`
    /// accepts.
    ///
    /// # Errors
    /// The bytes are not an object. Only the part that is read is checked.
    pub fn is_absent_in(input: &[u8], conflict: Conflict, wall: WallTime) -> Result<bool, DecodeError> {
        let mut reader = Reader::new(input);
        Self::skip_head(&mut reader)?;
        let shows = Glance { reader, conflict, wall }.shows_content(0);
        shows.map(|shows| !shows).or_else(|_| Ok(Self::decode(input)?.is_absent(conflict, wall)))
    }
}

/// Goes through the stores of an object. After live content was found, the position of the reader has no meaning.
struct Glance<'a> {
    reader: Reader<'a>,
    conflict: Conflict,
    wall: WallTime,
}

impl Glance<'_> {
    fn shows_content(&mut self, depth: usize) -> Result<bool, DecodeError> {
        for index in 0..self.reader.map()? {
            let number = self.reader.byte()?;
            // Removal marks, and edits behind a value that has expired, are left to the decoded object.
            let tag = TypeTag::ALL.into_iter().find(|tag| tag.number() == number).filter(|_| index == 0 || depth == 0);
            let shows = match tag.ok_or(UNDECIDED)? {
                TypeTag::Register => self.shows_value()?,
                // The encoding leaves out empty stores, so this one has content.
                TypeTag::Flag | TypeTag::Set => true,
                TypeTag::Counter => self.shows_count()?,
                TypeTag::Map if depth == DEPTH_MAX => return Err(DecodeError::TooDeep),
                TypeTag::Map if depth == 0 && self.conflict == Conflict::DeleteWins => self.shows_marker()?,
                TypeTag::Map => self.shows_field(depth)?,
            };
            if shows {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn shows_marker(&mut self) -> Result<bool, DecodeError> {
        self.reader.map()?;
        match self.reader.str()? {
            MARKER_FIELD => self.shows_content(1),
            // This field comes before the marker, and a glance cannot pass over live content.
            "" => Err(UNDECIDED),
            _ => Ok(false),
        }
    }

    fn shows_field(&mut self, depth: usize) -> Result<bool, DecodeError> {
        for _ in 0..self.reader.map()? {
            self.reader.str()?;
            if self.shows_content(depth + 1)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn shows_value(&mut self) -> Result<bool, DecodeError> {
        let mut greatest = None;
        let mut greatest_shows = false;
        let mut any_shows = false;
        for _ in 0..self.reader.array()? {
            self.reader.array()?;
            // The table lists actors in ascending order, so their indexes compare like the actors.
            let dot = (self.reader.uint()?, self.reader.uint()?);
            // An entry without a date may be an expiry mark.
            let date = Some(self.reader.uint()?).filter(|date| *date > 0).ok_or(UNDECIDED)?;
            let order = Some((date, dot));
            if self.reader.kind()? == Kind::Str {
                self.reader.str()?;
            } else {
                self.reader.uint()?;
            }
            let shows = if self.reader.kind()? == Kind::Nil {
                self.reader.nil()?;
                true
            } else {
                WallTime(self.reader.uint()?) > self.wall
            };
            self.reader.bin_slice()?;

            any_shows |= shows;
            if order > greatest {
                (greatest, greatest_shows) = (order, shows);
            }
        }
        Ok(match self.conflict {
            Conflict::Siblings => any_shows,
            Conflict::Lww | Conflict::DeleteWins => greatest_shows,
        })
    }

    fn shows_count(&mut self) -> Result<bool, DecodeError> {
        let mut is_live = false;
        for _ in 0..self.reader.array()? / 6 {
            self.reader.uint()?;
            let mut total = || self.reader.uint();
            is_live |= Cell { p: total()?, n: total()?, pr: total()?, nr: total()?, date: Hlc(total()?) }.is_live();
        }
        Ok(is_live)
    }
}

/// Ends a glance that cannot tell.
const UNDECIDED: DecodeError = DecodeError::expected("plain content");
