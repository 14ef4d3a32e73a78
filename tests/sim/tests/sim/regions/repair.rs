//! The lag of a region, and `region sync`.

use shoal_protocol::client::{
    ClientRequest, ClientResponse, ClusterRequest, KeyspaceSpec, QuorumMode,
};
use shoal_protocol::id::ReplicationClass;
use shoal_protocol::region::{Area, Level, RegionLink, RegionSync};
use shoal_sim::cluster::faults::Act;
use shoal_sim::cluster::stage::{Stage, USUAL};

fn sync_from(region: &str) -> ClientRequest {
    ClientRequest::Cluster(ClusterRequest::Regions(Some(RegionSync {
        id: 7,
        from: Some(region.into()),
    })))
}

fn link_of_eu(stage: &mut Stage) -> RegionLink {
    let Ok(ClientResponse::Regions(views)) = stage.response_to(0, &sync_from("eu")) else {
        panic!("no report")
    };
    views
        .into_iter()
        .find(|view| view.region == "eu")
        .and_then(|view| view.links?.pop())
        .expect("eu responds")
}

#[test]
fn a_region_that_is_cut_off_lags_and_is_not_synced_until_all_its_holders_have_the_write() {
    let mut stage = Stage::in_regions(&[("eu", 1), ("us", 2)]);
    let shop = stage.create_in("shop", USUAL, Area::new("shop", ["eu", "us"]));
    stage.rest();
    assert!(stage.response_to(0, &sync_from("mars")).is_err());

    stage.cut_off("us");
    stage.write_at(0, shop, 1, Level::Local).unwrap();
    stage.pause(60);
    let link = link_of_eu(&mut stage);
    assert!(
        link.lag_ms >= Some(30_000) && link.unsynced_count > 0 && link.round_trip_us.is_none(),
        "{link:?}"
    );
    assert!(stage.warnings(0).contains("region `us` cannot be reached"));

    stage.reconnect("us");
    assert!((0..120).any(|_| {
        stage.pause(1);
        link_of_eu(&mut stage).unsynced_count == 0
    }));
    assert_eq!((stage.copies_count(shop, 1), link_of_eu(&mut stage).lag_ms), (3, Some(0)));
}

#[test]
fn a_fallback_reports_its_hints_until_their_owner_has_them() {
    let has_hints = |stage: &mut Stage| {
        let response = stage.response_to(3, &ClientRequest::Cluster(ClusterRequest::Regions(None)));
        let Ok(ClientResponse::Regions(views)) = response else { panic!("no report") };
        views.into_iter().filter_map(|view| view.links).flatten().any(|link| link.has_hints)
    };
    let mut stage = Stage::in_regions(&[("eu", 3), ("us", 1)]);
    let spec = KeyspaceSpec { class: ReplicationClass::new(2, 0, 0), ..USUAL }
        .with_quorum(QuorumMode::Sloppy);
    let shop = stage.create_in("shop", spec, Area::new("shop", ["eu", "us"]));
    let owners = stage.owners_in("eu", shop, 0);
    stage.act(Act::Crash(owners[1]));
    stage.pause(20);
    stage.write_at(owners[0], shop, 0, Level::Local).unwrap();
    assert!(has_hints(&mut stage));

    stage.act(Act::Boot(owners[1]));
    stage.pause(60);
    assert!(!has_hints(&mut stage));
}

#[test]
fn a_status_waits_for_a_member_behind_a_long_link() {
    let mut stage = Stage::in_regions(&[("eu", 2), ("ap", 1)]);
    // Round trips of 360 to 780 ms.
    stage.act(Act::SlowNode(2, 700));
    stage.pause(60);
    assert!((0..10).all(|_| stage.status(0).members.iter().all(|member| member.linked)));
}
