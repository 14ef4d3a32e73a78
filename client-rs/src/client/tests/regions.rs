//! Tests with the nodes `a` to `c` in the far region `us`, and `d` to `f` in the near region `eu`.

use shoal_protocol::object::{Object, Patch, own_total};

use super::*;
use crate::{Area, Level};

const EU: [&str; 3] = ["d", "e", "f"];
const UNAVAILABLE: Act =
    Act::Say(RequestError::Unavailable { replied: 1, needed: 2, region: None });

fn two_regions() -> FakeCluster {
    let cluster = FakeCluster::start(6);
    cluster.set_holders(&[0, 1, 2, 3, 4, 5]);
    cluster.set_area(&Area::new("app", ["us", "eu"]));
    for far in ["a", "b", "c"] {
        cluster.set_round_trip(far, Duration::from_millis(80));
    }
    cluster
}

fn is_last_in_eu(cluster: &FakeCluster) -> bool {
    EU.contains(&cluster.log().last().unwrap().0.as_str())
}

#[tokio::test(start_paused = true)]
async fn the_first_request_goes_to_the_nearest_or_the_named_region() {
    for (builder, is_eu) in [(Client::builder(), true), (Client::builder().region("us"), false)] {
        let cluster = two_regions();
        counter(&connect_with(&cluster, builder).await).await.add(1).await.unwrap();
        assert_eq!(is_last_in_eu(&cluster), is_eu);
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_leaves_a_failed_region_reads_its_write_and_returns_after_a_minute() {
    for act in [UNAVAILABLE, Act::ApplyThenSilence] {
        let cluster = two_regions();
        let client = connect(&cluster).await;
        let written = counter(&client).await.add(1).await.unwrap();
        for node in EU {
            cluster.script(node, std::slice::from_ref(&act));
        }
        for (pause_s, is_eu) in [(0, false), (50, false), (11, true)] {
            tokio::time::advance(Duration::from_secs(pause_s)).await;
            counter(&client).await.read().await.unwrap();
            assert_eq!(is_last_in_eu(&cluster), is_eu, "{act:?} after {pause_s} s");
            let Some((_, Data(DataRequest::Get(get)))) = cluster.log().pop() else {
                panic!("no read")
            };
            assert_eq!(get.min_ctx.as_ref(), Some(&written.context));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_scan_in_another_region_first_reads_own_writes_and_reports_a_missing_one_once() {
    for is_missing in [false, true] {
        let cluster = two_regions();
        cluster.set_holders(&[0, 3, 4, 5]);
        let client = connect(&cluster).await;
        let written = counter(&client).await.add(1).await.unwrap();
        let scan = client.keyspace("app").await.unwrap().collection("c").unwrap().scan();
        let carried = || {
            let mut contexts = Vec::new();
            for (node, request) in cluster.log() {
                if let shoal_protocol::client::ClientRequest::Batch(items) = request
                    && let [shoal_protocol::client::BatchItem::Get(get)] = &items[..]
                {
                    contexts.push((EU.contains(&node.as_str()), get.min_ctx.clone()));
                }
            }
            contexts
        };
        scan.page().await.unwrap();
        for node in EU {
            cluster.script(node, &[UNAVAILABLE]);
        }
        scan.clone().prefix("other").page().await.unwrap();
        assert!(carried().is_empty() && !is_last_in_eu(&cluster));

        if is_missing {
            cluster.script(
                "a",
                &[Act::SayForItem(RequestError::Stale { object: bytes::Bytes::new() })],
            );
            assert_eq!(scan.page().await.unwrap_err().code(), "stale");
        }
        scan.page().await.unwrap();
        scan.page().await.unwrap();
        assert_eq!(carried(), [(false, Some(written.context))]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_region_that_may_lack_a_forgotten_write_is_read_at_each_or_is_stale_once() {
    for is_cut_off in [false, true] {
        let cluster = two_regions();
        cluster.set_holders(&[0, 3, 4, 5]);
        let client = connect(&cluster).await;
        counter(&client).await.add(1).await.unwrap();
        tokio::time::advance(Duration::from_secs(601)).await;
        for node in EU {
            cluster.script(node, &[UNAVAILABLE, UNAVAILABLE]);
        }
        if is_cut_off {
            cluster.script("a", &[UNAVAILABLE]);
        }
        for (level, code) in [(Some(Level::Each), is_cut_off.then_some("stale")), (None, None)] {
            let error = counter(&client).await.read().await.err();
            assert_eq!(error.as_ref().map(Error::code), code);
            let Some((node, Data(DataRequest::Get(get)))) = cluster.log().pop() else {
                panic!("no read")
            };
            assert_eq!((node.as_str(), get.level), ("a", level));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_notices_that_its_address_leads_to_another_region() {
    let cluster = two_regions();
    let client =
        Client::builder().unrouted().connect_over(cluster.dial(), vec!["d".into()]).await.unwrap();
    counter(&client).await.add(1).await.unwrap();
    tokio::time::advance(Duration::from_secs(601)).await;
    cluster.set_region("d", "us");
    cluster.script("d", &[Act::DropBefore]);

    counter(&client).await.read().await.unwrap();
    let Some((_, Data(DataRequest::Get(get)))) = cluster.log().pop() else { panic!("no read") };
    assert_eq!(get.level, Some(Level::Each));
}

#[tokio::test(start_paused = true)]
async fn nothing_leaves_the_region_without_failover_or_in_a_confined_keyspace() {
    for is_confined in [false, true] {
        let cluster = two_regions();
        if is_confined {
            cluster.set_holders(&[3, 4, 5]);
            cluster.set_area(&Area { is_confined, ..Area::new("app", ["eu"]) });
        }
        for node in EU {
            cluster.script(node, &vec![UNAVAILABLE; 100]);
        }
        let client = connect_with(&cluster, Client::builder().failover(is_confined)).await;
        assert_eq!(counter(&client).await.add(1).await.unwrap_err().code(), "unavailable");
        assert!(cluster.log().iter().all(|(node, _)| EU.contains(&node.as_str())));
    }
}

#[tokio::test(start_paused = true)]
async fn wrong_region_is_reported_only_if_every_node_says_so() {
    let wrong = Act::Say(RequestError::WrongRegion { regions: Vec::new(), addresses: Vec::new() });
    let cluster = FakeCluster::start(2);
    let counter = counter(&connect(&cluster).await).await;
    cluster.script("a", &[wrong.clone(), wrong.clone()]);
    cluster.script("b", &[Act::Respond, wrong]);
    counter.add(1).await.unwrap();
    assert_eq!(counter.add(1).await.unwrap_err().code(), "wrong_region");
}

#[tokio::test(start_paused = true)]
async fn the_level_of_a_handle_replaces_that_of_the_client() {
    let cluster = two_regions();
    let counter =
        counter(&connect_with(&cluster, Client::builder().level(Level::Global)).await).await;
    counter.add(1).await.unwrap();
    counter.level(Level::Each).add(1).await.unwrap();
    let levels: Vec<_> = writes(&cluster).iter().map(|(_, write)| write.level).collect();
    assert_eq!(levels, [Some(Level::Global), Some(Level::Each)]);
}

#[tokio::test(start_paused = true)]
async fn a_batch_of_which_a_region_serves_nothing_moves_to_the_next() {
    let cluster = two_regions();
    let client = connect(&cluster).await;
    let counter = counter(&client).await;
    for node in EU {
        cluster.script(
            node,
            &[Act::SayForItem(RequestError::Unavailable { replied: 1, needed: 2, region: None })],
        );
    }
    let mut batch = client.batch();
    batch.operate(counter.key(), Operation::CounterAdd { by: 1 });
    batch.send().await.unwrap().remove(0).unwrap();
    counter.read().await.unwrap();
    assert!(!is_last_in_eu(&cluster));
}

#[tokio::test(start_paused = true)]
async fn the_total_of_a_patch_does_not_follow_its_client_to_another_region() {
    let cluster = two_regions();
    let client = connect(&cluster).await;
    let key = counter(&client).await.key().clone();
    let parts =
        ["views", "votes"].map(|field| (vec![field.to_owned()], Operation::CounterAdd { by: 1 }));
    for moves in [false, false, true, false] {
        if moves {
            for node in EU {
                cluster.script(node, &[UNAVAILABLE]);
            }
            key.read().await.unwrap();
        }
        key.operate(Operation::Patch(Patch::new(parts.to_vec()).unwrap())).await.unwrap();
    }
    let mut totals = Vec::new();
    for (_, write) in writes(&cluster) {
        let delta = Object::decode(&write.delta).unwrap();
        totals.push(
            delta
                .context()
                .actors()
                .map(|actor| own_total(&delta, actor, &["votes".into()]).p)
                .sum::<u64>(),
        );
    }
    assert_eq!(totals, [1, 2, 1, 2]);
}
