//! The oracle: computes what a key must hold at the end, from the requests and responses of its
//! clients.
//!
//! It makes three checks. *Contexts*: the final object covers everything that was acknowledged or
//! shown. *Items*: an added item is there, unless an operation whose client had seen it removed it.
//! This is computed from causal histories, without any merge. *Counters*: a counter is the sum of
//! its additions, less what the resets had seen.
//! If all writes of a key came from sessions, the final object must also be, byte by byte, the
//! merge of all their deltas.
//! Source: Shapiro et al. (2011), the specification of add-wins sets;
//! docs/design/data-model.md#types.

use std::collections::{BTreeMap, BTreeSet};

use shoal_protocol::causality::{Context, Dot};
use shoal_protocol::id::Actor;
use shoal_protocol::object::{Conflict, Element, Object, Operation, View, merge, own_total};
use shoal_protocol::time::{Hlc, WallTime};

use super::history::{Fate, History, Key, Write};
use super::scenario::KeyKind;
use super::world::World;

/// Checks the final object of a key, and reports what is wrong.
pub(super) fn judge(world: &mut World, history: &History, key: usize, object: &Object) {
    let conflict = history.space_of(key).spec.conflict();
    let record = &history.keys[key];
    let mut wrong = Vec::new();

    for (acks, context) in &record.acked {
        if !object.context().covers_all(context) {
            wrong.push(format!(
                "lost writes that {acks} replicas had acknowledged: {context:?} is not in {:?}",
                object.context()
            ));
        }
    }
    let lost = record.shown.minus(object.context()).minus(&may_be_lost(world, record));
    if !lost.is_empty() {
        wrong.push(format!(
            "lost events that a read had shown: {lost:?} is not in {:?}",
            object.context()
        ));
    }

    let view = object.view(conflict, WallTime(0));
    match record.kind {
        KeyKind::LooseSet => wrong.extend(loose_set(record, &view)),
        KeyKind::LooseCounter => wrong.extend(loose_counter(record, &view)),
        KeyKind::Register
        | KeyKind::Flag
        | KeyKind::Set
        | KeyKind::Counter
        | KeyKind::Map
        | KeyKind::Mixed => {
            let standing: Vec<&Write> =
                record.writes.iter().filter(|write| stands(write, object)).collect();
            wrong.extend(joined(&standing, conflict, object));
            wrong.extend(items(&record.writes, &standing, conflict, &view));
            wrong.extend(counters(&record.writes, &standing, &view));
        }
    }
    if view_is_over(&view, world) {
        world.count("keys over a limit");
    }

    for what in wrong {
        world.find("oracle", format!("{:?}: {what}", record.place));
    }
}

/// Returns the events that may be missing although a read showed them. A read can show writes that
/// are not acknowledged; if the only disk with such a write is lost and its client does not repeat
/// it, it is gone.
fn may_be_lost(world: &World, record: &Key) -> Context {
    let mut lost = Context::default();
    if world.is_risky() {
        let mut settled = Context::default();
        for write in &record.writes {
            let Some((dot, delta)) = &write.bound else { continue };
            // A delta also covers the numbers that its session has used for other keys.
            if matches!(write.fate, Fate::Open | Fate::Unknown) {
                lost.join(delta.context());
            } else {
                settled.insert(*dot);
            }
        }
        lost = lost.minus(&settled);
        if record.kind.is_loose() {
            lost.join(&record.shown);
        }
    }
    lost
}

fn view_is_over(view: &View, world: &World) -> bool {
    matches!(view, View::Register { values } if values.len() > world.siblings_max())
}

/// Returns whether a write took effect: it was acknowledged, or its outcome is unknown and the
/// object has its dot.
fn stands(write: &Write, object: &Object) -> bool {
    match write.fate {
        Fate::Applied => true,
        Fate::Refused => false,
        Fate::Open | Fate::Unknown => {
            write.bound.as_ref().is_some_and(|(dot, _)| object.context().covers(*dot))
        }
    }
}

/// Checks that the object equals the merge of all deltas, byte by byte. In an `lww` keyspace only
/// the contexts must be equal, because replicas may drop values that lost.
fn joined(standing: &[&Write], conflict: Conflict, object: &Object) -> Option<String> {
    let deltas = standing.iter().filter_map(|write| write.bound.as_ref()).map(|(_, delta)| delta);
    let expected = deltas.fold(Object::default(), |joined, delta| merge(&joined, delta));
    let same = match conflict {
        Conflict::Siblings => expected.encode() == object.encode(),
        Conflict::Lww | Conflict::DeleteWins => expected.context() == object.context(),
    };
    (!same).then(|| format!("is {object:?}, the merge of its writes is {expected:?}"))
}

/// One piece of content that an operation can add.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Item {
    Value(Vec<u8>),
    Flag,
    Element(Element),
}

type Located = (Vec<String>, Item);

/// The effect of an operation, and the place in the object where it acts.
struct Meaning<'a> {
    path: Vec<String>,
    leaf: Leaf<'a>,
}

enum Leaf<'a> {
    /// Removes all content at and below the path.
    RemoveAll,
    Other(&'a Operation),
}

fn meaning(operation: &Operation) -> Meaning<'_> {
    let mut path = Vec::new();
    let mut operation = operation;
    while let Operation::MapUpdate { field, operation: inner } = operation {
        path.push(field.clone());
        operation = inner;
    }
    match operation {
        Operation::MapRemove { field } => {
            path.push(field.clone());
            Meaning { path, leaf: Leaf::RemoveAll }
        }
        Operation::Delete => Meaning { path, leaf: Leaf::RemoveAll },
        other => Meaning { path, leaf: Leaf::Other(other) },
    }
}

impl Meaning<'_> {
    fn adds(&self) -> Option<Located> {
        let Leaf::Other(operation) = &self.leaf else { return None };
        let item = match operation {
            Operation::Put { value }
            | Operation::Replace { value }
            | Operation::AddSibling { value } => Item::Value(value.bytes.to_vec()),
            Operation::Enable => Item::Flag,
            Operation::SetAdd { element } => Item::Element(element.clone()),
            _ => return None,
        };
        Some((self.path.clone(), item))
    }

    /// Returns whether the operation removes this item, provided that its client had seen the item.
    fn removes(&self, located: &Located) -> bool {
        let (path, item) = located;
        match &self.leaf {
            Leaf::RemoveAll => path.starts_with(&self.path),
            Leaf::Other(Operation::Replace { .. }) if self.path.is_empty() => true,
            Leaf::Other(operation) if *path == self.path => match (operation, item) {
                (Operation::Replace { .. }, Item::Value(_))
                | (Operation::Enable | Operation::Disable, Item::Flag)
                | (Operation::SetClear, Item::Element(_)) => true,
                (
                    Operation::SetAdd { element } | Operation::SetRemove { element },
                    Item::Element(other),
                ) => element == other,
                _ => false,
            },
            Leaf::Other(_) => false,
        }
    }

    /// Returns whether the operation resets the counter at `path`, up to the total that its client
    /// had seen.
    fn resets(&self, path: &[String]) -> bool {
        match &self.leaf {
            Leaf::RemoveAll => path.starts_with(&self.path),
            Leaf::Other(Operation::Replace { .. }) => self.path.is_empty(),
            Leaf::Other(Operation::CounterReset) => self.path == path,
            Leaf::Other(_) => false,
        }
    }
}

/// Checks that the view shows exactly the items that were added, and not removed by an operation
/// that had seen them.
fn items(writes: &[Write], standing: &[&Write], conflict: Conflict, view: &View) -> Option<String> {
    let removed = |dot: Dot, located: &Located| {
        standing.iter().any(|write| {
            let own = write.bound.as_ref().is_some_and(|(own, _)| *own == dot);
            !own && write.has_seen(dot)
                && meaning(&write.operation).removes(located)
                && kept_addition(writes, write) != Some(dot)
        })
    };

    let mut expected = BTreeSet::new();
    let mut candidates = Vec::new();
    for write in standing {
        let Some(((dot, delta), located)) =
            write.bound.as_ref().zip(meaning(&write.operation).adds())
        else {
            continue;
        };
        if conflict == Conflict::Lww && matches!(located.1, Item::Value(_)) {
            candidates.push(((delta.hlc_max(), *dot), located));
        } else if !removed(*dot, &located) {
            expected.insert(located);
        }
    }

    let mut shown = BTreeSet::new();
    flatten(view, &[], &mut shown);
    let values = |(_, item): &Located| matches!(item, Item::Value(_));
    if conflict == Conflict::Lww {
        let (winners, others) = shown.into_iter().partition(values);
        if let Some(wrong) = losers(standing, &winners, &candidates) {
            return Some(wrong);
        }
        shown = others;
    }
    (shown != expected).then(|| format!("shows {shown:?}, expected {expected:?}"))
}

/// If `write` adds an element to a field, returns the first addition of that element that it has
/// seen, which stays.
fn kept_addition(writes: &[Write], write: &Write) -> Option<Dot> {
    let adds = |write: &Write| meaning(&write.operation).adds();
    let added =
        adds(write).filter(|(path, item)| !path.is_empty() && matches!(item, Item::Element(_)))?;
    let same = writes.iter().filter(|other| adds(other).as_ref() == Some(&added));
    let seen =
        same.filter_map(|other| other.bound.as_ref()).filter(|(dot, _)| write.has_seen(*dot));
    seen.map(|(dot, delta)| (delta.hlc_max(), *dot)).min().map(|(_, dot)| dot)
}

/// Checks the register values of an `lww` keyspace: each register shows the value with the greatest
/// (hlc, dot).
///
/// There is one exception. A replica may drop a losing value before the winning one is removed. So
/// if a value was deleted, or replaced by a client that knew only its context and not its hlc, the
/// register may show any of the values, or none.
fn losers(
    standing: &[&Write],
    shown: &BTreeSet<Located>,
    candidates: &[((Hlc, Dot), Located)],
) -> Option<String> {
    let mut winners: BTreeMap<&Vec<String>, &((Hlc, Dot), Located)> = BTreeMap::new();
    for candidate in candidates {
        let winner = winners.entry(&candidate.1.0).or_insert(candidate);
        if winner.0 < candidate.0 {
            *winner = candidate;
        }
    }
    for (path, (_, winner)) in &winners {
        let deleted = standing.iter().any(|write| {
            let meaning = meaning(&write.operation);
            let knows_none = write.observed.is_vacant() && !write.observed.context().is_empty();
            let replaces_all = matches!(write.operation, Operation::Replace { .. })
                && (!path.is_empty() || knows_none);
            replaces_all
                || (matches!(meaning.leaf, Leaf::RemoveAll) && path.starts_with(&meaning.path))
        });
        if !deleted && !shown.contains(winner) {
            return Some(format!("shows {shown:?}, not the last write {winner:?}"));
        }
    }

    let unknown =
        shown.iter().find(|value| candidates.iter().all(|(_, written)| written != *value));
    unknown.map(|value| format!("shows {value:?}, which no client wrote"))
}

fn flatten(view: &View, path: &[String], shown: &mut BTreeSet<Located>) {
    let mut insert = |item: Item| _ = shown.insert((path.to_vec(), item));
    match view {
        View::Absent | View::Flag(false) | View::Counter(_) => {}
        View::Register { values } => {
            for value in values.iter() {
                insert(Item::Value(value.bytes.to_vec()));
            }
        }
        View::Flag(true) => insert(Item::Flag),
        View::Set(elements) => {
            for element in elements.iter() {
                insert(Item::Element(element.clone()));
            }
        }
        View::Map(fields) => {
            for (field, views) in fields {
                let inner: Vec<String> = path.iter().cloned().chain([field.clone()]).collect();
                for view in views.iter() {
                    flatten(view, &inner, shown);
                }
            }
        }
        View::Conflict(views) => {
            for view in views.iter() {
                flatten(view, path, shown);
            }
        }
    }
}

/// Checks that each counter is the sum of the additions of its sessions, less what the resets had
/// seen of them. An addition with an unknown outcome counts if its session made a later one,
/// because that carries the running total.
fn counters(writes: &[Write], standing: &[&Write], view: &View) -> Option<String> {
    let addition = |write: &Write| {
        let path = write.operation.counter_path()?;
        Some((path, write.operation.counter_by()?, write.bound.as_ref()?.0))
    };
    let carried = |write: &Write| {
        let Some((path, _, dot)) = addition(write) else { return false };
        let later = standing.iter().filter_map(|later| addition(later));
        write.fate == Fate::Unknown
            && later.into_iter().any(|(p, _, d)| p == path && d.actor == dot.actor && d.n > dot.n)
    };
    let counts = |write: &&Write| {
        standing.iter().any(|other| std::ptr::eq(*other, *write)) || carried(write)
    };

    let mut sums: BTreeMap<(Vec<String>, Actor), (u64, u64)> = BTreeMap::new();
    for write in writes.iter().filter(counts) {
        if let Some((path, by, dot)) = addition(write) {
            let sum = sums.entry((path, dot.actor)).or_default();
            if by > 0 { sum.0 += by.unsigned_abs() } else { sum.1 += by.unsigned_abs() }
        }
    }

    let mut expected: BTreeMap<Vec<String>, i64> = BTreeMap::new();
    for ((path, actor), (p, n)) in &sums {
        let resets = standing.iter().filter(|write| meaning(&write.operation).resets(path));
        let seen = resets.map(|write| own_total(&write.observed, *actor, path));
        let (pr, nr) = seen.fold((0, 0), |(pr, nr), seen| (pr.max(seen.p), nr.max(seen.n)));
        let left =
            |total: u64, floor: u64| i64::try_from(total.saturating_sub(floor)).unwrap_or(i64::MAX);
        *expected.entry(path.clone()).or_default() += left(*p, pr) - left(*n, nr);
    }

    let wrong = expected.iter().find(|(path, sum)| counted(view, path) != **sum);
    wrong.map(|(path, sum)| {
        format!("counts {} at {path:?}, the operations sum up to {sum}", counted(view, path))
    })
}

/// Returns the value of the counter at `path`.
fn counted(view: &View, path: &[String]) -> i64 {
    match (view, path) {
        (View::Counter(value), []) => *value,
        (View::Conflict(views), _) => views.iter().map(|view| counted(view, path)).sum(),
        (View::Map(fields), [field, rest @ ..]) => {
            fields.get(field).map_or(0, |views| views.iter().map(|view| counted(view, rest)).sum())
        }
        _ => 0,
    }
}

/// Checks a set to which each element was added once. An element must be there unless an operation
/// removed it, and may be there or not if an outcome is unknown.
fn loose_set(key: &Key, view: &View) -> Option<String> {
    let mut shown = BTreeSet::new();
    flatten(view, &[], &mut shown);
    for write in &key.writes {
        let Operation::SetAdd { element } = &write.operation else { continue };
        let is_removal = |other: &&Write| matches!(&other.operation, Operation::SetRemove { element: e } if e == element);
        let removed =
            |fate: Fate| key.writes.iter().filter(is_removal).any(|other| other.fate == fate);
        let is_there = shown.contains(&(Vec::new(), Item::Element(element.clone())));
        // An addition that fell back is in the history twice. If both forms were stored, a removal
        // may have seen one.
        let forms = key
            .writes
            .iter()
            .filter(|other| other.operation == write.operation && other.fate != Fate::Refused);
        let may = forms.count() > usize::from(removed(Fate::Applied));
        let must = write.fate == Fate::Applied
            && ![Fate::Applied, Fate::Unknown, Fate::Open].into_iter().any(removed);
        if is_there && !may {
            return Some(format!(
                "{element:?} is shown: {:?}, removed {}",
                write.fate,
                removed(Fate::Applied)
            ));
        }
        if !is_there && must {
            return Some(format!("{element:?} is lost"));
        }
    }
    None
}

/// Checks a counter for which some outcomes are unknown: its value must be between the least and
/// the greatest possible sum.
fn loose_counter(key: &Key, view: &View) -> Option<String> {
    let mut low = 0;
    let mut high = 0;
    for write in &key.writes {
        let by = write.operation.counter_by().unwrap_or(0);
        match write.fate {
            Fate::Applied => (low, high) = (low + by, high + by),
            Fate::Refused => {}
            Fate::Open | Fate::Unknown => (low, high) = (low + by.min(0), high + by.max(0)),
        }
    }
    let value = counted(view, &[]);
    (value < low || value > high).then(|| format!("counts {value}, expected {low}..={high}"))
}
