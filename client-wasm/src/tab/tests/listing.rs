//! Tests of a collection that is listed again.

use shoal_protocol::client::Written;

use super::*;

#[test]
fn an_own_key_that_was_deleted_before_a_watch_reported_it_is_gone_after_a_new_listing() {
    let mut rig = Rig::holding();
    let operation = Operation::Replace { value: Value::json("2") };
    let write = LocalWrite { id: WriteId(1), place: place("own"), operation, basis: Basis::Now };
    rig.act(|tab, out| tab.write(now(), write, out));
    // The write gets its response before the watch.
    rig.in_flight.reverse();
    let (context, delta) = (EncodedContext(Bytes::from_static(b"sealed")), Bytes::new());
    let written = Written { acks: 2, fallbacks: 0, context, weak: false, hlc: Hlc(2), delta, at_least_once: false };
    rig.respond(ClientResponse::Written(written));
    assert_eq!((rig.view("own"), rig.tab.replica().pending_count()), (shown(2), 0));

    rig.changes(vec![], None);
    rig.list(vec![row("a", 1)]);
    assert_eq!(rig.view("own"), Some(View::Absent));
}
