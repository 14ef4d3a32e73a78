//! Second attempts beside a slow one, and the spreading of requests.

use std::collections::BTreeSet;

use super::*;

/// Returns a counter whose client knows the routes and the usual latencies of a cluster with three
/// replicas. An idle client sends its first attempts to `a`.
async fn warm_counter(cluster: &FakeCluster) -> Counter {
    cluster.set_holders(&[0, 1, 2]);
    let counter = counter(&connect(cluster).await).await;
    counter.key().locate().await.unwrap();
    counter.add(1).await.unwrap();
    counter.read().await.unwrap();
    counter
}

fn nodes_after(cluster: &FakeCluster, count: usize) -> Vec<String> {
    cluster.log().into_iter().skip(count).map(|(node, _)| node).collect()
}

#[tokio::test(start_paused = true)]
async fn a_node_that_hangs_costs_a_few_latencies_and_is_then_left_alone() {
    let cluster = FakeCluster::start(3);
    let counter = warm_counter(&cluster).await;
    cluster.script("a", &vec![Act::ApplyThenSilence; 100]);

    let before = cluster.log().len();
    let start = Instant::now();
    for _ in 0..20 {
        assert!(!counter.add(1).await.unwrap().at_least_once);
    }
    assert!(start.elapsed() < Duration::from_millis(100), "{:?}", start.elapsed());
    assert_eq!(nodes_after(&cluster, before).iter().filter(|node| *node == "a").count(), 3);
    assert_eq!(counter.read().await.unwrap(), 21);
}

#[tokio::test(start_paused = true)]
async fn a_request_is_hedged_only_when_the_reports_of_its_progress_have_ended() {
    let cases = [(Act::Respond, ["a"].as_slice()), (Act::ApplyThenSilence, &["a", "b"])];
    for (then, expected) in cases {
        let cluster = FakeCluster::start(3);
        let counter = warm_counter(&cluster).await;
        cluster.script("a", &[Act::ProgressThen(Duration::from_secs(2), Box::new(then))]);

        let before = cluster.log().len();
        let start = Instant::now();
        counter.add(1).await.unwrap();
        assert_eq!(nodes_after(&cluster, before), expected);
        assert!((2_000..3_000).contains(&start.elapsed().as_millis()), "{:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn more_requests_than_the_budget_has_hedges_leave_a_node_that_hangs() {
    let cluster = FakeCluster::start(3);
    let counter = warm_counter(&cluster).await;
    cluster.script("a", &vec![Act::ApplyThenSilence; 1_000]);

    let start = Instant::now();
    assert!(join_all((0..300).map(|_| counter.read())).await.iter().all(Result::is_ok));
    assert!(start.elapsed() < Duration::from_millis(100), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn hedges_do_not_double_the_load_of_a_cluster_that_is_slow_as_a_whole() {
    let cluster = FakeCluster::start(3);
    let counter = warm_counter(&cluster).await;
    for node in ["a", "b", "c"] {
        cluster.script(node, &vec![Act::ApplyThenSilence; 1_000]);
    }

    let before = cluster.log().len();
    let reads = join_all((0..300).map(|_| counter.read()));
    assert!(tokio::time::timeout(Duration::from_millis(900), reads).await.is_err());
    let hedges_count = cluster.log().len() - before - 300;
    assert!((1..=20 + 30).contains(&hedges_count), "{hedges_count}: the reserve and a tenth");
}

#[tokio::test(start_paused = true)]
async fn a_hedged_write_that_may_be_stored_is_not_sent_without_its_session() {
    let cluster = FakeCluster::start(3);
    let counter = warm_counter(&cluster).await;
    cluster.script("a", &[Act::ApplyThenSilence]);
    cluster.script("b", &[CROWDED]);

    assert_eq!(counter.add(1).await.unwrap_err().code(), "unknown");
    let is_minted = |(_, request): &(String, _)| matches!(request, Data(DataRequest::Operate(_)));
    assert!(!cluster.log().iter().any(is_minted));
}

#[tokio::test(start_paused = true)]
async fn batches_are_spread_over_all_nodes() {
    let cluster = FakeCluster::start(3);
    cluster.set_holders(&[0]);

    // Like a command, each client makes only one request.
    for _ in 0..60 {
        let client = connect(&cluster).await;
        let counter = counter(&client).await;
        let mut batch = client.batch();
        batch.read(counter.key());
        batch.send().await.unwrap();
    }
    assert_eq!(BTreeSet::from_iter(nodes_after(&cluster, 0)).len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_key_stays_at_the_node_of_its_weak_write() {
    let cluster = FakeCluster::start(3);
    let counter = warm_counter(&cluster).await;
    cluster.script("a", &[Act::Say(RequestError::NotServing { reason: "starting".into() })]);
    counter.key().w(1).counter().add(1).await.unwrap();

    let before = cluster.log().len();
    assert!(join_all((0..4).map(|_| counter.read())).await.iter().all(Result::is_ok));
    assert_eq!(nodes_after(&cluster, before), ["b"; 4]);
}
