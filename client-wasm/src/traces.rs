//! Random histories of one object, to check that native code and WebAssembly compute the same
//! bytes.
//!
//! Shape: three writers apply operations of every type to their own copies, and sometimes merge
//! another copy. At the end all copies are merged. The digests of a hundred histories are added up
//! to one number. `traces.txt` lists these numbers. Tests compare them with the results of native
//! code and of the module.
//! `sample` has the same purpose for the views that JavaScript reads from these bytes.

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use shoal_client::value::latest_expiry;
use shoal_protocol::address::Place;
use shoal_protocol::causality::Dot;
use shoal_protocol::id::{Actor, KeyspaceId};
use shoal_protocol::object::{Conflict, ContentType, Patch, View};
use shoal_protocol::object::{
    Digest, DigestKey, Element, Mint, Object, Operation, Value, bind, merge, own_total,
};
use shoal_protocol::time::{Day, Hlc, WallTime};

/// Returns the sum of the digests of a group of histories.
#[must_use]
pub fn group(number: u64) -> u128 {
    let seeds = number * GROUP_SEEDS..(number + 1) * GROUP_SEEDS;
    seeds.fold(0, |sum: u128, seed| sum.wrapping_add(history(seed).0))
}

/// Returns a random object with conflicts, edits and expiries, and its view at `SAMPLE_TIME` as
/// JSON.
#[must_use]
pub fn sample(seed: u64, conflict: Conflict) -> (Object, String) {
    // With few fields and values, edits often meet a number or an array that they apply to.
    let fields_count = 1 + seed % 5;
    let values_count = if seed % 7 < 4 { SAMPLE_BASES_COUNT } else { SAMPLE_VALUES.len() as u64 };
    let mut object = merged(seed, &|below| {
        let bytes = SAMPLE_VALUES[below(values_count) as usize];
        let content_type = if below(9) == 0 {
            ContentType::new("a/b").unwrap_or_default()
        } else {
            ContentType::Json
        };
        let expires_at = Some(WallTime(below(20))).filter(|at| at.0 < SAMPLE_TIME.0 + 3);
        let value = Value { content_type, bytes: bytes.into(), expires_at };
        let number = below(u64::MAX) as i64 >> (8 * below(8));
        let field = ["a", "", "b", "__proto__", "é"][below(fields_count) as usize].to_owned();
        let element = Element::Int(below(4) as i64);
        let inner = match below(15) {
            0 => return operation(below, 0),
            1 => {
                let whole = Patch::whole(vec![(vec![field], Operation::Put { value })]);
                let mut whole = whole.map_or(Operation::Delete, Operation::Patch);
                whole.expire_by_default(expires_at);
                return whole;
            }
            2 => operation(below, 1),
            3 | 4 => Operation::CounterAdd { by: number },
            5 => Operation::SetAdd { element: Element::Int(number) },
            6 | 7 => Operation::SetAdd { element },
            8 | 9 => Operation::SetRemove { element },
            10 => Operation::AddSibling { value },
            _ => Operation::Put { value },
        };
        Operation::MapUpdate { field, operation: Box::new(inner) }
    });
    if seed % 13 < 5 {
        put_beside_sum(&mut object, seed.is_multiple_of(2));
    }
    if seed % 11 < 4 {
        object.expire(conflict, SAMPLE_TIME);
    }
    let view = json(&object.view(conflict, SAMPLE_TIME));
    (object, format!("[{view}]"))
}

/// Writes a number into the field `a` on the basis of an old read, which has only a part of the
/// additions that tombstone GC sums, before or after the write.
fn put_beside_sum(object: &mut Object, is_purged_first: bool) {
    let write = |object: &mut Object, actor: Actor, inner: Operation, seen: &Object| {
        let operation = Operation::MapUpdate { field: "a".into(), operation: Box::new(inner) };
        let hlc = Hlc(object.hlc_max().0 + 1);
        let mint = Mint { dot: Dot { actor, n: 1 }, prev: 0, hlc, total: None };
        object.merge_into(&bind(&operation, &mint, seen).unwrap_or_default());
    };
    let read = object.clone();
    let node = Actor::incarnation(0).until(Day(20_008));
    write(object, node, Operation::CounterAdd { by: 1_000 }, &read);

    let horizon = Day(20_010);
    object.purge(if is_purged_first { horizon } else { Day::NONE });
    write(object, Actor::session(20_020, 1), Operation::Put { value: Value::json("7") }, &read);
    object.purge(horizon);
}

/// Writes a pair of type and content for each type of a view.
fn json(view: &View) -> String {
    fn list<T>(items: impl IntoIterator<Item = T>, write: impl Fn(T) -> String) -> String {
        items.into_iter().map(write).collect::<Vec<_>>().join(",")
    }
    let value = |value: &Value| format!("[{:?},{:?}]", value.content_type.name(), &value.bytes[..]);
    let element = |element: &Element| match element {
        Element::Text(text) => format!("{text:?}"),
        Element::Int(number) => number.to_string(),
        Element::Bytes(bytes) => format!("{:?}", &bytes[..]),
    };
    let field =
        |(name, views): (&String, &Vec<View>)| format!("[{name:?},[{}]]", list(views, json));
    match view {
        View::Absent => String::new(),
        View::Register { values } => {
            format!(
                "[\"register\",[{}],{}]",
                list(values, value),
                latest_expiry(values).unwrap_or_default().0
            )
        }
        View::Flag(is_on) => format!("[\"flag\",{is_on}]"),
        View::Set(elements) => format!("[\"set\",[{}]]", list(elements, element)),
        View::Counter(sum) => format!("[\"counter\",{sum}]"),
        View::Map(fields) => format!("[\"map\",[{}]]", list(fields, field)),
        View::Conflict(views) => list(views, json),
    }
}

fn history(seed: u64) -> Digest {
    let joined = merged(seed, &|below| operation(below, 0));
    let place = Place { keyspace: KeyspaceId(seed), collection: "".into(), key: "".into() };
    Digest::of_encoded(&DigestKey([1; 32]), &place, &joined.encode())
}

/// Returns a random number below its argument.
type Below<'a> = &'a mut dyn FnMut(u64) -> u64;

fn merged(seed: u64, operation: &dyn Fn(Below<'_>) -> Operation) -> Object {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut below = move |end: u64| rng.next_u64() % end;
    let mut writers: [(Object, u64); 3] = Default::default();

    for _ in 0..STEPS {
        let writer = below(3) as usize;
        let other = below(3) as usize;
        if below(3) == 0 {
            let theirs = writers[other].0.clone();
            writers[writer].0.merge_into(&theirs);
            continue;
        }

        let operation = operation(&mut below);
        let (object, last) = &mut writers[writer];
        let actor = Actor::session(20_000, writer as u64 + 1);
        let own = operation.counter_path().map(|path| own_total(object, actor, &path));
        let total = own.zip(operation.counter_by()).and_then(|(own, by)| own.plus(by));
        // Up to a millisecond passes, so edits fall both before and after the expiry of values.
        let hlc = Hlc(object.hlc_max().0 + 1 + (below(3) << 15));
        let mint = Mint { dot: Dot { actor, n: *last + 1 }, prev: *last, hlc, total };
        if let Ok(delta) = bind(&operation, &mint, object) {
            object.merge_into(&delta);
            *last += 1;
        }
    }

    writers.iter().fold(Object::default(), |joined, (object, _)| merge(&joined, object))
}

fn operation(below: Below<'_>, depth: u8) -> Operation {
    let value = Value::json(below(1_000).to_string());
    let element = match below(3) {
        0 => Element::Int(below(5) as i64 - 2),
        1 => Element::Text(format!("é{}", below(5))),
        _ => Element::Bytes(vec![below(3) as u8].into()),
    };

    match below(if depth < 3 { 15 } else { 11 }) {
        0 => Operation::Put { value },
        1 => Operation::Replace { value },
        2 => Operation::AddSibling { value },
        3 => Operation::Delete,
        4 => Operation::Enable,
        5 => Operation::Disable,
        6 => Operation::SetAdd { element },
        7 => Operation::SetRemove { element },
        8 => Operation::SetClear,
        9 => Operation::CounterAdd { by: below(9) as i64 - 4 },
        10 => Operation::CounterReset,
        11 => Operation::MapRemove { field: below(3).to_string() },
        _ => {
            let field = below(3).to_string();
            Operation::MapUpdate { field, operation: Box::new(operation(below, depth + 1)) }
        }
    }
}

/// Number of histories in a group.
const GROUP_SEEDS: u64 = 100;
const STEPS: u32 = 40;
const SAMPLE_TIME: WallTime = WallTime(8);
/// This many of the values, the first ones, take edits.
const SAMPLE_BASES_COUNT: u64 = 6;
const SAMPLE_VALUES: [&[u8]; 14] = [
    b"7",
    b" -7 ",
    b"9223372036854775807",
    br#"["e.", 1, 1]"#,
    b"[2,1,0]",
    b"[2, 0]",
    b"7.0",
    b"9223372036854775808",
    b"[1e1]",
    br#"["\ud83d"]"#,
    b"[]",
    b"\"\xff\"",
    br#"{"a": null}"#,
    &[b'x'; 300],
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[expect(clippy::disallowed_methods, reason = "the numbers are kept in a file")]
    #[test]
    fn ten_thousand_histories_have_the_recorded_digests() {
        let found: Vec<String> = (0..100).map(|number| format!("{:032x}", group(number))).collect();
        // The test runs in this package, or in tests/suite.
        let folders = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
        let file = &folders
            .map(|root| root.join("client-wasm/src/traces.txt"))
            .find(|file| file.exists())
            .unwrap();
        if std::env::var_os("ACCEPT_TRACES").is_some() {
            std::fs::write(file, found.join("\n") + "\n").unwrap();
        }
        let written = std::fs::read_to_string(file).unwrap();
        assert!(
            found.iter().map(String::as_str).eq(written.lines()),
            "ACCEPT_TRACES=1 writes {file:?}"
        );
        assert_eq!(BTreeSet::from_iter(&found).len(), 100);
    }
}
