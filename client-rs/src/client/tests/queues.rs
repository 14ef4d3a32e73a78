//! Many callers of one counter.

use tokio::time::timeout;

use super::*;

#[tokio::test(start_paused = true)]
async fn tasks_that_add_to_one_counter_advance_together_and_share_their_writes() {
    let cluster = FakeCluster::start(1);
    let counter = counter(&connect(&cluster).await).await;
    let done = Arc::new(std::sync::Mutex::new([0; 16]));
    let task = |me: usize| {
        let counter = counter.clone();
        let done = Arc::clone(&done);
        tokio::spawn(async move {
            for _ in 0..50 {
                counter.add(1).await.unwrap();
                let mut done = done.lock().unwrap();
                done[me] += 1;
                assert!(done[me] <= 2 * done.iter().min().unwrap() + 3, "{done:?}");
            }
        })
    };
    assert!(join_all((0..16).map(task)).await.iter().all(Result::is_ok));
    assert_eq!(counter.read().await.unwrap(), 800);
    assert!(writes(&cluster).len() <= 100, "{} writes", writes(&cluster).len());
}

#[tokio::test(start_paused = true)]
async fn additions_that_leave_together_get_the_same_verdict() {
    let cluster = FakeCluster::start(1);
    let client = connect(&cluster).await;
    let counter = counter(&client).await;
    let add_three = || join_all([1, 10, 100].map(|by| counter.add(by)));

    cluster.script(
        "a",
        &[Act::Respond, Act::Say(RequestError::BadRequest { reason: "refused".into() })],
    );
    assert_eq!(
        add_three().await.iter().map(Result::is_ok).collect::<Vec<_>>(),
        [true, false, false]
    );
    assert_eq!(counter.read().await.unwrap(), 1);

    cluster.script("a", &[Act::Respond, Act::ApplyThenSilence]);
    for verdict in add_three().await.into_iter().skip(1) {
        let Err(Error::Unknown { operation: Some(operation), .. }) = verdict else {
            panic!("{verdict:?}")
        };
        client.repeat(&operation).await.unwrap();
    }
    assert_eq!(counter.read().await.unwrap(), 112);
}

#[tokio::test(start_paused = true)]
async fn no_addition_passes_a_reset_and_sums_do_not_overflow() {
    let cluster = FakeCluster::start(1);
    let key = connect(&cluster)
        .await
        .keyspace("app")
        .await
        .unwrap()
        .collection("c")
        .unwrap()
        .key("k")
        .unwrap();
    let unread = key.read().await.unwrap();
    let add = |by| Operation::CounterAdd { by };
    let operations =
        [add(1), add(i64::MAX), add(1), add(-i64::MAX), Operation::CounterReset, add(-1)];
    let perform = async |operation| {
        if operation == Operation::CounterReset {
            unread.operate(operation).await
        } else {
            key.operate(operation).await
        }
    };
    assert!(join_all(operations.map(perform)).await.iter().all(Result::is_ok));
    assert_eq!((writes(&cluster).len(), key.counter().read().await.unwrap()), (6, 1));
}

#[tokio::test(start_paused = true)]
async fn an_addition_that_gives_up_in_the_queue_does_not_count_and_holds_up_no_other() {
    let cluster = FakeCluster::start(1);
    let counter = counter(&connect(&cluster).await).await;
    let short = Duration::from_millis(10);
    let hasty = counter.deadline(short);
    cluster.script("a", &[Act::ApplyThenSilence]);
    let (_, timed_out, dropped, patient) = tokio::join!(
        timeout(short * 2, counter.add(1)),
        hasty.add(10),
        timeout(short, counter.add(100)),
        counter.add(1_000)
    );
    assert!(matches!((timed_out, dropped, patient), (Err(Error::Timeout), Err(_), Ok(_))));
    assert_eq!(counter.read().await.unwrap(), 1_001);
}
