//! Turns the bytes of an input into UTF-8 without a byte order mark.
//!
//! Shape: gzip and zstd are recognized by their first bytes, UTF-16 by its byte order mark.
//! Everything else passes unchanged. Damaged or truncated input is an error of the read, never a
//! shorter text.

use std::io::{self, BufRead, Cursor, Read};

use flate2::read::MultiGzDecoder;

/// Returns the text of an input.
pub(super) fn text(input: Box<dyn Read>) -> io::Result<Box<dyn Read>> {
    let (head, input) = peek(input)?;
    let input: Box<dyn Read> = match head[..] {
        [0x1f, 0x8b, ..] => Box::new(MultiGzDecoder::new(input)),
        [0x28, 0xb5, 0x2f, 0xfd] | [0x50..=0x5f, 0x2a, 0x4d, 0x18] => {
            Box::new(zstd::Decoder::new(input)?)
        }
        _ => input,
    };

    let (head, mut input) = peek(input)?;
    let (mark_bytes, unit): (usize, Option<Utf16Unit>) = match head[..] {
        [0xef, 0xbb, 0xbf, ..] => (3, None),
        [0xff, 0xfe, ..] => (2, Some(u16::from_le_bytes)),
        [0xfe, 0xff, ..] => (2, Some(u16::from_be_bytes)),
        [b'P', b'K', 3, 4] => {
            return Err(invalid(
                "this is a zip archive or a spreadsheet; unpack it, or save it as CSV",
            ));
        }
        [0, ..] | [_, 0, ..] => {
            return Err(invalid(
                "this is not text, or UTF-16 without a byte order mark; convert it to UTF-8",
            ));
        }
        _ => (0, None),
    };
    input.read_exact(&mut [0; 3][..mark_bytes])?;
    Ok(match unit {
        Some(unit) => Box::new(pieces(utf16(input, unit))),
        None => input,
    })
}

/// Makes a unit of UTF-16 from two bytes.
type Utf16Unit = fn([u8; 2]) -> u16;

/// Creates the error for an input that does not have its format.
pub(super) fn invalid(reason: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_string())
}

/// Returns a reader of the pieces that `next` makes, until it returns `None`.
pub(super) fn pieces(next: impl FnMut() -> io::Result<Option<Vec<u8>>>) -> impl Read {
    PieceReader { next, piece: Cursor::default() }
}

struct PieceReader<F> {
    next: F,
    piece: Cursor<Vec<u8>>,
}

impl<F: FnMut() -> io::Result<Option<Vec<u8>>>> Read for PieceReader<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.piece.fill_buf()?.is_empty() {
            let Some(piece) = (self.next)()? else { return Ok(0) };
            self.piece = Cursor::new(piece);
        }
        self.piece.read(buffer)
    }
}

/// Returns the first four bytes, and the whole input.
fn peek(mut input: Box<dyn Read>) -> io::Result<(Vec<u8>, Box<dyn Read>)> {
    let mut head = Vec::new();
    input.by_ref().take(4).read_to_end(&mut head)?;
    Ok((head.clone(), Box::new(Cursor::new(head).chain(input))))
}

fn utf16(mut input: impl Read, unit: Utf16Unit) -> impl FnMut() -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    let mut buffer = vec![0; 1 << 16];
    move || {
        let read = input.read(&mut buffer)?;
        if read == 0 {
            return if bytes.is_empty() {
                Ok(None)
            } else {
                Err(invalid("the UTF-16 text ends inside a character"))
            };
        }
        bytes.extend_from_slice(&buffer[..read]);
        let mut units: Vec<u16> = bytes.as_chunks().0.iter().copied().map(unit).collect();
        // The first half of a surrogate pair waits for the second.
        units.pop_if(|last| (0xd800..0xdc00).contains(last));
        bytes.drain(..2 * units.len());
        let text = String::from_utf16(&units).map_err(|_| {
            invalid("invalid UTF-16 after a byte order mark; convert the file to UTF-8")
        })?;
        Ok(Some(text.into_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::read::GzEncoder;

    use super::*;

    /// Decodes bytes that arrive one by one.
    fn decoded(bytes: &[u8]) -> io::Result<String> {
        let mut bytes = std::collections::VecDeque::from(bytes.to_vec());
        io::read_to_string(text(Box::new(pieces(move || {
            Ok(bytes.pop_front().map(|byte| vec![byte]))
        })))?)
    }

    #[test]
    fn every_encoding_gives_the_same_text_and_a_truncated_one_is_an_error() {
        let marked = "\u{feff}a,ü\n🐟";
        let mut gzip = Vec::new();
        GzEncoder::new(marked.as_bytes(), Compression::default()).read_to_end(&mut gzip).unwrap();
        let little: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        let frames = little.chunks(5).flat_map(|part| zstd::encode_all(part, 1).unwrap()).collect();

        assert_eq!(decoded(marked.as_bytes()).unwrap(), "a,ü\n🐟");
        for bytes in [gzip, little, big, frames] {
            assert_eq!(decoded(&bytes).unwrap(), "a,ü\n🐟", "{bytes:?}");
            assert!(decoded(&bytes[..bytes.len() - 2]).is_err(), "{bytes:?}");
        }
    }
}
