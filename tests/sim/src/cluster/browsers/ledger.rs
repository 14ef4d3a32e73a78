//! The ledger of the browsers: what each page showed when it wrote, and which outcome it was told.
//! It knows no dots.
//!
//! Shape: a write adds at most one *item* of its own, and removes items that its page showed. An
//! item is a power of four, as an element, a value or an amount. So an addition that counts twice
//! shows a bit that is no item. A patch adds its item to the counter `c` and to the set `s` of a
//! document.
//! Rules: an acknowledged write has happened once. So has a durable one that was not given up,
//! unless its store was rolled back. A refused write has not happened, and any other at most once.
//! A patch shows whole or not at all.

use shoal_client::nested::wrap;
use shoal_client_wasm::replica::{
    Basis, Collection, Failure, GivenUp, LocalWrite, Outcome, WriteId,
};
use shoal_protocol::address::Place;
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::object::{Conflict, Element, Object, Operation, Patch, Value, View};
use shoal_protocol::time::WallTime;

use super::Backdrop;
use crate::cluster::dice::Dice;

/// A set of items.
pub(super) type Items = u64;

#[derive(Debug)]
pub(super) struct BrowserLedger {
    pub(super) backdrop: Backdrop,
    /// Whether a key has room for only one session, so that further writers must write without
    /// theirs.
    is_crowded: bool,
    /// Whether nodes have started with wrong clocks, so that content can be dated years ahead.
    pub(super) has_wrong_dates: bool,
    keys: Vec<BrowserKey>,
    /// All writes, by their ids.
    writes: Vec<PageWrite>,
}

#[derive(Debug)]
struct BrowserKey {
    place: Place,
    kind: DataType,
    /// The items that each browser has written.
    written: [Items; 2],
    /// The items of writes that a browser has listed as uncertain. Such a write leaves the outbox,
    /// so a removal behind it misses it.
    uncertain: Items,
    /// The items of which a removal saw only one field. A replica can have a patch before the one
    /// that its session sent earlier.
    halved: Items,
    /// Whether a removal may have gone by dates. It takes an older element, but cannot split the
    /// total of a session.
    is_dated: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DataType {
    Counter,
    Set,
    Register,
    Flag,
    Map,
    Document,
}

#[derive(Debug)]
struct PageWrite {
    browser: usize,
    key: usize,
    adds: Items,
    /// The items that it must remove, because its page showed them.
    removes: Items,
    may_remove: Items,
    told: Promise,
}

/// What a page can rely on after the outcomes of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Promise {
    Nothing,
    Durable,
    Acked,
    Refused,
    /// The write is uncertain, or its store was rolled back. Only an acknowledgement ends that.
    Void,
}

impl PageWrite {
    /// Returns whether the write must have happened, once nothing is pending.
    const fn has_happened(&self) -> bool {
        matches!(self.told, Promise::Durable | Promise::Acked)
    }
}

/// Returns the collections of a history.
pub(super) fn collections(keyspace: KeyspaceId, seed: u64) -> [Collection; 2] {
    ["notes", "other"].map(|name| Collection { keyspace, name: format!("{name}-{seed}").into() })
}

impl BrowserLedger {
    /// Draws the keys.
    pub(super) fn draw(
        dice: &mut Dice,
        collections: &[Collection; 2],
        backdrop: Backdrop,
        is_crowded: bool,
    ) -> Self {
        let mut drawn = dice.shuffled(KEYS.to_vec());
        drawn.truncate(dice.pick(&[2, 4, KEYS.len()]));
        let keys = drawn.into_iter().map(|(collection, kind)| {
            let Collection { keyspace, name } = collections[collection].clone();
            let place = Place { keyspace, collection: name, key: format!("{kind:?}").into() };
            BrowserKey { place, kind, written: [0; 2], uncertain: 0, halved: 0, is_dated: false }
        });
        Self {
            backdrop,
            is_crowded,
            has_wrong_dates: false,
            keys: keys.collect(),
            writes: Vec::new(),
        }
    }

    pub(super) fn keys_count(&self) -> usize {
        self.keys.len()
    }

    pub(super) fn place(&self, key: usize) -> &Place {
        &self.keys[key].place
    }

    /// Draws and records a write of a page that shows `shown`; `None` if the key has used all its
    /// items, or does not take this write.
    pub(super) fn draw_write(
        &mut self,
        dice: &mut Dice,
        browser: usize,
        key: usize,
        shown: Option<&View>,
    ) -> Option<LocalWrite> {
        let record = &mut self.keys[key];
        let count = record.all().count_ones();
        let item: i64 = (count < ITEMS_MAX).then(|| 1 << (2 * count))?;
        let (operation, removes) = record.kind.draw(dice, item, shown.unwrap_or(&View::Absent));
        let is_document = record.kind == DataType::Document;

        let mut may_remove = removes.unwrap_or(0);
        if removes.is_some() {
            // The open writes of a browser count as seen, also where it shows nothing.
            may_remove |= record.written[browser]
                & if shown.is_some() { record.uncertain } else { Items::MAX };
            if is_document {
                record.halved |= shown.map_or(0, |shown| field(shown, "c") ^ field(shown, "s"));
                // The write of a document reads first if its key is not held, or if its counter was
                // summed meanwhile.
                if shown.is_none() || self.backdrop == Backdrop::Days {
                    may_remove = Items::MAX;
                    record.is_dated = true;
                }
            }
        }
        let adds = brought(&operation);
        record.written[browser] |= adds;

        let id = WriteId(self.writes.len() as u64);
        self.writes.push(PageWrite {
            browser,
            key,
            adds,
            removes: removes.unwrap_or(0),
            may_remove,
            told: Promise::Nothing,
        });
        let basis = if is_document { Basis::Document(None) } else { Basis::Now };
        Some(LocalWrite { id, place: record.place.clone(), operation, basis, level: None })
    }

    /// Records an outcome. Returns the name under which it is counted.
    pub(super) fn resolve(&mut self, id: WriteId, outcome: &Outcome) -> &'static str {
        let (name, told) = match outcome {
            Outcome::Durable => ("browser writes", Promise::Durable),
            Outcome::Acked => ("browser acks", Promise::Acked),
            Outcome::AckedAtLeastOnce => ("browser acks without a session", Promise::Acked),
            Outcome::GivenUp(Failure::Uncertain) => ("browser writes uncertain", Promise::Void),
            Outcome::GivenUp(Failure::Refused(_)) | Outcome::NotTaken(_) => {
                ("browser writes refused", Promise::Refused)
            }
        };
        let write = &mut self.writes[id.0 as usize];
        if told == Promise::Acked {
            write.may_remove &= self.keys[write.key].all();
        }
        if told == Promise::Acked || !matches!(write.told, Promise::Acked | Promise::Void) {
            write.told = told;
        }
        name
    }

    /// Records a write that a page finds among those that were given up.
    pub(super) fn note_listed(&mut self, given_up: &GivenUp) {
        if given_up.failure == Failure::Uncertain
            && let Some(key) = self.keys.iter_mut().find(|key| key.place == given_up.place)
        {
            key.uncertain |= brought(&given_up.operation);
        }
    }

    /// Records that a store was rolled back. It may have forgotten a write, or its refusal.
    pub(super) fn roll_back(&mut self, browser: usize) {
        for write in &mut self.writes {
            if write.browser == browser && write.told != Promise::Acked {
                write.told = Promise::Void;
            }
        }
    }

    /// Returns whether two views differ only by writes that may or may not have happened.
    pub(super) fn agree_on_certain(&self, key: usize, one: &View, other: &View) -> bool {
        let is_open = |write: &PageWrite| matches!(write.told, Promise::Nothing | Promise::Void);
        (items(one) ^ items(other))
            & !self.union(key, is_open, |write| write.adds | write.may_remove)
            == 0
    }

    /// Checks what a page shows at any moment.
    pub(super) fn check_copy(&self, key: usize, shown: &View) -> Result<(), String> {
        let record = &self.keys[key];
        // Writers without a session share the running total of a node, which can arrive apart from
        // the other fields of their patches.
        let is_whole = self.backdrop == Backdrop::Quiet && !self.is_crowded;
        let halves = if is_whole { record.halves(shown) } else { 0 };
        record.report(shown, &[(TWICE, items(shown) & !record.all()), (HALF, halves)])
    }

    /// Checks what the cluster shows when no write is pending.
    pub(super) fn check(&self, key: usize, stored: &View) -> Result<(), String> {
        let record = &self.keys[key];
        let shown = items(stored);
        let added = self.union(key, PageWrite::has_happened, |write| write.adds);
        let removed = self.union(key, PageWrite::has_happened, |write| write.removes);
        let refused = self.union(key, |write| write.told == Promise::Refused, |write| write.adds);
        let may_be_gone = self.union(key, |_| true, |write| write.may_remove);
        // A second attempt without a session adds its element or value again, but no amount.
        let may_return = if self.is_crowded && !record.kind.has_counter() {
            Items::MAX
        } else if self.is_crowded && record.kind == DataType::Map {
            record.uncertain | field(stored, "s")
        } else {
            record.uncertain | record.halved
        };
        // A removal by dates leaves the elements that are dated ahead, but takes a total that their
        // session has raised since (docs/reference/guarantees.md).
        let halves =
            if record.is_dated && self.has_wrong_dates { 0 } else { record.halves(stored) };
        let faults = [
            (TWICE, shown & !record.all()),
            ("are lost", added & !may_be_gone & !shown),
            ("are back", removed & !may_return & shown),
            ("were refused", refused & shown),
            (HALF, halves & !record.halved),
        ];
        record.report(stored, &faults)
    }

    fn union(
        &self,
        key: usize,
        filter: impl Fn(&PageWrite) -> bool,
        part: impl Fn(&PageWrite) -> Items,
    ) -> Items {
        self.writes
            .iter()
            .filter(|write| write.key == key && filter(write))
            .fold(0, |all, write| all | part(write))
    }
}

impl BrowserKey {
    const fn all(&self) -> Items {
        self.written[0] | self.written[1]
    }

    /// Returns the items of patches that show in one field only.
    fn halves(&self, shown: &View) -> Items {
        let counted = field(shown, "c");
        let listed = field(shown, "s");
        let halves = if self.is_dated { listed & !counted } else { listed ^ counted };
        if self.kind == DataType::Document { halves } else { 0 }
    }

    fn report(&self, shown: &View, faults: &[(&str, Items)]) -> Result<(), String> {
        let fault = faults.iter().find(|(_, items)| *items != 0);
        fault.map_or(Ok(()), |(what, items)| {
            Err(format!("items {items:#x} of {:?} {what}: {shown:?}", self.place))
        })
    }
}

impl DataType {
    const fn has_counter(self) -> bool {
        matches!(self, Self::Counter | Self::Map | Self::Document)
    }

    /// Draws an operation, which may add `item`. If it is one that removes, also returns those
    /// items of `shown`.
    fn draw(self, dice: &mut Dice, item: i64, shown: &View) -> (Operation, Option<Items>) {
        let all = items(shown);
        let first = all.isolate_lowest_one();
        let add = Operation::CounterAdd { by: item };
        let insert = Operation::SetAdd { element: Element::Int(item) };
        let value = Value::json(item.to_string());
        let patch = |counter: Operation, set: Operation| {
            let parts = vec![(vec!["c".to_owned()], counter), (vec!["s".to_owned()], set)];
            Operation::Patch(Patch::new(parts).expect("the fields differ"))
        };

        match (self, dice.index(7)) {
            (Self::Flag, 0..=2) => (Operation::Disable, None),
            (Self::Flag, _) => (Operation::Enable, None),
            (_, 0) => (Operation::Delete, Some(all)),
            (Self::Counter, 1) => (Operation::CounterReset, Some(all)),
            (Self::Counter, _) => (add, None),
            (Self::Set, 1) => (Operation::SetClear, Some(all)),
            (Self::Set, 2) => {
                (Operation::SetRemove { element: Element::Int(first as i64) }, Some(first))
            }
            (Self::Set, _) => (insert, None),
            (Self::Register, 1 | 2) => (Operation::Replace { value }, Some(all)),
            (Self::Register, 3) => (Operation::Put { value }, Some(all)),
            (Self::Register, _) => (Operation::AddSibling { value }, None),
            (Self::Map, 1) => (Operation::MapRemove { field: "c".into() }, Some(field(shown, "c"))),
            (Self::Map, 2) => (wrap(&["s".into()], Operation::SetClear), Some(field(shown, "s"))),
            (Self::Map, 3 | 4) => (wrap(&["s".into()], insert), None),
            (Self::Map, _) => (wrap(&["c".into()], add), None),
            (Self::Document, 1) => {
                (Operation::Patch(Patch::whole(Vec::new()).expect("it has no fields")), Some(all))
            }
            (Self::Document, 2) => (patch(Operation::Delete, Operation::Delete), Some(all)),
            (Self::Document, _) => (patch(add, insert), None),
        }
    }
}

/// Returns what a reader of `object` sees.
pub(super) fn view(object: &Object) -> View {
    object.view(Conflict::Siblings, WallTime(0))
}

/// Returns the items that a view shows.
pub(super) fn items(view: &View) -> Items {
    match view {
        View::Absent | View::Flag(_) => 0,
        View::Register { values } => values.iter().fold(0, |all, value| all | value_item(value)),
        View::Set(elements) => elements.iter().map(element_item).sum(),
        View::Counter(sum) => *sum as Items,
        View::Map(fields) => fields.values().flatten().fold(0, |all, view| all | items(view)),
        View::Conflict(views) => views.iter().fold(0, |all, view| all | items(view)),
    }
}

fn field(view: &View, name: &str) -> Items {
    let View::Map(fields) = view else { return 0 };
    fields.get(&name.to_owned()).into_iter().flatten().fold(0, |all, view| all | items(view))
}

/// Returns the items that an operation adds. An outbox combines several writes into one operation.
fn brought(operation: &Operation) -> Items {
    match operation {
        Operation::CounterAdd { by } => by.unsigned_abs(),
        Operation::SetAdd { element } => element_item(element),
        Operation::MapUpdate { operation, .. } => brought(operation),
        Operation::Patch(patch) => patch.parts().fold(0, |all, (_, part)| all | brought(part)),
        other => other.value().map_or(0, value_item),
    }
}

fn value_item(value: &Value) -> Items {
    str::from_utf8(&value.bytes).ok().and_then(|text| text.parse().ok()).unwrap_or(0)
}

fn element_item(element: &Element) -> Items {
    if let Element::Int(item) = element { item.unsigned_abs() } else { 0 }
}

/// The keys from which a history draws, each with the index of its collection.
const KEYS: [(usize, DataType); 9] = [
    (0, DataType::Counter),
    (0, DataType::Set),
    (0, DataType::Register),
    (0, DataType::Flag),
    (0, DataType::Map),
    (0, DataType::Document),
    (1, DataType::Counter),
    (1, DataType::Register),
    (1, DataType::Document),
];
/// Most items of one key. Twice their sum fits a counter.
const ITEMS_MAX: u32 = 31;
const TWICE: &str = "were never written, so others count twice";
const HALF: &str = "show half a patch";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_that_is_doubled_lost_undone_or_shown_after_its_refusal_is_found() {
        let mut ledger = BrowserLedger::draw(
            &mut Dice::new(0),
            &collections(KeyspaceId(1), 0),
            Backdrop::Quiet,
            false,
        );
        ledger.keys[0].written = [1 | 4 | 16, 0];
        for (adds, removes, told) in
            [(1, 0, Promise::Acked), (4, 1, Promise::Durable), (16, 0, Promise::Refused)]
        {
            ledger.writes.push(PageWrite {
                browser: 0,
                key: 0,
                adds,
                removes,
                may_remove: removes,
                told,
            });
        }

        assert_eq!(ledger.check(0, &View::Counter(4)), Ok(()));
        for (sum, fault) in [(8, TWICE), (0, "are lost"), (5, "are back"), (20, "were refused")] {
            assert!(ledger.check(0, &View::Counter(sum)).unwrap_err().contains(fault), "{fault}");
        }
    }
}
