//! The ledger of one key.
//!
//! Shape: every write brings an *item* of its own, which is one bit of `Items`. A counter adds the
//! value of the bit, so an addition that counts twice shows as a wrong item, too.

use shoal_protocol::address::Place;
use shoal_protocol::client::KeyspaceSpec;
use shoal_protocol::object::{Conflict, Element, Object, Operation, Value, View};
use shoal_protocol::time::WallTime;

use super::Outcome;
use crate::cluster::dice::Dice;

/// A set of items.
pub(super) type Items = u64;

/// The data type of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Register,
    Set,
    Counter,
    /// A map with a field of each other kind.
    Map,
}

impl Kind {
    pub(crate) const ALL: [Self; 4] = [Self::Register, Self::Set, Self::Counter, Self::Map];
}

/// An operation with its meaning.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) operation: Operation,
    pub(super) adds: Items,
    pub(super) removes: Items,
}

/// The items that writes with one kind of outcome have added and removed.
#[derive(Clone, Copy, Debug, Default)]
struct Written {
    added: Items,
    removed: Items,
}

#[derive(Debug)]
pub(crate) struct Key {
    pub(crate) place: Place,
    pub(super) spec: KeyspaceSpec,
    kind: Kind,
    /// The items that were added to each kind of field.
    items_of: [Items; 3],
    sent: Written,
    acked: Written,
    weak: Written,
}

impl Key {
    pub(crate) fn new(place: Place, spec: KeyspaceSpec, kind: Kind) -> Self {
        let (items_of, sent, acked, weak) = Default::default();
        Self { place, spec, kind, items_of, sent, acked, weak }
    }

    /// Returns an operation that adds a new item; `None` if all are used.
    pub(super) fn addition(&mut self, dice: &mut Dice) -> Option<Change> {
        let bit = self.items_of.iter().map(|items| items.count_ones()).sum::<u32>();
        let item: i64 = (bit < ITEMS_MAX).then(|| 1 << bit)?;
        let kind = self.draw_field(dice);
        self.items_of[kind as usize] |= item.unsigned_abs();
        let value = Value::json(item.to_string());
        let operation = match kind {
            Kind::Register if self.spec.conflict() == Conflict::Lww => Operation::Put { value },
            Kind::Register => Operation::AddSibling { value },
            Kind::Set => Operation::SetAdd { element: Element::Int(item) },
            Kind::Counter | Kind::Map => Operation::CounterAdd { by: item },
        };
        if matches!(operation, Operation::Put { .. }) {
            // The dates decide which value wins, and the ledger does not know them.
            self.sent.removed |= self.items_of[kind as usize];
        }
        Some(Change {
            operation: self.on_field(kind, operation),
            adds: item.unsigned_abs(),
            removes: 0,
        })
    }

    /// Returns an operation that removes some or all of the items `seen`.
    pub(super) fn removal(&self, dice: &mut Dice, seen: Items) -> Change {
        let kind = self.draw_field(dice);
        let all = seen & self.items_of[kind as usize];
        let first = all.isolate_lowest_one();
        let (operation, removes) = match kind {
            _ if dice.percent(40) => return Self::deletion(seen),
            Kind::Set if dice.percent(70) => {
                (Operation::SetRemove { element: Element::Int(first as i64) }, first)
            }
            Kind::Set => (Operation::SetClear, all),
            Kind::Counter if dice.percent(70) => (Operation::CounterReset, all),
            Kind::Register | Kind::Counter | Kind::Map => (Operation::Delete, all),
        };
        Change { operation: self.on_field(kind, operation), adds: 0, removes }
    }

    pub(super) const fn deletion(seen: Items) -> Change {
        Change { operation: Operation::Delete, adds: 0, removes: seen }
    }

    /// Returns the items that were added to a counter.
    pub(super) const fn counted(&self) -> Items {
        self.items_of[Kind::Counter as usize]
    }

    /// Returns whether an acknowledged write has added each of these items.
    pub(super) const fn are_acked(&self, items: Items) -> bool {
        items & !self.acked.added == 0
    }

    pub(super) fn note(&mut self, change: &Change, outcome: Outcome) {
        let known = match outcome {
            Outcome::Acked => Some(&mut self.acked),
            Outcome::Weak => Some(&mut self.weak),
            Outcome::Expired | Outcome::Unknown => None,
        };
        for written in known.into_iter().chain([&mut self.sent]) {
            written.added |= change.adds;
            written.removed |= change.removes;
        }
    }

    /// From now on, reads must also show the writes with weak acks, and with those of fallbacks.
    pub(super) const fn require_all_acks(&mut self) {
        self.acked.added |= self.weak.added;
        self.acked.removed |= self.weak.removed;
    }

    /// Returns the items that a reader of `object` sees.
    pub(crate) fn items(&self, object: &Object) -> Items {
        items(&object.view(self.spec.conflict(), WallTime(0)))
    }

    /// Checks the result of a read.
    pub(super) fn check(&self, object: &Object) -> Result<(), String> {
        let shown = self.items(object);
        let faults = [
            ("were never written", shown & !self.sent.added),
            ("are lost", self.acked.added & !self.sent.removed & !shown),
            ("are back", self.acked.removed & shown),
        ];
        let fault = faults.into_iter().find(|(_, items)| *items != 0);
        fault.map_or(Ok(()), |(what, items)| {
            Err(format!("items {items:#x} of {:?} {what}: {object:?}", self.place))
        })
    }

    fn draw_field(&self, dice: &mut Dice) -> Kind {
        if self.kind == Kind::Map { dice.pick(&Kind::ALL[..3]) } else { self.kind }
    }

    fn on_field(&self, kind: Kind, operation: Operation) -> Operation {
        if self.kind == kind {
            return operation;
        }
        Operation::MapUpdate { field: format!("{kind:?}"), operation: Box::new(operation) }
    }
}

fn items(view: &View) -> Items {
    let number = |value: &Value| str::from_utf8(&value.bytes).ok()?.parse::<Items>().ok();
    let element =
        |element: &Element| if let Element::Int(item) = element { item.unsigned_abs() } else { 0 };
    match view {
        View::Absent | View::Flag(_) => 0,
        View::Register { values } => values.iter().filter_map(number).sum(),
        View::Set(elements) => elements.iter().map(element).sum(),
        View::Counter(sum) => *sum as Items,
        View::Map(fields) => fields.values().flatten().map(items).fold(0, |all, more| all | more),
        View::Conflict(views) => views.iter().map(items).fold(0, |all, more| all | more),
    }
}

/// Most items of one key. Their sum fits a counter.
const ITEMS_MAX: u32 = 60;
