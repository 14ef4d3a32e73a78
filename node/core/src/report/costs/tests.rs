//! The totals are bounded, forget old shapes, and keep the costliest.

use shoal_protocol::address::KeyspaceName;
use shoal_protocol::client::{
    ClientRequest, ClientResponse, DataRequest, Find, KeyspaceKind, KeyspaceLayout, KeyspaceSpec,
    Page, Scan, ScanScope,
};
use shoal_protocol::query::QueryForm;

use super::*;

fn note(costs: &mut RequestCosts, now: Instant, field: &str, took_ms: u64) {
    let name = KeyspaceName::new("app").unwrap();
    let spec = KeyspaceSpec::new(KeyspaceLayout::Collection, KeyspaceKind::Consistent);
    let info = KeyspaceInfo { id: KeyspaceId(1), name, spec, area: None, is_renamed: false };
    let find = Find {
        scan: Scan::new(info.id, ScanScope::Collection(format!("user:{took_ms}").into()), 10),
        query: QueryForm::parse(&format!(r#"{{"where": {{"{field}": 1}}}}"#)).unwrap().query,
        count: false,
    };
    let request = MeasuredRequest {
        subject: &RequestSubject::of(&ClientRequest::Data(DataRequest::Find(Box::new(find))))
            .unwrap(),
        result: &Ok(ClientResponse::Page(Page::default())),
        took: Duration::from_millis(took_ms),
        slow_from: Duration::from_millis(100),
        by: "",
    };
    costs.note(now, &info, &request);
}

#[test]
fn a_flood_of_shapes_displaces_only_cheap_ones_and_gets_few_lines() {
    let mut costs = RequestCosts::new(Instant(0));
    note(&mut costs, Instant(0), "costly", 900);
    note(&mut costs, Instant(0), "costly", 901);
    assert_eq!(costs.omitted_count, 1, "a shape gets one line at a time");

    let count = 2 * SHAPES_COUNT_MAX as u64;
    for number in 0..count {
        note(&mut costs, Instant(0), &format!("f{number}"), 100);
    }
    assert_eq!(costs.current.len(), SHAPES_COUNT_MAX);
    assert_eq!(costs.omitted_count, count - u64::from(LINES_BURST - 1));

    let (shape, record) = costs.current.first_key_value().unwrap();
    assert_eq!((&shape.collection[..], &shape.query[..]), ("user:*", "where costly = ?"));
    assert_eq!((record.totals.count, record.totals.time_us_max), (2, 901_000));
}

#[test]
fn a_shape_is_forgotten_after_two_periods() {
    let mut costs = RequestCosts::new(Instant(0));
    note(&mut costs, Instant(0), "a", 1);
    let counts = [1, 2].map(|periods| {
        costs.end_periods(Instant(0) + PERIOD * periods);
        costs.previous.len() + costs.current.len()
    });
    assert_eq!(counts, [1, 0]);
}

#[test]
fn a_frequent_quick_shape_that_begins_late_survives_a_flood_of_rare_ones() {
    let mut costs = RequestCosts::new(Instant(0));
    for number in 0..SHAPES_COUNT_MAX {
        note(&mut costs, Instant(0), &format!("old{number}"), 5);
    }
    for number in 0..100 {
        note(&mut costs, Instant(0), "frequent", 2);
        note(&mut costs, Instant(0), &format!("new{number}"), 5);
    }
    let costliest = costs.current.iter().max_by_key(|(_, record)| record.totals.time_us).unwrap();
    assert_eq!(costliest.0.query, "where frequent = ?");
}
