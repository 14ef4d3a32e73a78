//! The requests and responses of all clients, and the check of them. The checker knows nothing else
//! about the cluster.
//!
//! Shape: a place (a register, set, counter or collection) has elements that are added once and
//! removed at most once, or a sum. Each read is compared with the writes to its place. Units:
//! moments count the events noted so far; clocks are not used.
//! Source: docs/design/README.md#promises: with r + w > n, a read shows every write that was
//! acknowledged before the read began.
//! Invariant: a write with an unknown outcome may have happened or not; every other write has
//! exactly one legal outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A value that clients write and read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// Its type.
    pub kind: Kind,
    /// Its number among the places of this type.
    pub number: u64,
}

/// The type of a place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A register with a list of elements: clients merge siblings and add their own elements.
    Register,
    /// A set of elements.
    Set,
    /// A collection with the elements as keys, read by scans.
    Collection,
    /// A counter.
    Counter,
}

/// The change that a write makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Add an element that no other write adds.
    Add(i64),
    /// Remove an element that the same client added, after the addition was acknowledged.
    Remove(i64),
    /// Add to the sum.
    Count(i64),
}

/// The outcome of a write, as reported to its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fate {
    /// It was acknowledged.
    Acknowledged,
    /// It did not happen.
    Refused,
    /// It may have happened, or may still happen.
    Unknown,
}

/// What a read showed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shown {
    /// The elements of a register, set or collection.
    Elements(BTreeSet<i64>),
    /// The value of a counter.
    Sum(i64),
}

/// Names a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteId(Place, usize);

/// Everything that clients asked and were told.
#[derive(Debug, Default)]
pub struct History {
    moment: u64,
    places: BTreeMap<Place, Told>,
}

#[derive(Debug, Default)]
struct Told {
    writes: Vec<Write>,
    reads: Vec<Read>,
}

#[derive(Debug)]
struct Write {
    change: Change,
    began: u64,
    ended: u64,
    fate: Fate,
}

#[derive(Debug)]
struct Read {
    began: u64,
    ended: u64,
    shown: Shown,
    reader: String,
}

impl History {
    /// Returns the current moment. Each call returns a later one.
    pub fn now(&mut self) -> u64 {
        self.moment += 1;
        self.moment
    }

    /// Notes a write that is about to be sent. Its outcome is unknown until `end_write` says
    /// otherwise.
    pub fn begin_write(&mut self, place: Place, change: Change) -> WriteId {
        let began = self.now();
        let writes = &mut self.places.entry(place).or_default().writes;
        writes.push(Write { change, began, ended: u64::MAX, fate: Fate::Unknown });
        WriteId(place, writes.len() - 1)
    }

    /// Records the outcome of a write, as its client learned it.
    pub fn end_write(&mut self, id: WriteId, fate: Fate) {
        let WriteId(place, index) = id;
        let ended = self.now();
        let write = &mut self.places.get_mut(&place).expect("it was begun").writes[index];
        write.ended = ended;
        write.fate = fate;
    }

    /// Records the result of a read that began at this moment.
    pub fn note_read(&mut self, place: Place, began: u64, shown: Shown, reader: &str) {
        let ended = self.now();
        let read = Read { began, ended, shown, reader: reader.to_owned() };
        self.places.entry(place).or_default().reads.push(read);
    }

    /// Every place that a client wrote to or read.
    pub fn places(&self) -> impl Iterator<Item = Place> {
        self.places.keys().copied()
    }

    /// Counts the writes by outcome, and the completed reads.
    #[must_use]
    pub fn metrics(&self) -> BTreeMap<String, usize> {
        let mut metrics = BTreeMap::new();
        for (place, told) in &self.places {
            for write in &told.writes {
                *metrics
                    .entry(format!("{:?} writes {:?}", place.kind, write.fate).to_lowercase())
                    .or_default() += 1;
            }
            *metrics.entry(format!("{:?} reads", place.kind).to_lowercase()).or_default() +=
                told.reads.len();
        }
        metrics
    }

    /// Compares every read with the writes to its place. If several reads show the same error, only
    /// the first one is reported.
    #[must_use]
    pub fn findings(&self) -> Vec<String> {
        let mut findings = Vec::new();
        for (place, told) in &self.places {
            let mut wrong = BTreeSet::new();
            for read in &told.reads {
                let found = match &read.shown {
                    Shown::Elements(shown) => told.wrong_elements(read, shown),
                    Shown::Sum(shown) => told.wrong_sum(read, *shown).into_iter().collect(),
                };
                let new = found.into_iter().filter(|(about, _)| wrong.insert(*about));
                findings
                    .extend(new.map(|(_, what)| format!("{place}: {what}, says {}", read.reader)));
            }
        }
        findings
    }
}

impl Told {
    /// Returns the elements that are missing or should not be there, each with a description of the
    /// error.
    fn wrong_elements(&self, read: &Read, shown: &BTreeSet<i64>) -> Vec<(i64, String)> {
        let mut written = BTreeMap::<i64, [Option<&Write>; 2]>::new();
        for write in &self.writes {
            match write.change {
                Change::Add(element) => written.entry(element).or_default()[0] = Some(write),
                Change::Remove(element) => written.entry(element).or_default()[1] = Some(write),
                Change::Count(_) => {}
            }
        }

        let mut wrong = Vec::new();
        for (&element, &[added, removed]) in &written {
            let is_shown = shown.contains(&element);
            let is_surely_removed = removed.is_some_and(|removal| removal.happened_before(read));
            if is_shown && is_surely_removed {
                wrong.push((
                    element,
                    format!("{element} is back, though its removal was acknowledged"),
                ));
            } else if is_shown && !added.is_some_and(|addition| addition.may_show_in(read)) {
                wrong.push((
                    element,
                    format!("{element} is there, though its addition was refused or had not begun"),
                ));
            } else if !is_shown
                && added.is_some_and(|addition| addition.happened_before(read))
                && !removed.is_some_and(|removal| removal.may_show_in(read))
            {
                wrong.push((
                    element,
                    format!("{element} is missing, though its addition was acknowledged"),
                ));
            }
        }
        let invented = shown.iter().filter(|element| !written.contains_key(element));
        wrong.extend(
            invented.map(|element| {
                (*element, format!("{element} is there, though no client wrote it"))
            }),
        );
        wrong
    }

    /// Returns an error if the sum is impossible. A possible sum contains all acknowledged writes,
    /// and any part of the open and the unknown ones.
    fn wrong_sum(&self, read: &Read, shown: i64) -> Option<(i64, String)> {
        let mut sums = BTreeSet::from([0]);
        for write in self.writes.iter().filter(|write| write.may_show_in(read)) {
            let Change::Count(by) = write.change else { continue };
            let with = sums.iter().map(|sum| sum + by).collect();
            sums = if write.happened_before(read) { with } else { &sums | &with };
        }
        let least = sums.first().expect("it is never empty");
        let most = sums.last().expect("it is never empty");
        let what = || {
            format!(
                "the sum is {shown}, though the acknowledged writes allow only {least} to {most}"
            )
        };
        (!sums.contains(&shown)).then(|| (shown, what()))
    }
}

impl Write {
    fn happened_before(&self, read: &Read) -> bool {
        self.fate == Fate::Acknowledged && self.ended < read.began
    }

    fn may_show_in(&self, read: &Read) -> bool {
        self.fate != Fate::Refused && self.began < read.ended
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", format!("{:?}", self.kind).to_lowercase(), self.number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SET: Place = Place { kind: Kind::Set, number: 0 };
    const COUNTER: Place = Place { kind: Kind::Counter, number: 0 };

    fn write(history: &mut History, place: Place, change: Change, fate: Fate) {
        let id = history.begin_write(place, change);
        history.end_write(id, fate);
    }

    fn read(history: &mut History, place: Place, shown: Shown) {
        let began = history.now();
        history.note_read(place, began, shown, "node1");
    }

    fn elements(elements: &[i64]) -> Shown {
        Shown::Elements(elements.iter().copied().collect())
    }

    /// 1 was acknowledged, 2 ended unknown, 3 was refused, 4 was acknowledged and removed.
    fn findings_of_set(shown: &[i64]) -> Vec<String> {
        let mut history = History::default();
        for (element, fate) in [
            (1, Fate::Acknowledged),
            (2, Fate::Unknown),
            (3, Fate::Refused),
            (4, Fate::Acknowledged),
        ] {
            write(&mut history, SET, Change::Add(element), fate);
        }
        write(&mut history, SET, Change::Remove(4), Fate::Acknowledged);
        read(&mut history, SET, elements(shown));
        read(&mut history, SET, elements(shown));
        history.findings()
    }

    #[test]
    fn a_set_with_all_acknowledged_elements_is_right_with_and_without_unknown_ones() {
        assert_eq!(findings_of_set(&[1]), Vec::<String>::new());
        assert_eq!(findings_of_set(&[1, 2]), Vec::<String>::new());
    }

    #[test]
    fn lost_returned_refused_and_invented_elements_are_found_once_each() {
        for (shown, wrong) in [
            (&[][..], "set0: 1 is missing, though its addition was acknowledged, says node1"),
            (&[1, 4], "set0: 4 is back, though its removal was acknowledged, says node1"),
            (
                &[1, 3],
                "set0: 3 is there, though its addition was refused or had not begun, says node1",
            ),
            (&[1, 5], "set0: 5 is there, though no client wrote it, says node1"),
        ] {
            assert_eq!(findings_of_set(shown), [wrong]);
        }
    }

    #[test]
    fn a_read_may_show_or_miss_concurrent_writes() {
        let mut history = History::default();
        let add = history.begin_write(SET, Change::Add(1));
        let began = history.now();
        history.end_write(add, Fate::Acknowledged);
        let remove = history.begin_write(SET, Change::Remove(1));
        history.note_read(SET, began, elements(&[]), "node1");
        history.note_read(SET, began, elements(&[1]), "node1");
        history.end_write(remove, Fate::Acknowledged);
        assert_eq!(history.findings(), Vec::<String>::new());
    }

    #[test]
    fn a_counter_has_all_acknowledged_additions_and_any_part_of_the_unknown_ones() {
        let mut history = History::default();
        write(&mut history, COUNTER, Change::Count(5), Fate::Acknowledged);
        write(&mut history, COUNTER, Change::Count(-2), Fate::Acknowledged);
        write(&mut history, COUNTER, Change::Count(7), Fate::Unknown);
        write(&mut history, COUNTER, Change::Count(100), Fate::Refused);
        for right in [3, 10] {
            read(&mut history, COUNTER, Shown::Sum(right));
        }
        assert_eq!(history.findings(), Vec::<String>::new());
        // One less, one more, counted twice, and a refused one.
        for wrong in [2, 4, 8, 17, 103] {
            read(&mut history, COUNTER, Shown::Sum(wrong));
        }
        assert_eq!(history.findings().len(), 5, "{:?}", history.findings());
    }
}
