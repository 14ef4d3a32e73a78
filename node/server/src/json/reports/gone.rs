//! The writes that an object has seen and that left nothing in it: they were replaced or deleted,
//! or wrote to other keys.

use std::collections::BTreeSet;

use shoal_protocol::causality::{Context, Dot};
use shoal_protocol::id::Actor;
use shoal_protocol::object::{Object, Writer};

/// The writes `lo + 1..=hi` of one writer, as `(writer, lo, hi)`.
pub type Range = (Actor, u64, u64);

/// Ranges of writes, in order.
#[derive(Debug)]
pub struct Gone(Vec<Range>);

impl Gone {
    pub fn of(object: &Object) -> Self {
        // A sorted set makes each insertion append at the end.
        let writers: BTreeSet<Writer> = object.live().iter().map(|piece| piece.by).collect();
        let mut left = Context::default();
        for writer in writers {
            match writer {
                Writer::Write(dot) => left.insert(dot),
                // The object does not store which writes of this actor are left.
                Writer::All(actor) => left.insert_range(actor, 0, u64::MAX),
            }
        }
        let mut ranges: Vec<Range> = object.context().minus(&left).ranges().collect();
        ranges.sort_unstable();
        Self(ranges)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn covers(&self, dot: Dot) -> bool {
        let before = &self.0[..self.first_from(dot)];
        before.last().is_some_and(|(actor, _, hi)| *actor == dot.actor && dot.n <= *hi)
    }

    pub fn ranges(&self) -> impl Iterator<Item = Range> {
        self.0.iter().copied()
    }

    /// Returns the writes that a write which left something may have observed. A writer's own later
    /// writes are excluded. The cost does not depend on their number, because an object can have
    /// many pieces and many ranges.
    pub fn before(&self, dot: Dot) -> impl Iterator<Item = Range> {
        let others = self.first_from(Dot { actor: dot.actor, n: u64::MAX });
        self.0[..self.first_from(dot)].iter().chain(&self.0[others..]).copied()
    }

    /// Returns the index of the first range of which all writes come after `dot`.
    fn first_from(&self, dot: Dot) -> usize {
        self.0.partition_point(|(actor, lo, _)| (*actor, *lo) < (dot.actor, dot.n))
    }
}

#[cfg(test)]
mod tests {
    use shoal_protocol::object::{Mint, Operation, Value, bind};
    use shoal_protocol::time::Hlc;

    use super::*;

    const A: Actor = Actor(1);
    const B: Actor = Actor(2);
    const C: Actor = Actor(3);

    fn dot(actor: Actor, n: u64) -> Dot {
        Dot { actor, n }
    }

    /// Returns an object with one value for each of the `live` writes. It has also seen the `gone`
    /// ones.
    fn object(live: &[Dot], gone: impl Iterator<Item = Dot>) -> Object {
        let mut object = Object::of_context(gone.collect());
        for dot in live {
            let mint = Mint { dot: *dot, prev: dot.n - 1, hlc: Hlc(1), total: None };
            let write = Operation::Replace { value: Value::json("1") };
            object.merge_into(&bind(&write, &mint, &Object::default()).unwrap());
        }
        object
    }

    #[test]
    fn a_write_may_have_observed_all_that_is_gone_but_later_writes_of_its_writer() {
        let gone = [dot(A, 1), dot(B, 1), dot(B, 2), dot(B, 4), dot(B, 6), dot(C, 7)];
        let gone = Gone::of(&object(&[dot(B, 3), dot(B, 5), dot(C, 1)], gone.into_iter()));
        let before = |dot| gone.before(dot).collect::<Vec<_>>();
        assert_eq!(
            gone.ranges().collect::<Vec<_>>(),
            [(A, 0, 1), (B, 0, 2), (B, 3, 4), (B, 5, 6), (C, 6, 7)]
        );
        assert_eq!(before(dot(B, 3)), [(A, 0, 1), (B, 0, 2), (C, 6, 7)]);
        assert_eq!(before(dot(B, 5)), [(A, 0, 1), (B, 0, 2), (B, 3, 4), (C, 6, 7)]);
        assert_eq!(before(dot(C, 1)), [(A, 0, 1), (B, 0, 2), (B, 3, 4), (B, 5, 6)]);
        let covered = (1..=7).filter(|n| gone.covers(dot(B, *n))).collect::<Vec<_>>();
        assert_eq!(covered, [1, 2, 4, 6]);
    }
}
