//! Scans for summaries: which rows they unpack, and what they make of newer deltas and of damage.

use shoal_protocol::codec::encode;
use shoal_protocol::object::Digest;
use shoal_protocol::peer::{
    Detail, PageRun, PeerResponse, PeerScan, RangeSummary, Summarize, Summarizer,
};
use shoal_protocol::query::{FieldPath, Predicate, Query, Test};

use super::indexes::{IndexedStore, key};
use super::*;
use crate::effect::{ScanPage, StoreEvent};

const LASTING_COUNT: usize = 10;
const EXPIRES_AT: u64 = 500;

/// Returns a document that compresses well, and has the field `name`.
fn document(name: &str) -> Value {
    Value::json(format!(r#"{{"{name}":"{}"}}"#, "x".repeat(300)))
}

fn count() -> Detail {
    Detail::Matches { query: Bytes::new(), values: false, counts: false }
}

/// Returns a filter for the rows that have the field `b`.
pub(super) fn filter() -> Detail {
    let has_b = Predicate { path: FieldPath::parse("b").unwrap(), test: Test::Exists(true) };
    let query = Query { conditions: vec![has_b], ..Query::default() };
    Detail::Matches { query: encode(&query).freeze(), values: false, counts: false }
}

pub(super) fn request(detail: Detail, wall: u64) -> PeerScan {
    let summarize = Summarize {
        detail,
        above_bytes: 0,
        conflict: Conflict::Siblings,
        has_votes: false,
        wall: WallTime(wall),
        confirmed: Vec::new(),
    };
    PeerScan {
        partition: partition(0),
        keyspace: keyspace(false),
        collection: None,
        prefix: Bytes::new(),
        after: None,
        reverse: false,
        keys_only: false,
        rows_max: 100,
        bytes_max: 1 << 20,
        from: None,
        to: None,
        summarize: Some(summarize),
        subtree: None,
        further: Vec::new(),
    }
}

fn summarizer(scan: &PeerScan) -> Summarizer {
    Summarizer::new(scan.summarize.as_ref().unwrap(), &DIGEST_KEY).unwrap()
}

fn matches_count(ranges: &[RangeSummary]) -> usize {
    let runs = ranges.iter().flat_map(|range| range.runs.iter().flatten());
    runs.filter(|(_, _, run)| run.found.is_some()).count()
}

impl IndexedStore {
    /// Has lasting rows, one that expires, and a deleted one. All are still in the memtable.
    fn with_documents() -> Self {
        let mut rig = Self::new(0);
        for number in 0..LASTING_COUNT {
            rig.replace(&format!("c/{number}"), document("a"));
        }
        rig.replace(
            "c/expiring",
            Value { expires_at: Some(WallTime(EXPIRES_AT)), ..document("b") },
        );
        rig.replace("c/deleted", document("b"));
        rig.apply("c/deleted", &Operation::Delete);
        rig.settle();
        rig
    }

    fn with_flushed_documents() -> Self {
        let mut rig = Self::with_documents();
        rig.flush();
        rig.take_decompressed_count();
        rig
    }

    fn replace(&mut self, name: &str, value: Value) {
        self.apply(name, &Operation::Replace { value });
    }

    fn take_decompressed_count(&self) -> usize {
        self.world.writer.codec.take_decompressed_count()
    }

    fn begin(&mut self, scan: &PeerScan) {
        self.store.examine(scan, Arc::new(summarizer(scan)), &mut self.out);
    }

    fn finish(&mut self) -> ScanPage {
        self.settle();
        let page = self.events.drain(..).find_map(|event| {
            if let StoreEvent::Scanned { page, .. } = event { Some(page) } else { None }
        });
        page.unwrap()
    }

    pub(super) fn response(&mut self, scan: &PeerScan) -> PeerResponse {
        self.begin(scan);
        response(scan, &self.finish())
    }

    fn ranges(&mut self, detail: Detail, wall: u64) -> Vec<RangeSummary> {
        ranges(self.response(&request(detail, wall)))
    }
}

fn response(scan: &PeerScan, page: &ScanPage) -> PeerResponse {
    assert!(page.damaged.is_empty() && !page.may_lack_rows);
    let mut runs = Vec::new();
    for row in &page.rows {
        let (collection, key) = row.key.names();
        let examined = row.examined.clone().unwrap();
        runs.push(PageRun { collection, key, object: &row.object, examined });
    }
    summarizer(scan).response(scan, runs, page.finished)
}

pub(super) fn ranges(response: PeerResponse) -> Vec<RangeSummary> {
    let PeerResponse::Ranges(ranges) = response else { panic!("{response:?}") };
    ranges
}

#[test]
fn a_count_decompresses_only_the_rows_that_can_expire() {
    let mut rig = IndexedStore::with_flushed_documents();
    assert_eq!(matches_count(&rig.ranges(count(), EXPIRES_AT - 1)), LASTING_COUNT + 1);
    assert_eq!(rig.take_decompressed_count(), 1);
    assert_eq!(matches_count(&rig.ranges(count(), EXPIRES_AT)), LASTING_COUNT);
    assert_eq!(rig.take_decompressed_count(), 1);

    rig.response(&request(Detail::Rows, 0));
    assert_eq!(rig.take_decompressed_count(), 1, "nor do the summaries of a range that differs");
}

#[test]
fn a_filter_decompresses_each_row_once_and_only_at_the_replica_that_finds_the_matches() {
    let mut rig = IndexedStore::with_flushed_documents();
    assert_eq!(matches_count(&rig.ranges(filter(), 0)), 1);
    assert_eq!(rig.take_decompressed_count(), LASTING_COUNT + 1);
    rig.ranges(Detail::Ranges, 0);
    assert_eq!(rig.take_decompressed_count(), 0);
}

#[test]
fn a_replica_that_sends_only_digests_copies_no_unflushed_object() {
    let mut rig = IndexedStore::with_documents();
    rig.begin(&request(Detail::Ranges, 0));
    let rows = rig.finish().rows;
    assert!(!rows.is_empty() && rows.iter().all(|row| row.object.is_empty()));
}

#[test]
fn rows_have_the_same_summaries_before_and_after_their_flush() {
    let mut unflushed = IndexedStore::with_documents();
    let mut flushed = IndexedStore::with_flushed_documents();

    // The second time, a row has changed of which each store has a digest already.
    for _ in 0..2 {
        for detail in [Detail::Rows, Detail::Ranges, count(), filter()] {
            for wall in [0, EXPIRES_AT] {
                let scan = request(detail.clone(), wall);
                assert_eq!(unflushed.response(&scan), flushed.response(&scan), "{scan:?}");
            }
        }
        unflushed.replace("c/1", document("b"));
        flushed.replace("c/1", document("b"));
    }
}

#[test]
fn a_newer_delta_costs_a_count_only_the_decompression_of_its_own_row() {
    let mut rig = IndexedStore::with_flushed_documents();
    rig.apply("c/1", &Operation::Delete);
    assert_eq!(matches_count(&rig.ranges(count(), 0)), LASTING_COUNT);
    assert_eq!(rig.take_decompressed_count(), 2);
}

#[test]
fn a_delta_that_arrives_while_its_row_is_counted_does_not_delay_the_page() {
    let mut rig = IndexedStore::with_flushed_documents();
    let scan = request(count(), 0);
    let before = rig.response(&scan);
    rig.begin(&scan);
    rig.apply("c/1", &Operation::Delete);
    assert_eq!(response(&scan, &rig.finish()), before);
}

#[test]
fn a_page_has_the_deltas_that_a_flush_takes_while_it_is_read() {
    let mut rig = IndexedStore::with_flushed_documents();
    rig.apply("c/1", &Operation::Delete);
    rig.settle();
    rig.begin(&request(count(), 0));
    let read = rig.out.pop().unwrap();
    let done = rig.complete(read).unwrap();

    rig.flush();
    rig.store.handle(done, &mut rig.out, &mut rig.events);
    let page = ranges(response(&request(count(), 0), &rig.finish()));
    assert_eq!(matches_count(&page), LASTING_COUNT);
}

#[test]
fn a_count_reports_a_flipped_bit_in_any_part_of_a_row() {
    // The bits are in the flags, the digest and the compressed object.
    for bit in [8 * 8 + 6, 20 * 8, 50 * 8] {
        let mut rig = IndexedStore::with_flushed_documents();
        assert!(rig.world.spoil(ROWS, key("c/1").as_bytes(), bit));
        rig.begin(&request(count(), 0));
        assert_eq!(rig.finish().damaged, [key("c/1")]);
    }
}

#[test]
fn a_row_that_was_sealed_with_a_wrong_digest_is_found_by_the_scrub_and_healed() {
    let mut world = World::flushed();
    let sound = world.reader().root(partition(1)).unwrap();
    let key = row_key(1);
    let value = world.reader().rows.get(key.as_bytes()).unwrap().unwrap().value().to_vec();
    let row = Row::decode(key.as_bytes(), &value).unwrap();
    let wrong = Row { digest: Digest(row.digest.0 ^ 1), ..row };
    world.put(ROWS, key.as_bytes(), &wrong.encode(key.as_bytes()));

    assert_eq!(world.verified().damaged_rows, [key]);
    assert!(matches!(world.read(1), Ok(RowRead::Damaged { .. })));

    world.repair_ranges();
    world.heal(&[1].into());
    assert_eq!(world.verified().damaged_rows, []);
    assert_eq!(world.reader().root(partition(1)).unwrap().range.hash, sound.range.hash);
}
