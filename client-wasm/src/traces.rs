//! Random histories of one object, to check that native code and WebAssembly compute the same bytes.
//!
//! Shape: three writers apply operations of every type to their own copies, and sometimes merge another copy. At
//! the end all copies are merged. The digests of a hundred histories are added up to one number. `traces.txt` lists
//! these numbers. Tests compare them with the results of native code and of the module.

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use shoal_protocol::address::Place;
use shoal_protocol::causality::Dot;
use shoal_protocol::id::{Actor, KeyspaceId};
use shoal_protocol::object::{Digest, DigestKey, Element, Mint, Object, Operation, Value, bind, merge, own_total};
use shoal_protocol::time::Hlc;

/// Returns the sum of the digests of a group of histories.
#[must_use]
pub fn group(number: u64) -> u128 {
    let seeds = number * GROUP_SEEDS..(number + 1) * GROUP_SEEDS;
    seeds.fold(0, |sum: u128, seed| sum.wrapping_add(history(seed).0))
}

fn history(seed: u64) -> Digest {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut below = move |end: u64| rng.next_u64() % end;
    let mut writers: [(Object, u64); 3] = Default::default();

    for _ in 0..STEPS {
        let (writer, other) = (below(3) as usize, below(3) as usize);
        if below(3) == 0 {
            let theirs = writers[other].0.clone();
            writers[writer].0.merge_into(&theirs);
            continue;
        }

        let operation = operation(&mut below, 0);
        let (object, last) = &mut writers[writer];
        let actor = Actor::session(20_000, writer as u64 + 1);
        let own = operation.counter_path().map(|path| own_total(object, actor, &path));
        let total = own.zip(operation.counter_by()).and_then(|(own, by)| own.plus(by));
        let hlc = Hlc(object.hlc_max().0 + 1 + below(3));
        let mint = Mint { dot: Dot { actor, n: *last + 1 }, prev: *last, hlc, total };
        if let Ok(delta) = bind(&operation, &mint, object) {
            object.merge_into(&delta);
            *last += 1;
        }
    }

    let joined = writers.iter().fold(Object::default(), |joined, (object, _)| merge(&joined, object));
    let place = Place { keyspace: KeyspaceId(seed), collection: "".into(), key: "".into() };
    Digest::of_encoded(&DigestKey([1; 32]), &place, &joined.encode())
}

fn operation(below: &mut impl FnMut(u64) -> u64, depth: u8) -> Operation {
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[expect(clippy::disallowed_methods, reason = "the numbers are kept in a file")]
    #[test]
    fn ten_thousand_histories_have_the_recorded_digests() {
        let found: Vec<String> = (0..100).map(|number| format!("{:032x}", group(number))).collect();
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/src/traces.txt");
        if std::env::var_os("ACCEPT_TRACES").is_some() {
            std::fs::write(file, found.join("\n") + "\n").unwrap();
        }
        let written = std::fs::read_to_string(file).unwrap();
        assert!(found.iter().map(String::as_str).eq(written.lines()), "ACCEPT_TRACES=1 writes {file}");
        assert_eq!(BTreeSet::from_iter(&found).len(), 100);
    }
}
