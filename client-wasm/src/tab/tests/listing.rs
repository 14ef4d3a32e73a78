//! Tests of a collection that is listed again, or whose range changes.

use shoal_protocol::client::{Scan, Written};
use shoal_protocol::object::merge;
use shoal_protocol::region::Area;

use super::*;
use crate::replica::Keep;

impl Rig {
    /// Returns a connected tab with the records that the commits have left.
    fn reloaded(&self) -> Self {
        let mut records: Vec<StoredRecord> = Vec::new();
        for record in self.commits.concat() {
            records.retain(|old| (old.table, &old.key) != (record.table, &record.key));
            records.extend(record.value.is_some().then_some(record));
        }
        let mut next = Self { tab: Tab::load(records, 1).unwrap(), ..Self::new() };
        next.connect();
        next
    }

    /// Writes a key, and acknowledges that before the open request of the subscription. Returns the
    /// delta.
    fn write_acked(&mut self, id: WriteId, key: &'static str, operation: Operation) -> Object {
        let write = LocalWrite { id, place: place(key), operation, basis: Basis::Now, level: None };
        self.act(|tab, out| tab.write(now(), write, out));
        self.in_flight.reverse();
        let context = EncodedContext(Bytes::from_static(b"sealed"));
        let delta = Bytes::new();
        let written = Written {
            acks: 2,
            fallbacks: 0,
            context,
            weak: false,
            hlc: Hlc(2),
            delta,
            at_least_once: false,
        };
        let Data(DataRequest::Write(write)) = self.respond(ClientResponse::Written(written)) else {
            panic!("no write")
        };
        Object::decode(&write.delta).unwrap()
    }

    fn keep(&mut self, from: &'static str, to: &'static str) {
        let range = KeyRange { from: from.into(), to: to.into() };
        self.act(|tab, out| tab.handle(now(), Input::Hold(collection(), range.into()), out));
    }

    fn keep_last(&mut self, last_count: u32) {
        let end = KeyRange::all().to;
        let keep = Keep { range: KeyRange { from: end.clone(), to: end }, last_count };
        self.act(|tab, out| tab.handle(now(), Input::Hold(collection(), keep), out));
    }

    /// Responds to the newest request with a page, and returns that request. Older requests get no
    /// response.
    fn page(&mut self, rows: Vec<Row>, end: Option<&'static str>) -> Scan {
        self.in_flight.drain(..self.in_flight.len() - 1);
        let page = Page { rows, cursor: end.map(page_cursor), complete: true, ..Page::default() };
        let Data(DataRequest::Scan(scan)) = self.respond(ClientResponse::Page(page)) else {
            panic!("no scan")
        };
        scan
    }

    fn held(&self) -> Vec<Bytes> {
        self.tab.replica().held_keys(&collection(), &KeyRange::all()).into_iter().collect()
    }

    /// Responds to the read that ends a listing.
    fn show(&mut self, object: &Object) {
        let object = object.encode();
        let context = EncodedContext(Bytes::from_static(b"sealed"));
        let got = Got { object, context, replies: 2, weak: false, horizon: Day::NONE };
        assert!(matches!(self.respond(ClientResponse::Got(got)), Data(DataRequest::Get(_))));
        assert_eq!(self.state(), SubscriptionState::Live);
    }
}

fn deleted(object: &Object) -> Object {
    let mint = Mint { dot: Dot { actor: Actor(8), n: 1 }, prev: 0, hlc: Hlc(9), total: None };
    merge(object, &bind(&Operation::Delete, &mint, object).unwrap())
}

#[test]
fn a_key_that_is_written_during_a_listing_stays_unless_a_read_shows_it_deleted() {
    for is_deleted in [false, true] {
        let mut rig = Rig::holding();
        rig.changes(vec![], None);
        let written = merge(
            &object(1),
            &rig.write_acked(WriteId(1), "a", Operation::Replace { value: Value::json("2") }),
        );
        rig.list(vec![]);
        assert_eq!(rig.view("a"), shown(2));
        rig.show(&if is_deleted { deleted(&written) } else { written });
        assert_eq!(rig.view("a"), if is_deleted { Some(View::Absent) } else { shown(2) });
    }
}

#[test]
fn a_counter_that_a_listing_lacks_does_not_show_its_deleted_amounts_again() {
    let mut rig = Rig::holding();
    let added = rig.write_acked(WriteId(1), "votes", Operation::CounterAdd { by: 5 });
    rig.changes(vec![], None);
    rig.list(vec![]);
    rig.show(&deleted(&added));
    assert_eq!((rig.view("a"), rig.view("votes")), (Some(View::Absent), Some(View::Absent)));
    rig.write_acked(WriteId(2), "votes", Operation::CounterAdd { by: 1 });
    assert_eq!(rig.view("votes"), Some(View::Counter(1)));
}

#[test]
fn an_own_key_that_was_deleted_before_a_watch_reported_it_is_gone_after_a_new_listing() {
    let mut rig = Rig::holding();
    rig.write_acked(WriteId(1), "own", Operation::Replace { value: Value::json("2") });
    assert_eq!((rig.view("own"), rig.tab.replica().pending_count()), (shown(2), 0));

    rig.changes(vec![], None);
    rig.list(vec![row("a", 1)]);
    assert_eq!(rig.view("own"), Some(View::Absent));
}

#[test]
fn an_own_write_stays_visible_in_a_region_that_lacks_it() {
    let mut rig = Rig::holding();
    let mut info = rig.tab.replica().keyspaces().next().unwrap().clone();
    info.area = Some(Area::new("app", ["eu", "us"]));
    rig.act(|tab, out| tab.handle(now(), Input::Keyspace(info.clone()), out));
    rig.write_acked(WriteId(1), "b", Operation::Enable);
    let written = rig.view("b");
    assert_ne!(written, Some(View::Absent));

    rig.changes(vec![], None);
    rig.list(vec![row("a", 1)]);
    rig.show(&Object::default());
    assert_eq!(rig.view("b"), written);

    rig.act(|tab, out| tab.fetch(5, place("b"), None, out));
    assert!(
        matches!(rig.in_flight.last(), Some((_, Data(DataRequest::Get(get)))) if get.min_ctx.is_some())
    );

    // The contexts of writes do not survive a reload.
    let mut next = rig.reloaded();
    next.changes(vec![], None);
    next.list(vec![row("a", 1)]);
    next.show(&Object::default());
    assert_eq!(next.view("b"), written);
}

#[test]
fn a_narrower_range_drops_rows_and_keeps_its_cursor_across_a_reload() {
    let mut rig = Rig::holding();
    rig.changes(vec![row("b", 2), row("d", 3)], Some("next"));
    rig.keep("b", "d");
    rig.changes(vec![row("a", 4)], Some("late"));
    rig.changes(vec![], Some("filtered"));

    let next = rig.reloaded();
    for rig in [rig, next] {
        assert_eq!(
            ["a", "b", "c", "d"].map(|key| rig.view(key)),
            [None, shown(2), Some(View::Absent), None]
        );
        let [(_, Data(DataRequest::Watch(watch)))] = &rig.in_flight[..] else {
            panic!("{:?}", rig.in_flight)
        };
        let asked = [watch.cursor.clone(), watch.from.clone(), watch.to.clone()];
        assert_eq!(asked, ["filtered", "b", "d"].map(|text| Some(Bytes::from(text))));
    }
}

#[test]
fn the_new_keys_of_a_wider_range_are_unknown_until_they_are_listed() {
    let mut rig = Rig::holding();
    rig.keep("a", "c");
    rig.keep("a", "e");
    rig.changes(vec![row("d", 2)], Some("of the old subscription"));
    assert_eq!(
        ["a", "b", "c", "d"].map(|key| rig.view(key)),
        [shown(1), Some(View::Absent), None, None]
    );

    // Only the added keys are listed, and their changes follow the old cursor.
    let scan = rig.page(vec![row("c", 3)], None);
    assert_eq!(
        (scan.cursor, scan.to, scan.reverse),
        (Some(page_cursor("c")), Some("e".into()), false)
    );
    let views = ["a", "c", "d", "e"].map(|key| rig.view(key));
    assert_eq!(views, [shown(1), shown(3), Some(View::Absent), None]);
    assert_eq!(rig.state(), SubscriptionState::Live);
    assert!(
        matches!(rig.changes(vec![], Some("next")), Data(DataRequest::Watch(watch)) if watch.cursor == Some("begin".into()))
    );
}

#[test]
fn the_last_rows_move_with_the_end_and_extend_backwards_also_after_a_reload() {
    let mut rig = Rig::new();
    rig.keep_last(2);
    rig.changes(vec![], Some("begin"));
    assert_eq!(rig.page(vec![row("f", 1), row("e", 1)], Some("e")).limit, 2);
    assert_eq!((rig.state(), rig.view("d")), (SubscriptionState::Live, None));

    rig.changes(vec![row("g", 1)], Some("added"));
    assert_eq!(rig.held(), ["f", "g"]);
    let removal = Row { object: deleted(&object(1)).encode(), ..row("g", 1) };
    rig.changes(vec![removal], Some("deleted"));
    let scan = rig.page(vec![row("e", 1)], Some("e"));
    assert_eq!((scan.cursor, scan.limit), (Some(page_cursor("f")), 1));

    // The connection ends after a short page.
    rig.keep_last(5);
    rig.page(vec![row("d", 1)], Some("d"));
    assert_eq!(rig.tab.replica().arrived_count(&collection()), 2);
    let mut next = rig.reloaded();
    let scan = next.page(vec![row("c", 1)], None);
    assert_eq!((scan.cursor, scan.limit), (Some(page_cursor("d")), 2));
    assert_eq!(
        (next.tab.replica().arrived_count(&collection()), next.view("a")),
        (5, Some(View::Absent))
    );
}

#[test]
fn the_last_rows_are_listed_again_instead_of_a_long_backlog() {
    let mut rig = Rig::new();
    rig.keep_last(1);
    rig.changes(vec![], Some("begin"));
    rig.page(vec![row("b", 1)], Some("b"));

    let full_response = |key| {
        let rows = vec![row(key, 1)];
        let cursor = Some("more".into());
        ClientResponse::Changes(Changes { rows, cursor, horizon: Day::NONE, has_more: true })
    };
    // One large row fills a response, too. A live subscription just goes on.
    rig.respond(full_response("c"));
    rig.respond(full_response("d"));
    assert_eq!((rig.held(), rig.state()), (vec![Bytes::from("d")], SubscriptionState::Live));

    let mut rig = rig.reloaded();
    rig.respond(full_response("e"));
    rig.respond(full_response("f"));
    assert_eq!(rig.view("e"), shown(1));
    rig.changes(vec![], Some("again"));
    rig.page(vec![row("z", 1)], Some("z"));
    assert_eq!((rig.held(), rig.state()), (vec![Bytes::from("z")], SubscriptionState::Live));
}

#[test]
fn a_running_total_outlasts_the_range_of_its_key() {
    let mut rig = Rig::holding();
    let first = rig.write_acked(WriteId(1), "votes", Operation::CounterAdd { by: 5 });
    rig.keep("a", "b");
    let second = rig.write_acked(WriteId(2), "votes", Operation::CounterAdd { by: 1 });
    assert_eq!(rig.view("votes"), None);

    rig.in_flight.clear();
    rig.keep("a", "z");
    rig.page(vec![], None);
    rig.show(&merge(&first, &second));
    assert_eq!(rig.view("votes"), Some(View::Counter(6)));
}
