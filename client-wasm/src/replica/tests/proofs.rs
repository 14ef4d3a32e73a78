//! A write carries a limited number of proofs for what it has seen.

use super::*;

#[test]
fn a_delete_behind_many_writes_removes_what_it_has_seen() {
    let (mut server, mut browser) = pair();
    let insert = |n| shoal_client::nested::wrap(&["s".into()], Operation::SetAdd { element: Element::Int(n) });
    let mut other = Browser::holding(start(), &keyspace(), &collection("notes"));
    other.write(&note(), insert(0));
    other.settle(&mut server);
    browser.settle(&mut server);
    // The delete is bound only when the addition is acknowledged.
    let addition = shoal_client::nested::wrap(&["c".into()], add(1));
    for operation in (1..=20).map(insert).chain([addition, Operation::Delete]) {
        browser.write(&note(), operation);
        browser.settle_store();
    }
    browser.settle(&mut server);
    assert_eq!(browser.view(&note()).unwrap(), View::Absent);
}
