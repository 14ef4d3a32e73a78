//! Random scans, and the checks of their pages.
//!
//! Rules: a page has its keys in order, each once, and not more than the limit. Every row covers
//! the writes that were acknowledged before the scan began. A key must be there if content was
//! added to it and no client ever tried to remove any.

use std::collections::BTreeMap;

use bytes::Bytes;
use shoal_protocol::causality::Context;
use shoal_protocol::client::{KeyspaceLayout, Page, Scan, ScanScope};
use shoal_protocol::object::{Object, Operation};

use crate::cluster::history::{BegunRead, Fate, History};
use crate::cluster::scenario::COLLECTION;
use crate::cluster::world::World;

/// What the history said about each key when the scan began.
#[derive(Debug)]
pub(in crate::cluster) struct Floors {
    r: Option<u8>,
    by_key: BTreeMap<usize, Floor>,
}

#[derive(Debug)]
struct Floor {
    context: Context,
    /// Whether the key has acknowledged content that no client tried to remove.
    is_live: bool,
}

/// Draws a scan of a keyspace.
pub(super) fn draw(world: &mut World, history: &History, space: usize) -> (Scan, Floors) {
    let info = &history.spaces[space];
    let r = world.dice.percent(20).then_some(info.n);
    let keys: Vec<usize> =
        (0..history.keys.len()).filter(|key| history.keys[*key].space == space).collect();
    let scope = match info.spec.layout {
        KeyspaceLayout::Collection if world.dice.percent(70) => {
            ScanScope::Collection(COLLECTION.into())
        }
        KeyspaceLayout::Collection | KeyspaceLayout::Key => {
            let key = world.dice.pick(&keys);
            ScanScope::Partition(history.keys[key].place.partition(info.spec.class).index)
        }
    };
    let limit = world.dice.pick(&[1, 3, 100]);
    let reverse = world.dice.percent(30);
    let values = world.dice.percent(80);
    let keyspace = info.id;
    let scan = Scan {
        keyspace,
        scope,
        prefix: Bytes::new(),
        cursor: None,
        reverse,
        limit,
        values,
        r,
        from: None,
        to: None,
        level: None,
    };
    let floor = |key: &usize| {
        (*key, Floor { context: history.floor(*key, r), is_live: is_live(history, *key, r) })
    };
    (scan, Floors { r, by_key: keys.iter().map(floor).collect() })
}

impl Floors {
    /// Checks the page returned for `scan`.
    pub(super) fn check(&self, world: &mut World, history: &mut History, scan: &Scan, page: &Page) {
        world.count("scans");
        let in_order = |pair: &[shoal_protocol::client::Row]| {
            let a = (&pair[0].collection, &pair[0].key);
            let b = (&pair[1].collection, &pair[1].key);
            if scan.reverse { a > b } else { a < b }
        };
        if !page.rows.windows(2).all(in_order) || page.rows.len() > scan.limit as usize {
            world.find("scan", "rows are out of order, repeated, or too many");
        }

        let mut seen = Vec::new();
        for row in &page.rows {
            let place = |key: &crate::cluster::history::Key| {
                key.place.keyspace == scan.keyspace
                    && key.place.collection == row.collection
                    && key.place.key == row.key
            };
            let Some(key) = history.keys.iter().position(place) else {
                world.find("scan", format!("a key that no client wrote: {:?}", row.key));
                continue;
            };
            seen.push(key);
            if scan.values {
                let object = Object::decode(&row.object).expect("nodes send canonical objects");
                let none = Context::default();
                let floor = self
                    .by_key
                    .get(&key)
                    .filter(|_| page.complete)
                    .map_or(&none, |floor| &floor.context);
                history.shown(world, BegunRead { key, floor }, "scan", &object);
            }
        }

        if page.cursor.is_none() && page.complete && page.rows.len() < scan.limit as usize {
            self.check_missing(world, history, scan, &seen);
        }
    }

    fn check_missing(&self, world: &mut World, history: &History, scan: &Scan, seen: &[usize]) {
        for (key, floor) in self.by_key.iter().filter(|(_, floor)| floor.is_live) {
            let class = history.space_of(*key).spec.class;
            let wanted = match &scan.scope {
                ScanScope::Collection(_) => true,
                ScanScope::Partition(index) | ScanScope::SubtreeInPartition(_, index) => {
                    history.keys[*key].place.partition(class).index == *index
                }
                ScanScope::Keyspace | ScanScope::Subtree(_) => true,
            };
            if wanted && !seen.contains(key) && is_live(history, *key, self.r) {
                world.find(
                    "scan",
                    format!("{:?} is missing, {:?}", history.keys[*key].place, floor.context),
                );
            }
        }
    }
}

/// Returns whether every quorum of `r` replicas has acknowledged content of the key, and no client
/// ever tried to remove any.
fn is_live(history: &History, key: usize, r: Option<u8>) -> bool {
    let writes = &history.keys[key].writes;
    let adds = |operation: &Operation| {
        matches!(
            operation,
            Operation::AddSibling { .. } | Operation::Put { .. } | Operation::Replace { .. }
        ) || matches!(operation, Operation::SetAdd { .. } | Operation::Enable)
    };
    let floor = history.floor(key, r);
    let standing = |write: &crate::cluster::history::Write| {
        write.fate == Fate::Applied
            && write.bound.as_ref().is_some_and(|(dot, _)| floor.covers(*dot))
            && adds(&write.operation)
    };
    writes.iter().all(|write| adds(&write.operation)) && writes.iter().any(standing)
}
