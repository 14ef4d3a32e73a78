//! MessagePack without types: how the bytes of two messages differ.

/// The next part of a message.
enum Part<'a> {
    /// A value without parts, with its header.
    Single(&'a [u8]),
    /// The number of items.
    Array(usize),
    /// The number of pairs.
    Map(usize),
}

fn next<'a>(bytes: &mut &'a [u8]) -> Part<'a> {
    let whole = *bytes;
    let number =
        |count: usize| whole[1..=count].iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte));
    let mut single = |length| {
        let (value, rest) = whole.split_at(length);
        *bytes = rest;
        value
    };

    match whole[0] {
        short @ 0x80..=0x8f => (single(1), Part::Map(usize::from(short & 0x0f))).1,
        short @ 0x90..=0x9f => (single(1), Part::Array(usize::from(short & 0x0f))).1,
        short @ 0xa0..=0xbf => Part::Single(single(1 + usize::from(short & 0x1f))),
        0xdc => (single(3), Part::Array(number(2))).1,
        0xdd => (single(5), Part::Array(number(4))).1,
        0xde => (single(3), Part::Map(number(2))).1,
        0xdf => (single(5), Part::Map(number(4))).1,
        0xc4 | 0xd9 => Part::Single(single(2 + number(1))),
        0xc5 | 0xda => Part::Single(single(3 + number(2))),
        0xc6 | 0xdb => Part::Single(single(5 + number(4))),
        0xcc | 0xd0 => Part::Single(single(2)),
        0xcd | 0xd1 => Part::Single(single(3)),
        0xca | 0xce | 0xd2 => Part::Single(single(5)),
        0xcb | 0xcf | 0xd3 => Part::Single(single(9)),
        _ => Part::Single(single(1)),
    }
}

fn skip(bytes: &mut &[u8], count: usize) {
    for _ in 0..count {
        match next(bytes) {
            Part::Single(_) => {}
            Part::Array(items) => skip(bytes, items),
            Part::Map(pairs) => skip(bytes, 2 * pairs),
        }
    }
}

/// Returns whether `new` is equal to `old` except for additional last items of arrays. For two
/// encodings of one value, these are new fields of structs.
pub(super) fn has_only_grown(mut old: &[u8], mut new: &[u8]) -> bool {
    fn grown(old: &mut &[u8], new: &mut &[u8], count: usize) -> bool {
        (0..count).all(|_| match (next(old), next(new)) {
            (Part::Single(old), Part::Single(new)) => old == new,
            (Part::Map(before), Part::Map(now)) => before == now && grown(old, new, 2 * now),
            (Part::Array(before), Part::Array(now)) => {
                let is_grown = before <= now && grown(old, new, before);
                if is_grown {
                    skip(new, now - before);
                }
                is_grown
            }
            _ => false,
        })
    }
    grown(&mut old, &mut new, 1)
}

/// Returns the offsets of those arrays in `whole` that have fewer items in `sent`. Both are
/// encodings of one value.
pub(super) fn shortened_arrays(whole: &[u8], mut sent: &[u8]) -> Vec<usize> {
    // Pushes the number of bytes from each such array to the end.
    fn compare(whole: &mut &[u8], sent: &mut &[u8], found: &mut Vec<usize>) {
        let bytes_left = whole.len();
        let values = |part| match part {
            Part::Single(_) => 0,
            Part::Array(items) => items,
            Part::Map(pairs) => 2 * pairs,
        };
        let all = values(next(whole));
        let kept = values(next(sent));
        if kept < all {
            found.push(bytes_left);
        }
        let common = all.min(kept);
        for _ in 0..common {
            compare(whole, sent, found);
        }
        skip(whole, all - common);
        skip(sent, kept - common);
    }
    let mut found = Vec::new();
    compare(&mut &whole[..], &mut sent, &mut found);
    found.into_iter().map(|bytes_left| whole.len() - bytes_left).collect()
}

/// Returns the names of the first variant in a message and of those directly in it, such as
/// `Ok.Got`.
pub(super) fn variant(mut bytes: &[u8]) -> String {
    let mut names = Vec::new();
    while !bytes.is_empty() {
        match next(&mut bytes) {
            Part::Map(1) => {}
            Part::Single(name @ [0xa0..=0xbf, ..]) => {
                names.push(String::from_utf8_lossy(&name[1..]))
            }
            Part::Single(_) | Part::Array(_) | Part::Map(_) if names.is_empty() => {}
            Part::Single(_) | Part::Array(_) | Part::Map(_) => break,
        }
    }
    names.join(".")
}

/// Ids, contexts and other large values that an earlier node has given out, each with the value of
/// the present node.
#[derive(Debug, Default)]
pub(super) struct Learned(Vec<(Vec<u8>, Vec<u8>)>);

impl Learned {
    /// Compares two responses to the same request.
    pub(super) fn learn(&mut self, mut old: &[u8], mut new: &[u8]) {
        self.compare(&mut old, &mut new, 1);
        // A large value may contain a smaller one.
        self.0.sort_by_key(|(old, _)| std::cmp::Reverse(old.len()));
    }

    /// Compares `count` values as far as both have the same form. Returns whether they had.
    fn compare(&mut self, old: &mut &[u8], new: &mut &[u8], count: usize) -> bool {
        (0..count).all(|_| match (next(old), next(new)) {
            (Part::Single(old), Part::Single(new)) => {
                if old != new
                    && old.len() >= LARGE_BYTES
                    && self.0.iter().all(|(known, _)| known != old)
                {
                    self.0.push((old.to_vec(), new.to_vec()));
                }
                true
            }
            (Part::Array(before), Part::Array(now)) => {
                // An earlier client skips the fields that were added since.
                let is_grown = before <= now && self.compare(old, new, before);
                if is_grown {
                    skip(new, now - before);
                }
                is_grown
            }
            (Part::Map(before), Part::Map(now)) => before == now && self.compare(old, new, 2 * now),
            _ => false,
        })
    }

    /// Replaces the earlier values in a request.
    pub(super) fn translate(&self, mut body: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        while let Some((first, rest)) = body.split_first() {
            if let Some((old, new)) = self.0.iter().find(|(old, _)| body.starts_with(old)) {
                out.extend_from_slice(new);
                body = &body[old.len()..];
            } else {
                out.push(*first);
                body = rest;
            }
        }
        out
    }
}

/// An id takes nine bytes. Smaller values can occur by chance.
const LARGE_BYTES: usize = 9;
