//! Tests of levels and of confined keyspaces.

use shoal_protocol::client::{SessionClaim, Written};
use shoal_protocol::object::{Patch, own_total};
use shoal_protocol::region::Area;

use super::*;

impl Rig {
    pub(super) fn connect_in(&mut self, region: &str, actor: Actor, wall: WallTime) {
        let session = SessionGrant { actor, mac: [1; 16], lag_days: 0 };
        let welcome = Welcome {
            version: 1,
            cluster: ClusterId(1),
            node: NodeId(2),
            session,
            wall,
            features: Features::OWN,
            region: region.into(),
            ticket: Default::default(),
        };
        self.act(|tab, out| tab.opened(now(), None, out));
        self.say(FrameKind::Welcome, RequestId(0), |out| codec::encode_to(&welcome, out));
    }
}

fn write_at(rig: &mut Rig, id: u64, level: Option<Level>) {
    let operation = Operation::CounterAdd { by: 1 };
    let write =
        LocalWrite { id: WriteId(id), place: place("a"), operation, basis: Basis::Now, level };
    rig.act(|tab, out| tab.write(now(), write, out));
}

#[test]
fn a_write_that_waits_keeps_its_own_level() {
    let mut rig = Rig::new();
    rig.act(|tab, out| tab.closed(now(), out));
    write_at(&mut rig, 1, Some(Level::Each));
    write_at(&mut rig, 2, None);
    rig.connect();
    assert!(
        matches!(&rig.in_flight[0].1, Data(DataRequest::Write(write)) if write.level == Some(Level::Each))
    );
}

#[test]
fn a_node_outside_gets_no_data_until_the_keyspace_is_no_longer_confined() {
    let mut rig = Rig::new();
    let confined = KeyspaceInfo {
        area: Some(Area { is_confined: true, ..Area::new("app", ["eu"]) }),
        ..keyspace()
    };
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

#[test]
fn a_patched_counter_takes_a_new_session_in_another_region_and_other_keys_do_not_wait() {
    let old = Actor::session(20_000, 1);
    let new = Actor::session(20_000, 2);
    let patch = |rig: &mut Rig, id: u64, key: &'static str| {
        let parts =
            ["c", "d"].map(|field| (vec![field.to_owned()], Operation::CounterAdd { by: 1 }));
        let operation = Operation::Patch(Patch::new(parts.to_vec()).unwrap());
        let write = LocalWrite {
            id: WriteId(id),
            place: place(key),
            operation,
            basis: Basis::Now,
            level: None,
        };
        rig.act(|tab, out| tab.write(now(), write, out));

        let object = Object::default().encode();
        let context = EncodedContext(Bytes::from_static(b"sealed"));
        let got = Got { object, context, replies: 2, weak: false, horizon: Day::NONE };
        assert!(matches!(rig.respond(ClientResponse::Got(got)), Data(DataRequest::Get(_))));
    };
    // Returns the total of the acknowledged write.
    let ack = |rig: &mut Rig, actor: Actor| {
        let context = EncodedContext(Bytes::from_static(b"sealed"));
        let delta = Bytes::new();
        let written = Written {
            acks: 2,
            fallbacks: 0,
            context,
            weak: false,
            hlc: Hlc(0),
            delta,
            at_least_once: false,
        };
        let Data(DataRequest::Write(write)) = rig.respond(ClientResponse::Written(written)) else {
            panic!("no write")
        };
        own_total(&Object::decode(&write.delta).unwrap(), actor, &["c".into()]).p
    };
    let mut rig = Rig::new();
    for id in 1..=2 {
        rig.connect_in("eu", old, now().wall);
        patch(&mut rig, id, "doc");
        assert_eq!(ack(&mut rig, old), id);
    }

    rig.connect_in("us", old, now().wall);
    write_at(&mut rig, 3, Some(Level::Each));
    rig.respond_with(Err(RequestError::Unavailable { replied: 0, needed: 2, region: None }));
    patch(&mut rig, 4, "doc");
    assert!(rig.in_flight.is_empty());
    patch(&mut rig, 5, "other");
    assert_eq!(ack(&mut rig, old), 1);

    rig.connect_in("us", old, now().wall);
    ack(&mut rig, old);
    assert!(matches!(rig.tab.replica().session(now().wall), (Some(_), SessionClaim::New(_))));
    rig.connect_in("us", new, now().wall);
    assert_eq!(ack(&mut rig, new), 1);
}
