//! The cost of finding and repairing the differences between two nodes with the same keys.
//!
//! Shape: all runs use the same two nodes. Before each run, the given number of keys is overwritten
//! on one of them, and both start again with empty caches. The output is a Markdown table.

use std::collections::BTreeMap;

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::causality::{Context, Dot};
use shoal_protocol::id::{Actor, PARTITIONS_COUNT, Partition};
use shoal_protocol::object::{Mint, Object, Operation, Value, bind};
use shoal_protocol::time::Hlc;
use shoal_sim::cluster::dice::Dice;
use shoal_sim::walks::{CLASS, KEYSPACES, Replicas, WalkSettings};
use shoal_storage::RowKey;

use crate::meter::cpu;
use crate::{Options, Outcome};

pub(crate) fn run(options: &Options) -> Outcome<()> {
    let mut pair = replicas(2);
    for rows in rows(options, options.keys)?.chunks(INGEST_ROWS) {
        for side in pair.sides.iter_mut() {
            side.load(rows.to_vec());
        }
    }

    println!("\n{} keys of {} B\n", options.keys, options.value_bytes);
    println!(
        "| differing keys | bytes both ways | besides objects | read by the peer | pages | CPU, ms | per key, us |"
    );
    println!("|---:|---:|---:|---:|---:|---:|---:|");

    for (run, differences) in (1..).zip(&options.differences) {
        for (key, object) in changes(options, *differences, run)?.iter() {
            pair.sides[1].write(key, object);
        }
        for side in 0..2 {
            pair.sides[side].flush();
            pair.sides[side].settle();
            pair.restart(side, pair.sides[side].disk.copy());
        }

        let cpu_before = cpu().all;
        let read_before = pair.sides[1].disk.read_bytes();
        let wire_before = pair.wire_bytes;
        pair.connect(0);
        pair.run();
        let cpu = cpu().all - cpu_before;
        if pair.sides[0].repair.never_clean_count() > 0 {
            return Err("the nodes still differ after an exchange".into());
        }
        println!(
            "| {differences} | {} | {} | {} | {} | {:.1} | {:.0} |",
            pair.wire_bytes - wire_before,
            pair.sides[0].repair.metrics().overhead_bytes,
            pair.sides[1].disk.read_bytes() - read_before,
            pair.sides[1].pages_count,
            cpu.as_secs_f64() * 1e3,
            cpu.as_secs_f64() * 1e6 / f64::from((*differences).max(1)),
        );
    }
    Ok(())
}

/// Returns empty replicas of all partitions.
pub(crate) fn replicas(count: usize) -> Replicas {
    let partitions = (0..PARTITIONS_COUNT).map(|index| Partition { class: CLASS, index }).collect();
    Replicas::new(count, partitions, WalkSettings::default(), Dice::new(0))
}

/// Returns the first `count` keys with their first value, in row order.
pub(crate) fn rows(options: &Options, count: u32) -> Outcome<Vec<(RowKey, Bytes)>> {
    let mut rows = BTreeMap::new();
    for number in 0..count {
        rows.insert(key(number), object(options, number, 1)?.encode());
    }
    Ok(rows.into_iter().collect())
}

/// Returns new values for `count` keys, evenly spread over all.
fn changes(options: &Options, count: u32, run: u64) -> Outcome<Vec<(RowKey, Object)>> {
    let step = options.keys / count.clamp(1, options.keys);
    (0..count.min(options.keys))
        .map(|index| Ok((key(index * step), object(options, index * step, 1 + run)?)))
        .collect()
}

fn object(options: &Options, number: u32, n: u64) -> Outcome<Object> {
    let actor = Actor::incarnation(u64::from(number) + 1);
    let mut text = format!("\"{number}-{n}-");
    text.extend(std::iter::repeat_n('x', options.value_bytes.saturating_sub(text.len() + 1)));
    text.push('"');
    let mint = Mint { dot: Dot { actor, n }, prev: n - 1, hlc: Hlc::default(), total: None };
    // Replaces the old value without reading it, because its dots are known.
    let operation = Operation::Replace { value: Value::json(text) };
    let observed = (1..n).fold(Object::default(), |mut observed, n| {
        observed.merge_into(&Object::of_context(context(actor, n)));
        observed
    });
    Ok(bind(&operation, &mint, &observed)?)
}

fn context(actor: Actor, n: u64) -> Context {
    let mut context = Context::default();
    context.insert(Dot { actor, n });
    context
}

fn key(number: u32) -> RowKey {
    let place = Place {
        keyspace: KEYSPACES[0],
        collection: Bytes::new(),
        key: format!("key-{number:08}").into_bytes().into(),
    };
    RowKey::new(place.partition(CLASS), &place)
}

/// Rows per load, a few chunks of the rows file.
pub(crate) const INGEST_ROWS: usize = 50_000;
