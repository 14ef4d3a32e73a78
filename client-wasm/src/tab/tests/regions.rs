//! Tests of levels and of confined keyspaces.

use shoal_protocol::region::Area;

use super::*;

fn write_at(rig: &mut Rig, id: u64, level: Option<Level>) {
    let operation = Operation::CounterAdd { by: 1 };
    let write = LocalWrite { id: WriteId(id), place: place("a"), operation, basis: Basis::Now, level };
    rig.act(|tab, out| tab.write(now(), write, out));
}

#[test]
fn a_write_that_waits_keeps_its_own_level() {
    let mut rig = Rig::new();
    rig.act(|tab, out| tab.closed(now(), out));
    write_at(&mut rig, 1, Some(Level::Each));
    write_at(&mut rig, 2, None);
    rig.connect();
    assert!(matches!(&rig.in_flight[0].1, Data(DataRequest::Write(write)) if write.level == Some(Level::Each)));
}

#[test]
fn a_node_outside_gets_no_data_until_the_keyspace_is_no_longer_confined() {
    let mut rig = Rig::new();
    let confined = KeyspaceInfo { area: Some(Area { is_confined: true, ..Area::new("app", ["eu"]) }), ..keyspace() };
    rig.act(|tab, out| tab.handle(now(), Input::Keyspace(confined.clone()), out));
    write_at(&mut rig, 1, None);
    assert!(matches!(rig.respond(ClientResponse::Keyspace(confined)), ClientRequest::Keyspace(_)));
    assert!(rig.told.iter().any(|action| action.regions() == ["eu"]));
    assert_eq!(rig.tab.replica().pending_count(), 1);

    rig.act(|tab, out| tab.fetch(5, place("b"), None, out));
    while matches!(rig.in_flight.first(), Some((_, ClientRequest::Keyspace(_)))) {
        rig.respond(ClientResponse::Keyspace(keyspace()));
    }
    rig.act(|tab, out| tab.fetch(6, place("b"), None, out));
    assert!(matches!(rig.in_flight.last(), Some((_, Data(DataRequest::Get(_))))));
}
