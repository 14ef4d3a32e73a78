//! The check of requests against cached groups (docs/design/login.md#checking-a-request).

use std::sync::Arc;

use shoal_protocol::client::{BatchItem, Find, Get, Scan, ScanScope};
use shoal_protocol::watch::Watch;
use shoal_sim::cluster::teams::{addition, local_get};

use super::*;

/// Creates a project with `BOB` as an editor, which node 0 has just cached. Returns it with a read.
fn cached_project(teams: &mut Teams) -> (GroupId, ClientRequest) {
    let group = teams.project(&[(BOB, "editor")]);
    let request = read(teams.place(group, "k"));
    expect(teams, BOB, request.clone(), "ok").unwrap();
    (group, request)
}

fn remove_bob(teams: &mut Teams, group: GroupId) {
    teams.demand(ADA, 1, &change(group, Remove(user_id(BOB))));
}

fn cut_off_node_0(teams: &mut Teams) {
    teams.world().act(Act::Stop(vec![(0, 1), (0, 2), (1, 0), (2, 0)]));
}

fn open_watch(teams: &mut Teams, user: usize, group: GroupId) -> u64 {
    let place = teams.place(group, "");
    let watch = |cursor| ClientRequest::Data(DataRequest::Watch(Watch::new(place.clone(), cursor)));
    let Ok(ClientResponse::Changes(first)) = teams.call(user, 0, watch(None)) else {
        panic!("the watch does not begin")
    };
    teams.send(user, 0, watch(first.cursor))
}

#[test]
fn every_kind_of_request_follows_the_role_and_ends_with_it() {
    play(&[Rule::CachedGroupsExpire], |teams| {
        let group = teams.project(&[(BOB, "viewer")]);
        let place = teams.place(group, "k");
        let (prefix, cursor, reverse, r, from, to) = Default::default();
        let scope = ScanScope::Collection(place.collection.clone());
        let scan = Scan {
            keyspace: teams.app,
            scope,
            prefix,
            cursor,
            reverse,
            limit: 9,
            values: true,
            r,
            from,
            to,
            level: None,
        };
        let find = DataRequest::Find(Box::new(Find {
            scan: scan.clone(),
            query: Default::default(),
            count: false,
        }));
        let watch = DataRequest::Watch(Watch::new(place.clone(), None));
        let reads =
            [DataRequest::Get(local_get(place.clone())), DataRequest::Scan(scan), find, watch]
                .map(ClientRequest::Data);

        let vote = |user| Place {
            collection: format!("votes:{group}").into(),
            key: format!("{}:1", user_id(user)).into(),
            ..place
        };
        let writes =
            [place.clone(), vote(ADA), vote(BOB)].map(|place| BatchItem::Operate(addition(place)));
        expect(teams, ADA, ClientRequest::Batch(writes.into()), "ok ok forbidden")?;

        for (next, pause_ms, wanted) in [
            (Publish(false), 0, "ok"),
            (Remove(user_id(BOB)), 10_000, "forbidden"),
            (Publish(true), 0, "ok"),
            (Delete, 10_000, "forbidden"),
        ] {
            expect(teams, ADA, change(group, next), "ok")?;
            teams.pause_ms(pause_ms);
            reads.iter().try_for_each(|request| expect(teams, BOB, request.clone(), wanted))?;
            expect(teams, BOB, write(place.clone()), "forbidden")?;
        }
        Ok(())
    });
}

#[test]
fn a_node_that_is_cut_off_stops_serving_a_removed_member_although_its_clock_is_set_back() {
    play(&[Rule::GroupsAgeByMonotonicClock], |teams| {
        let (group, request) = cached_project(teams);
        cut_off_node_0(teams);
        remove_bob(teams, group);
        teams.world().act(Act::SetClockBack(0, Duration::from_secs(30)));
        expect(teams, BOB, request.clone(), "ok")?;
        teams.pause_ms(10_000);
        expect(teams, BOB, request, "unavailable")
    });
}

#[test]
fn a_suspended_machine_serves_no_member_that_was_removed_meanwhile() {
    play(&[Rule::GroupsAgeByWallClock], |teams| {
        let (group, request) = cached_project(teams);
        teams.world().suspend(0, Duration::from_secs(12));
        remove_bob(teams, group);
        teams.pause_ms(10_000);
        same(teams.call(BOB, 0, request).is_ok(), false)
    });
}

#[test]
fn a_delayed_read_does_not_prolong_the_rights_of_a_removed_member() {
    play(&[Rule::GroupsAgeFromStartOfRead], |teams| {
        // The read ends during the pause only if another node is the proposer of the group.
        for _ in 0..6 {
            let group = teams.project(&[(BOB, "editor")]);
            let request = read(teams.place(group, "k"));
            teams.send(BOB, 0, request.clone());
            teams.pause_ms(1);
            teams.world().act(Act::Freeze(0, Duration::from_millis(900)));
            teams.pause_ms(100);
            remove_bob(teams, group);
            teams.pause_ms(10_000);
            expect(teams, BOB, request, "forbidden")?;
        }
        Ok(())
    });
}

#[test]
fn the_idle_watch_of_a_removed_member_ends_and_the_shared_poll_goes_on() {
    play(&[Rule::IdleWatchesAreChecked], |teams| {
        let (group, _) = cached_project(teams);
        let watches = [BOB, ADA].map(|user| open_watch(teams, user, group));
        teams.pause_ms(11_000);
        remove_bob(teams, group);
        teams.pause_ms(10_000);
        same(watches.map(|watch| teams.has_response(watch)), [true, false])?;

        expect(teams, ADA, write(teams.place(group, "k")), "ok")?;
        same(watches.map(|watch| code(&teams.finish(watch))), ["forbidden", "ok"])
    });
}

#[test]
fn a_paused_node_sends_no_rows_to_a_member_that_was_removed_meanwhile() {
    play(&[Rule::ResponsesAreCheckedAgain], |teams| {
        let (group, _) = cached_project(teams);
        let watch = open_watch(teams, BOB, group);
        let quorum_read = DataRequest::Get(Get { r: None, ..local_get(teams.place(group, "k")) });
        let slow = teams.send(BOB, 0, ClientRequest::Data(quorum_read));
        teams.pause_ms(1);
        teams.world().act(Act::Freeze(0, Duration::from_secs(12)));
        remove_bob(teams, group);
        teams.pause_ms(10_000);

        teams.send(ADA, 1, write(teams.place(group, "late")));
        same([watch, slow].map(|sent| teams.finish(sent).is_ok()), [false; 2])
    });
}

#[test]
fn only_a_later_read_of_the_group_makes_a_client_give_a_write_up() {
    play(&[Rule::DenialsNeedLaterReads, Rule::FailedReadsDenyNothing], |teams| {
        let (group, _) = cached_project(teams);
        let secret = teams.invite(ADA, group, "editor");
        let request = write(teams.place(group, "k"));
        expect(teams, EVE, request.clone(), "forbidden")?;
        teams.demand(EVE, 1, &change(group, Accept(secret)));
        expect(teams, EVE, request.clone(), "ok")?;

        cut_off_node_0(teams);
        teams.pause_ms(10_000);
        expect(teams, EVE, request.clone(), "unavailable")?;
        Arc::make_mut(teams.world().principals.get_mut(&EVE).unwrap()).expires_at =
            Some(Default::default());
        expect(teams, EVE, request, "unauthenticated")
    });
}

#[test]
fn a_read_does_not_overtake_a_write_that_waits_for_its_group() {
    play(&[Rule::GatedRequestsKeepOrder], |teams| {
        let group = teams.project(&[(BOB, "viewer")]);
        let place = Place { keyspace: teams.stock, ..teams.place(group, "k") };
        state_at(teams, BOB, place.clone());
        expect(
            teams,
            ADA,
            change(group, SetRole { user: user_id(BOB), role: "editor".into() }),
            "ok",
        )?;

        let add =
            propose(teams, place.clone(), Some(Change::Add { by: 1, least: None, most: None }));
        teams.send(BOB, 0, add);
        same(state_at(teams, BOB, place).value, Some(Value::json("1")))
    });
}

#[test]
fn an_unavailable_group_delays_no_other_and_a_batch_keeps_no_rows_beyond_their_time() {
    for (age_ms, wanted) in [(0, "unavailable ok"), (9_900, "unavailable unavailable")] {
        play(&[], |teams| {
            let cold = teams.project(&[(BOB, "viewer")]);
            let (cached, request) = cached_project(teams);
            teams.pause_ms(age_ms);
            cut_off_node_0(teams);
            let items =
                [cold, cached].map(|group| BatchItem::Get(local_get(teams.place(group, "k"))));
            let waiting = [
                teams.send(BOB, 0, ClientRequest::Batch(items.into())),
                teams.send(EVE, 0, request.clone()),
            ];

            expect(teams, BOB, request, "ok")?;
            teams.world().inspect();
            same(waiting.map(|sent| teams.has_response(sent)), [false; 2])?;
            same(waiting.map(|sent| code(&teams.finish(sent))), [wanted, "unavailable"])
        });
    }
}

#[test]
fn requests_share_a_read_and_a_group_in_use_is_renewed_at_half_of_its_lifetime() {
    play(&[], |teams| {
        let group = teams.project(&[(BOB, "viewer")]);
        let before = teams.sum("conditional_rounds");
        for count in [1, 1, 2, 2, 3] {
            for user in [ADA, BOB].repeat(10) {
                teams.send(user, 0, read(teams.place(group, "k")));
            }
            teams.pause_ms(3_000);
            same(teams.sum("conditional_rounds") - before, count)?;
        }
        Ok(())
    });
}

#[test]
fn a_region_that_is_cut_off_serves_a_group_until_a_removal_could_be_due() {
    let teams = &mut Teams::in_three_regions();
    let (group, _) = cached_project(teams);
    let request = write(teams.place(group, "k"));
    cut_off_node_0(teams);
    expect(teams, BOB, request.clone(), "ok").unwrap();
    teams.pause_ms(10_000);
    assert!(teams.call(BOB, 0, request).unwrap_err().is_retryable());
}
