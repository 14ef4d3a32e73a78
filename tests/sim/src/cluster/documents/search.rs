//! A search: one query, count or scan with the pages that it got, and their check against the
//! ledgers.
//!
//! Rules: each row is a *reading* of its document (one of the states that `ledger` allows a quorum
//! read to show), and matches. Positions ascend. A document that matches in all readings, at the
//! same position, comes exactly once. A count takes each document at most once, and must take it if
//! it matches in all readings. The check ignores indexes, because they must not change the rows.
//! Source: docs/design/queries.md.

use std::collections::BTreeSet;

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::client::{DataRequest, Find, KeyspaceLayout, Page, Row, Scan, ScanScope};
use shoal_protocol::object::{Object, View};

use super::filter::{Filter, PATHS, Scalar, shown_terms};
use super::ledger::{Document, Reading, Window, content};
use super::totals::TotalBounds;
use crate::cluster::dice::Dice;
use crate::cluster::world::World;

#[derive(Debug)]
pub(super) struct Search {
    pub(super) scan: Scan,
    pub(super) filter: Filter,
    pub(super) counts: bool,
    /// The complete pages.
    pub(super) pages: Vec<(Window, Page)>,
}

impl Search {
    /// Draws a search whose scope has this document.
    pub(super) fn draw(dice: &mut Dice, document: &Document) -> Self {
        let Place { keyspace, collection, .. } = document.place.clone();
        let scan = if document.spec.layout == KeyspaceLayout::Key || dice.percent(4) {
            let limit = dice.pick(&[3, 6, 100]);
            let is_subtree = collection == "room" && limit == 3;
            Scan::new(
                keyspace,
                if is_subtree { ScanScope::Subtree(collection) } else { ScanScope::Keyspace },
                limit,
            )
        } else {
            Scan::new(keyspace, ScanScope::Collection(collection), dice.pick(&[1, 1, 2, 3, 100]))
        };
        let from = dice.percent(10).then(|| Bytes::from("11"));
        let to = dice.percent(10).then(|| Bytes::from("2"));
        let prefix = dice.percent(10).then(|| Bytes::from("1"));
        let counts = dice.percent(20);
        let aggregated = (counts && dice.percent(60)).then(|| dice.pick(&PATHS));
        let filter = Filter { aggregated, ..Filter::draw(dice) };
        let prefix = prefix.unwrap_or_default();
        let reverse = filter.reverse;
        let values = dice.percent(80);
        Self {
            scan: Scan { from, to, prefix, reverse, values, ..scan },
            filter,
            counts,
            pages: Vec::new(),
        }
    }

    /// Returns the request for the next page.
    pub(super) fn request(&self) -> DataRequest {
        let scan = Scan {
            cursor: self.pages.last().and_then(|(_, page)| page.cursor.clone()),
            ..self.scan.clone()
        };
        if self.filter.conditions.is_empty()
            && self.filter.or.is_empty()
            && self.filter.order.is_none()
            && !self.counts
        {
            return DataRequest::Scan(scan);
        }
        DataRequest::Find(Box::new(Find { scan, query: self.filter.query(), count: self.counts }))
    }

    pub(super) fn is_finished(&self) -> bool {
        self.pages.last().is_some_and(|(_, page)| page.cursor.is_none())
    }

    pub(super) fn check(&self, world: &mut World, documents: &[Document]) {
        let documents: Vec<&Document> =
            documents.iter().filter(|document| self.covers(&document.place)).collect();
        if let Err(fault) = self
            .check_rows(world, &documents)
            .and_then(|()| self.check_completeness(world, &documents))
        {
            let line = |(window, page): &(Window, Page)| {
                let keys: Vec<&Bytes> = page.rows.iter().map(|row| &row.key).collect();
                format!(
                    "\n    {:?}, index {:?}: {keys:?}, cursor {:?}",
                    window.time, page.index, page.cursor
                )
            };
            let pages: String = self.pages.iter().map(line).collect();
            world
                .find("queries", format!("{fault}\n  {:?} in {:?}{pages}", self.filter, self.scan));
        }
    }

    fn covers(&self, place: &Place) -> bool {
        let Scan { keyspace, scope, prefix, from, to, .. } = &self.scan;
        let root = place
            .collection
            .split(|byte| *byte == b':')
            .next()
            .map(Bytes::copy_from_slice)
            .unwrap_or_default();
        place.keyspace == *keyspace
            && [
                ScanScope::Keyspace,
                ScanScope::Subtree(root),
                ScanScope::Collection(place.collection.clone()),
            ]
            .contains(scope)
            && place.key.starts_with(prefix)
            && from.iter().all(|from| place.key >= from)
            && to.iter().all(|to| place.key < to)
    }

    fn check_rows(&self, world: &mut World, documents: &[&Document]) -> Result<(), String> {
        let mut last: Option<(Scalar, &Bytes, &Bytes)> = None;
        for (window, page) in &self.pages {
            if page.count > self.scan.limit
                || !self.counts && page.rows.len() != page.count as usize
            {
                return Err(format!(
                    "a page counts {} and has {} rows",
                    page.count,
                    page.rows.len()
                ));
            }
            for row in &page.rows {
                let document = documents.iter().find(|document| is_row_of(row, document));
                let document = document.ok_or_else(|| format!("{row:?} is outside the scope"))?;
                let readings = if self.scan.values {
                    explain(document, window, &row.object)?
                } else {
                    document.readings(window)
                };
                if readings.is_empty() {
                    world.count("rows not judged");
                    continue;
                }

                world.count("rows judged");
                let terms =
                    readings.iter().flatten().filter_map(|reading| self.filter.term(reading));
                let positions = terms.map(|term| (term, &row.collection, &row.key));
                let next = if self.filter.reverse {
                    positions.filter(|at| last.iter().all(|last| at < last)).max()
                } else {
                    positions.filter(|at| last.iter().all(|last| at > last)).min()
                };
                let fault = || {
                    format!(
                        "a row does not match, or is out of order: {}",
                        document.describe(window)
                    )
                };
                last = Some(next.ok_or_else(fault)?);
            }
        }
        Ok(())
    }

    fn check_completeness(&self, world: &mut World, documents: &[&Document]) -> Result<(), String> {
        let Some(((first, _), (last, _))) =
            self.pages.first().zip(self.pages.last()).filter(|_| self.is_finished())
        else {
            return Ok(());
        };
        let window = Window { time: *first.time.start()..=*last.time.end() };
        let mut least = 0;
        let mut most = 0;
        let mut totals = self.filter.aggregated.map(|path| (path, TotalBounds::new()));
        for document in documents {
            let readings = document.readings(&window);
            let terms: BTreeSet<_> =
                readings.iter().map(|reading| self.filter.term(reading.as_ref()?)).collect();
            let present: Vec<&Reading> = readings.iter().flatten().collect();
            let positions_count = if readings.is_empty() {
                document.writes.len()
            } else {
                terms.iter().flatten().count()
            };
            most += if self.counts { positions_count.min(1) } else { positions_count };
            let always_matches = !terms.is_empty() && !terms.contains(&None);
            let is_sure = always_matches && (self.counts || terms.len() == 1);
            totals = totals.filter(|_| !readings.is_empty());
            if let Some((path, bounds)) = &mut totals {
                let matching = present.iter().filter(|reading| self.filter.term(reading).is_some());
                let mut choices: Vec<_> =
                    matching.flat_map(|reading| shown_terms(reading, path)).collect();
                choices.extend((!is_sure).then(Vec::new));
                if positions_count > 0 {
                    bounds.add(&choices);
                }
            }
            if !is_sure {
                continue;
            }

            world.count("rows that had to be found");
            least += 1;
            let times = self
                .pages
                .iter()
                .flat_map(|(_, page)| &page.rows)
                .filter(|row| is_row_of(row, document))
                .count();
            if times != 1 && !self.counts {
                return Err(format!(
                    "a document comes {times} times: {}",
                    document.describe(&window)
                ));
            }
        }

        if let Some((_, bounds)) = totals {
            world.count("aggregates judged");
            bounds.check(
                &Vec::from_iter(self.pages.iter().map(|(_, page)| page)),
                &self.filter.query().aggregates,
            )?;
        }
        let count: usize = self.pages.iter().map(|(_, page)| page.count as usize).sum();
        if (least..=most).contains(&count) {
            Ok(())
        } else {
            Err(format!("the count is {count}, not {least} to {most}"))
        }
    }
}

/// Returns the readings that explain the `object` of a response; none if the clients know too
/// little.
pub(super) fn explain(
    document: &Document,
    window: &Window,
    object: &Bytes,
) -> Result<BTreeSet<Option<Reading>>, String> {
    let object = Object::decode(object).expect("nodes send canonical objects");
    let shown = document.walls(window).map(|wall| object.view(document.spec.conflict(), wall));
    let shown: Vec<_> =
        shown.map(|view| (view != View::Absent).then(|| content("", &view))).collect();

    let mut readings = document.readings(window);
    let is_judged = !readings.is_empty();
    readings.retain(|reading| {
        shown.contains(&reading.as_ref().map(|reading| reading.keys().cloned().collect()))
    });
    if is_judged && readings.is_empty() {
        return Err(format!(
            "no quorum read shows {:?}: {}\n  {object:?}",
            shown[0],
            document.describe(window)
        ));
    }
    Ok(readings)
}

fn is_row_of(row: &Row, document: &Document) -> bool {
    row.key == document.place.key && row.collection == document.place.collection
}
