//! The slow log, and the totals behind `shoal top`.
//!
//! The host measures each request. It reports all queries and scans, and any other request that was
//! slow. Requests that differ only in their keys and values have one *shape*, which has totals.
//! A request is *costly* if it was slow, or has examined many more rows than it returned. The pages
//! of a query without an index are each quick, so their time alone would not show them.
//!
//! Invariants: neither the log nor the totals have a key or a value. Their size is bounded, and so
//! is the rate of lines.
//! Source: docs/runbooks/slow-requests.md.

mod request;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::address::encode_part;
use shoal_protocol::client::KeyspaceInfo;
use shoal_protocol::diagnostics::{RequestShape, RequestTotals, ShapeCost};
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::index::Index;
use shoal_protocol::query::FieldPath;
use shoal_protocol::time::Instant;

pub use self::request::{MeasuredRequest, RequestSubject};
use crate::admission::LeakyBuckets;
use crate::cluster::metadata::ClusterMetadata;
use crate::coordinator::residency;
use crate::quorum::scan::selection::index_command;

/// The costs of the requests that this node has coordinated lately.
#[derive(Debug)]
pub(crate) struct RequestCosts {
    /// The totals since `period_began`, and those of the period before it. So a report always
    /// covers a whole period, and a query that was cured leaves it after two.
    current: Shapes,
    previous: Shapes,
    period_began: Instant,
    lines: LeakyBuckets<()>,
    /// Costly requests without a line since the last line.
    omitted_count: u64,
}

type Shapes = BTreeMap<RequestShape, ShapeRecord>;

#[derive(Clone, Debug)]
struct ShapeRecord {
    keyspace: KeyspaceId,
    totals: RequestTotals,
    /// The rank of the shape that this one has displaced. Without it, a new shape would always be
    /// the next to go, however often it is sent (Metwally et al., "Space-Saving", 2005).
    inherited_us: u64,
    /// Set once a request has examined far too many rows.
    wanted: Option<WantedIndexes>,
    next_line_at: Instant,
}

/// The indexes that would serve a query best.
#[derive(Clone, Debug)]
struct WantedIndexes {
    /// The collection to index with those below it; `None` for an index across the keyspace.
    collection: Option<Bytes>,
    paths: Vec<Vec<FieldPath>>,
}

impl RequestCosts {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            current: Shapes::new(),
            previous: Shapes::new(),
            period_began: now,
            lines: LeakyBuckets::new(LINE_INTERVAL * LINES_BURST),
            omitted_count: 0,
        }
    }

    /// Counts a request, and logs it if it was costly.
    pub(crate) fn note(
        &mut self,
        now: Instant,
        info: &KeyspaceInfo,
        request: &MeasuredRequest<'_>,
    ) {
        self.end_periods(now);
        let shape = request.shape(info);
        let needs_room =
            self.current.len() >= SHAPES_COUNT_MAX && !self.current.contains_key(&shape);
        let inherited_us = if needs_room { self.forget_cheapest() } else { 0 };
        let new = ShapeRecord {
            keyspace: info.id,
            totals: RequestTotals::default(),
            inherited_us,
            wanted: None,
            next_line_at: now,
        };
        let record = self.current.entry(shape.clone()).or_insert(new);
        let totals = request.totals();
        record.totals.add(&totals);
        if record.wanted.is_none() {
            record.wanted = request.wanted_indexes();
        }

        if !request.is_costly() {
            return;
        }
        // One frequent shape must not use up the lines of all others.
        if now < record.next_line_at || self.lines.add(now, (), LINE_INTERVAL).is_err() {
            self.omitted_count += 1;
            return;
        }
        record.next_line_at = now + SHAPE_LINE_INTERVAL;
        tracing::warn!(
            target: "slow",
            keyspace = %shape.keyspace,
            collection = encode_part(request.collection()),
            operation = shape.operation,
            query = shape.query,
            index = shape.index,
            examined = totals.examined,
            returned = totals.returned,
            took_ms = request.took.as_secs_f64() * 1_000.0,
            by = totals.by,
            error = request.result.as_ref().err().map(|error| error.code()),
            omitted = take(&mut self.omitted_count),
            "costly request"
        );
    }

    /// Returns the costliest shapes of the keyspaces whose data may enter `region`.
    pub(crate) fn report(
        &mut self,
        now: Instant,
        metadata: &ClusterMetadata,
        region: &str,
    ) -> Vec<ShapeCost> {
        self.end_periods(now);
        let cost = |(shape, record): (&RequestShape, &ShapeRecord)| {
            let info = metadata.visible_keyspace(record.keyspace)?;
            residency(info, region).ok()?;
            let indexes = metadata.all_indexes().get(&info.id).map_or(&[][..], |all| &all[..]);
            let advice = record.wanted.as_ref().and_then(|wanted| wanted.advice(info, indexes));
            Some(ShapeCost { shape: shape.clone(), totals: record.totals.clone(), advice })
        };
        costliest(self.previous.iter().chain(&self.current).filter_map(cost))
    }

    fn end_periods(&mut self, now: Instant) {
        let age = now.since(self.period_began);
        if age >= 2 * PERIOD {
            self.previous.clear();
            self.current.clear();
            self.period_began = now;
        } else if age >= PERIOD {
            self.previous = take(&mut self.current);
            self.period_began = self.period_began + PERIOD;
        }
    }

    /// Removes the shape with the lowest rank, and returns that rank.
    fn forget_cheapest(&mut self) -> u64 {
        let rank = |record: &ShapeRecord| record.inherited_us + record.totals.time_us;
        let cheapest = self.current.iter().min_by_key(|(_, record)| rank(record));
        let shape = cheapest.map(|(shape, _)| shape.clone());
        shape.and_then(|shape| self.current.remove(&shape)).map_or(0, |record| rank(&record))
    }
}

impl WantedIndexes {
    /// Returns the command that creates those of the indexes that do not exist.
    fn advice(&self, info: &KeyspaceInfo, existing: &[Index]) -> Option<String> {
        let collection = self.collection.as_deref();
        let covers = |Index { spec, .. }: &Index| {
            collection.map_or(spec.across, |collection| spec.covers(collection))
        };
        let exists = |paths: &&Vec<FieldPath>| {
            existing.iter().any(|index| covers(index) && index.spec.paths == **paths)
        };
        let missing = self.paths.iter().filter(|paths| !exists(paths));
        let commands: Vec<String> =
            missing.map(|paths| index_command(&info.name, collection, paths)).collect();
        (!commands.is_empty()).then(|| commands.join(" && "))
    }
}

/// Adds up the costs of equal shapes, and returns those with the most time.
pub(super) fn costliest(costs: impl Iterator<Item = ShapeCost>) -> Vec<ShapeCost> {
    let mut by_shape = BTreeMap::<RequestShape, ShapeCost>::new();
    for cost in costs {
        if let Some(sum) = by_shape.get_mut(&cost.shape) {
            sum.totals.add(&cost.totals);
            sum.advice = sum.advice.take().or(cost.advice);
        } else {
            by_shape.insert(cost.shape.clone(), cost);
        }
    }
    let mut sums: Vec<ShapeCost> = by_shape.into_values().collect();
    sums.sort_by_key(|cost| Reverse(cost.totals.time_us));
    sums.truncate(REPORTED_COUNT_MAX);
    sums
}

/// Guess: long enough to show what an operator was called for. With a longer period, a cured query
/// would stay at the top for longer.
const PERIOD: Duration = Duration::from_secs(15 * 60);
/// Shapes of one period, each of about a kilobyte at most. Applications have some dozens.
const SHAPES_COUNT_MAX: usize = 500;
/// Shapes in a report.
const REPORTED_COUNT_MAX: usize = 100;
/// The slow log has one line for each interval, and so many at once: about 25 MB a day at most.
const LINE_INTERVAL: Duration = Duration::from_secs(1);
const LINES_BURST: u32 = 10;
/// Least time between two lines about one shape.
const SHAPE_LINE_INTERVAL: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests;
