//! The ledger of a history: its operations, and the operations that each binding had seen. It
//! computes what any set of bindings must show.
//!
//! Shape: a binding names the operations that it replaces, and the counter additions that its
//! totals include. A removal replaces every operation at its place that its actor had seen, even
//! those replaced before. An operation is visible in a history that contains one of its bindings,
//! but no binding that replaces it. A counter is the sum of all additions that the history
//! contains, directly or in totals, without the replaced ones.
//! Invariant: the ledger never reads the context or content of an object. Dots only identify
//! operations, and hlcs only put them in order.

use std::collections::BTreeSet;

use shoal_protocol::causality::Dot;
use shoal_protocol::object::{Conflict, Element, Object, Operation, Path, Value, View};
use shoal_protocol::time::Hlc;

use crate::oracle::marks::Marks;

/// The bindings that were merged into a state.
pub(super) type History = Marks;

/// An object and the bindings that were merged into it.
#[derive(Clone, Default)]
pub(super) struct State {
    pub(super) object: Object,
    pub(super) history: History,
}

impl State {
    pub(super) fn merge(&mut self, other: &Self) {
        self.object.merge_into(&other.object);
        self.history |= other.history;
    }
}

/// An operation and its date.
pub(super) struct Fact {
    pub(super) operation: Operation,
    pub(super) dot: Dot,
    pub(super) hlc: Hlc,
    /// Names of the map fields that contain its target.
    place: Path,
    effect: Effect,
}

/// The content that an operation adds.
enum Effect {
    Value(Value),
    On,
    Element(Element),
    /// The removal mark of an element in a map field.
    Mark(Element),
    Count(i64),
    Nothing,
}

/// A bound operation. `op` is `None` for the pruning of `lww` values, which a replica does without
/// an operation.
pub(super) struct Binding {
    pub(super) op: Option<usize>,
    pub(super) delta: Object,
    pub(super) reach: Reach,
    /// The counter additions that its totals include.
    pub(super) implies: Marks,
}

/// The effect of a binding on operations that its actor had seen.
#[derive(Clone, Copy, Default)]
pub(super) struct Reach {
    /// Operations that count as seen by every replica with this binding.
    pub(super) covers: Marks,
    /// Operations that lose their content by the binding.
    pub(super) replaces: Marks,
    /// Operations that the delta lists as removed at its place, even if they never wrote there.
    pub(super) states: Marks,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) facts: Vec<Fact>,
    pub(super) bindings: Vec<Binding>,
}

impl Fact {
    fn is_element(&self, element: &Element) -> bool {
        matches!(&self.effect, Effect::Element(own) if own == element)
    }

    /// Returns the element that the operation adds or marks.
    fn edited_element(&self) -> Option<&Element> {
        if let Effect::Element(element) | Effect::Mark(element) = &self.effect {
            Some(element)
        } else {
            None
        }
    }

    /// Returns the date by which the operation ranks its type in a conflict, if it does.
    fn write_date(&self) -> Option<Hlc> {
        let is_dated = matches!(self.effect, Effect::Value(_))
            || matches!(self.effect, Effect::On) && !self.place.is_empty();
        is_dated.then_some(self.hlc)
    }
}

impl Ledger {
    pub(super) fn is_full(&self) -> bool {
        self.bindings.len() + 8 >= Marks::COUNT
    }

    pub(super) fn note(&mut self, operation: Operation, dot: Dot, hlc: Hlc) -> usize {
        let (place, leaf) = split(&operation);
        let effect = match leaf {
            Operation::Put { value }
            | Operation::Replace { value }
            | Operation::AddSibling { value } => Effect::Value(value.clone()),
            Operation::Enable => Effect::On,
            Operation::SetAdd { element } => Effect::Element(element.clone()),
            Operation::SetRemove { element } if !place.is_empty() => Effect::Mark(element.clone()),
            Operation::CounterAdd { by } => Effect::Count(*by),
            Operation::Delete
            | Operation::Disable
            | Operation::SetRemove { .. }
            | Operation::SetClear
            | Operation::CounterReset
            | Operation::MapUpdate { .. }
            | Operation::MapRemove { .. }
            | Operation::Patch(_) => Effect::Nothing,
        };
        self.facts.push(Fact { operation, dot, hlc, place, effect });
        self.facts.len() - 1
    }

    pub(super) fn bound(&mut self, binding: Binding) -> usize {
        self.bindings.push(binding);
        self.bindings.len() - 1
    }

    /// Returns the state that contains only this binding.
    pub(super) fn alone(&self, binding: usize) -> State {
        State { object: self.bindings[binding].delta.clone(), history: History::one(binding) }
    }

    /// Returns the effect of `op` on earlier operations, if its actor has seen `history`.
    pub(super) fn reach(&self, op: usize, history: History) -> Reach {
        let fact = &self.facts[op];
        let own = Marks::one(op);
        let known = self.known(history) - own;
        let visible = self.visible(history) - own;
        let counted = self.counted(history) - own;
        let (place, leaf) = split(&fact.operation);
        let here = |of: Marks, wanted: &dyn Fn(&Fact) -> bool| {
            self.those(of, |fact| fact.place == place && wanted(fact))
        };
        let below = |root: &Path| self.those(known | counted, |fact| fact.place.starts_with(root));

        let adds = |replaces: Marks| Reach { covers: Marks::default(), replaces, states: replaces };
        let removes = |replaces: Marks| Reach { covers: Marks::default(), replaces, states: known };
        match leaf {
            Operation::Replace { .. } | Operation::Delete if place.is_empty() => {
                let all = known | counted;
                let covers = if self.is_settled(history) { known } else { Marks::default() };
                Reach { covers, replaces: all, states: known }
            }
            Operation::Delete => removes(below(&place)),
            Operation::MapRemove { field } => {
                let mut root = place.clone();
                root.push(field.clone());
                removes(below(&root))
            }
            Operation::Replace { .. } => {
                // A text replaces the edits of its field only together with a value.
                let has_value =
                    !here(visible, &|fact| matches!(fact.effect, Effect::Value(_))).is_empty();
                let has_elements =
                    !here(visible, &|fact| fact.edited_element().is_some()).is_empty();
                removes(here(known | counted, &|fact| match fact.effect {
                    Effect::Value(_) => true,
                    Effect::Count(_) => has_value,
                    Effect::Element(_) | Effect::Mark(_) => has_value && has_elements,
                    Effect::On | Effect::Nothing => false,
                }))
            }
            Operation::Disable => removes(here(known, &|fact| matches!(fact.effect, Effect::On))),
            Operation::SetClear => removes(here(known, &|fact| fact.edited_element().is_some())),
            Operation::SetRemove { element } => {
                removes(here(known, &|fact| fact.edited_element() == Some(element)))
            }
            Operation::Put { .. } => adds(here(visible, &|other| {
                matches!(other.effect, Effect::Value(_))
                    && (other.hlc, other.dot) < (fact.hlc, fact.dot)
            })),
            Operation::Enable => adds(here(visible, &|fact| matches!(fact.effect, Effect::On))),
            Operation::SetAdd { element } => {
                // In a field, the first addition stays.
                let earlier = here(visible, &|fact| fact.is_element(element));
                let first =
                    earlier.iter().min_by_key(|op| (self.facts[*op].hlc, self.facts[*op].dot));
                adds(earlier.iter().filter(|op| place.is_empty() || Some(*op) != first).collect())
            }
            Operation::CounterReset => {
                let replaces = here(counted, &|fact| matches!(fact.effect, Effect::Count(_)));
                Reach { replaces, ..Reach::default() }
            }
            Operation::AddSibling { .. }
            | Operation::CounterAdd { .. }
            | Operation::MapUpdate { .. }
            | Operation::Patch(_) => Reach::default(),
        }
    }

    /// Returns the operations that a replica with this history has seen.
    fn known(&self, history: History) -> Marks {
        let each = history.iter().map(|binding| &self.bindings[binding]);
        each.map(|binding| binding.op.map(Marks::one).unwrap_or_default() | binding.reach.covers)
            .fold(Marks::default(), |all, marks| all | marks)
    }

    /// Returns whether a replica with this history has seen every operation that the history's
    /// removals list.
    fn is_settled(&self, history: History) -> bool {
        let known = self.known(history);
        history.iter().all(|binding| (self.bindings[binding].reach.states - known).is_empty())
    }

    /// Returns the writes of register values that lose under `lww` in `history`.
    pub(super) fn lww_losers(&self, history: History) -> Marks {
        let values =
            self.those(self.visible(history), |fact| matches!(fact.effect, Effect::Value(_)));
        let beaten = |op: usize| {
            let fact = &self.facts[op];
            values.iter().map(|other| &self.facts[other]).any(|other| {
                other.place == fact.place && (other.hlc, other.dot) > (fact.hlc, fact.dot)
            })
        };
        values.iter().filter(|op| beaten(*op)).collect()
    }

    /// Returns the operations bound in `history`, and the additions that their totals include.
    pub(super) fn present(&self, history: History) -> Marks {
        let each = history.iter().map(|binding| &self.bindings[binding]);
        each.map(|binding| binding.op.map(Marks::one).unwrap_or_default() | binding.implies)
            .fold(Marks::default(), |all, marks| all | marks)
    }

    /// Returns the operations that some binding in `history` replaces.
    pub(super) fn replaced(&self, history: History) -> Marks {
        let each = history.iter().map(|binding| self.bindings[binding].reach.replaces);
        each.fold(Marks::default(), |all, marks| all | marks)
    }

    /// Returns the counter additions in `history` with the same actor and place as `like`.
    pub(super) fn own_counts(&self, history: History, like: &Fact) -> Marks {
        self.those(self.counted(history), |fact| {
            fact.dot.actor == like.dot.actor && fact.place == like.place
        })
    }

    /// Returns what a reader of `history` must see.
    pub(super) fn view(&self, history: History, conflict: Conflict) -> View {
        let live = self.present(history) - self.replaced(history);
        let facts: Vec<&Fact> = live.iter().map(|op| &self.facts[op]).collect();
        let mut views = views(&facts, 0, conflict);
        match views.len() {
            0 => View::Absent,
            1 => views.remove(0),
            _ => View::Conflict(views),
        }
    }

    /// Returns the operations with content that is still present, without counter additions.
    fn visible(&self, history: History) -> Marks {
        let live = self.present(history) - self.replaced(history);
        self.those(live, |fact| !matches!(fact.effect, Effect::Nothing | Effect::Count(_)))
    }

    /// Returns all counter additions in `history`: direct ones, those included in totals, and
    /// replaced ones.
    fn counted(&self, history: History) -> Marks {
        let known = self.present(history) | self.replaced(history);
        self.those(known, |fact| matches!(fact.effect, Effect::Count(_)))
    }

    fn those(&self, of: Marks, wanted: impl Fn(&Fact) -> bool) -> Marks {
        of.iter().filter(|op| wanted(&self.facts[*op])).collect()
    }
}

/// Returns the visible content of one place. All `facts` are at this place or below it.
fn views(facts: &[&Fact], depth: usize, conflict: Conflict) -> Vec<View> {
    let here: Vec<&&Fact> = facts.iter().filter(|fact| fact.place.len() == depth).collect();
    let mut views = Vec::new();
    let mut written: Vec<(Hlc, Dot, &Value)> = Vec::new();
    let mut on = false;
    let mut elements = BTreeSet::new();
    let mut sum = 0;
    let mut counted = false;
    for fact in here {
        match &fact.effect {
            Effect::Value(value) => written.push((fact.hlc, fact.dot, value)),
            Effect::On => on = true,
            Effect::Element(element) => {
                elements.insert(element.clone());
            }
            Effect::Count(by) => {
                counted = true;
                sum += by;
            }
            Effect::Mark(_) | Effect::Nothing => {}
        }
    }

    written.sort_by_key(|(hlc, dot, _)| ((depth > 0 || conflict.is_lww()).then_some(*hlc), *dot));
    if conflict.is_lww() {
        written.drain(..written.len().saturating_sub(1));
    }
    if !written.is_empty() {
        views.push(View::Register {
            values: written.into_iter().map(|(_, _, value)| value.clone()).collect(),
        });
    }
    if on {
        views.push(View::Flag(true));
    }
    if !elements.is_empty() {
        views.push(View::Set(elements.into_iter().collect()));
    }
    if counted {
        views.push(View::Counter(sum));
    }

    let fields: BTreeSet<&String> = facts.iter().filter_map(|fact| fact.place.get(depth)).collect();
    let inside = fields.into_iter().map(|field| {
        let facts: Vec<&Fact> =
            facts.iter().copied().filter(|fact| fact.place.get(depth) == Some(field)).collect();
        (field.clone(), self::views(&facts, depth + 1, conflict))
    });
    let map: shoal_protocol::sorted::SortedMap<_, _> =
        inside.filter(|(_, views)| !views.is_empty()).collect();
    if !map.is_empty() {
        views.push(View::Map(map));
    }
    if depth > 0 || matches!(views.last(), Some(View::Map(_))) {
        views.sort_by_key(|view| last_write(facts, depth, view));
    }
    views
}

/// Returns the date of the latest write that one view of a place shows.
fn last_write(facts: &[&Fact], depth: usize, view: &View) -> Option<Hlc> {
    let shown = facts.iter().filter(|fact| {
        if fact.place.len() > depth {
            return matches!(view, View::Map(_));
        }
        matches!(
            (view, &fact.effect),
            (View::Register { .. }, Effect::Value(_)) | (View::Flag(_), Effect::On)
        )
    });
    shown.filter_map(|fact| fact.write_date()).max()
}

/// Splits a nested operation into the path of map fields and the innermost operation.
fn split(operation: &Operation) -> (Path, &Operation) {
    let mut place = Path::new();
    let mut leaf = operation;
    while let Operation::MapUpdate { field, operation } = leaf {
        place.push(field.clone());
        leaf = operation;
    }
    (place, leaf)
}
