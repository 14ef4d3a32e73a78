//! Turns the bytes of an input into UTF-8 without a byte order mark.
//!
//! Shape: gzip and zstd are recognized by their first bytes. The encoding is that of the byte order
//! mark, or else the named one, or else UTF-8. Damaged or truncated input is an error of the read,
//! never a shorter text or a replacement character.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use encoding_rs::{DecoderResult, Encoding, UTF_8};
use flate2::read::MultiGzDecoder;

/// Returns the text of an input.
pub(super) fn text(
    input: Box<dyn Read>,
    encoding: Option<&'static Encoding>,
) -> io::Result<Box<dyn Read>> {
    let (head, input) = peek(input)?;
    let input: Box<dyn Read> = match head[..] {
        [0x1f, 0x8b, ..] => Box::new(MultiGzDecoder::new(input)),
        [0x28, 0xb5, 0x2f, 0xfd] | [0x50..=0x5f, 0x2a, 0x4d, 0x18] => {
            Box::new(zstd::Decoder::new(input)?)
        }
        _ => input,
    };

    // These files would pass as UTF-8 for a while, and then fail with a misleading error.
    let (head, input) = peek(input)?;
    match head[..] {
        [b'P', b'K', 3, 4] => {
            Err(invalid("this is a zip archive or a spreadsheet; unpack it, or save it as CSV"))
        }
        [0, ..] | [_, 0, ..] if encoding.is_none() => Err(invalid(
            "this is not text, or UTF-16 without a byte order mark; for that, use --encoding utf-16le or utf-16be",
        )),
        _ => Ok(Box::new(decoded(input, encoding.unwrap_or(UTF_8)))),
    }
}

/// Parses `--encoding`.
pub(super) fn encoding_named(label: &str) -> Result<&'static Encoding, &'static str> {
    Encoding::for_label_no_replacement(label.as_bytes())
        .ok_or("expected a name such as windows-1252, iso-8859-2, shift_jis or utf-16le")
}

/// Decodes a stream. `encoding_rs_io` does that, too, but it replaces invalid bytes in silence.
fn decoded(input: impl Read, encoding: &'static Encoding) -> impl Read {
    let mut input = BufReader::new(input);
    let mut decoder = encoding.new_decoder();
    let mut feeds_count = 0;
    let mut returns_count = 0;
    let mut has_ended = false;
    pieces(move || {
        if has_ended {
            return Ok(None);
        }
        let bytes = input.fill_buf()?;
        has_ended = bytes.is_empty();
        let mut text = String::with_capacity(PIECE_BYTES);
        let (result, read) =
            decoder.decode_to_string_without_replacement(bytes, &mut text, has_ended);
        input.consume(read);

        feeds_count += text.matches('\n').count();
        returns_count += text.matches('\r').count();
        if let DecoderResult::Malformed(..) = result {
            // Lines end with either character, or with both.
            let line = 1 + usize::max(feeds_count, returns_count);
            return Err(invalid(format!(
                "line {line}: the text is not {}; name its encoding, as in --encoding windows-1252",
                decoder.encoding().name()
            )));
        }
        Ok(Some(text.into_bytes()))
    })
}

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

/// Most text of one step of decoding: as much as a `BufReader` holds.
const PIECE_BYTES: usize = 8 << 10;

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::read::GzEncoder;

    use super::*;

    /// Decodes bytes that arrive one by one.
    fn decoded_as(bytes: &[u8], label: Option<&str>) -> io::Result<String> {
        let mut bytes = std::collections::VecDeque::from(bytes.to_vec());
        let input = pieces(move || Ok(bytes.pop_front().map(|byte| vec![byte])));
        let encoding = label.map(|label| encoding_named(label).unwrap());
        io::read_to_string(text(Box::new(input), encoding)?)
    }

    fn decoded(bytes: &[u8]) -> io::Result<String> {
        decoded_as(bytes, None)
    }

    #[test]
    fn an_encoding_without_a_byte_order_mark_must_be_named() {
        for (bytes, label, place) in [
            (&b"a\n\xfc\x80"[..], "windows-1252", "line 2"),
            (b"a\0\n\0\xfc\0\xac ", "utf-16le", "UTF-16"),
        ] {
            let error = decoded(bytes).unwrap_err().to_string();
            assert!(error.contains(place) && error.contains("--encoding"), "{error}");
            assert_eq!(decoded_as(bytes, Some(label)).unwrap(), "a\nü€");
        }
        for bytes in [&b"a\rb\r\x9f"[..], b"a\r\nb\r\n\x9f"] {
            assert!(decoded(bytes).unwrap_err().to_string().contains("line 3"), "{bytes:?}");
        }
        assert_eq!(decoded_as("\u{feff}ü".as_bytes(), Some("latin1")).unwrap(), "ü");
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
