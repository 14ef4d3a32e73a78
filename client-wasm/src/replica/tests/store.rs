//! Tests of the browser's store: it fails, is rolled back or copied, or has another format.

use super::*;

#[test]
fn a_store_that_was_rolled_back_never_sends_again_what_it_may_have_sent() {
    let (mut server, mut browser) = pair();
    browser.settle(&mut server);
    browser.disconnect();
    browser.write(&note(), add(5));
    browser.settle_store();
    let before = browser.history.len();
    browser.settle(&mut server);
    let old = browser.connection.unwrap();
    browser.restart(true, browser.history.len() - before);
    assert!(matches!(
        browser.replica.given_up()[..],
        [GivenUp { failure: Failure::Uncertain, .. }]
    ));
    browser.write(&note(), add(1));
    browser.settle(&mut server);
    assert_ne!(browser.connection.unwrap(), old);
    assert_eq!(browser.view(&note()), Ok(View::Counter(6)));
}

#[test]
fn no_write_counts_twice_if_the_witness_is_lost_and_the_store_is_later_rolled_back() {
    let clear = Operation::Patch(Patch::whole(Vec::new()).unwrap());
    for back in 1..16 {
        let (mut server, mut browser) = pair();
        browser.write_on(&place("other", "a"), clear.clone(), Basis::Document(None));
        browser.write_on(&note(), patch([("c", add(1)), ("s", element(1))]), Basis::Document(None));
        browser.settle(&mut server);
        let once = server.object(&note());

        browser.witness = None;
        browser.restart(true, 0);
        browser.write_on(&place("other", "a"), clear.clone(), Basis::Document(None));
        browser.settle(&mut server);
        browser.restart(false, back);
        browser.settle(&mut server);
        assert_eq!(server.object(&note()), once, "{back} commits back");
    }
}

#[test]
fn a_copy_of_store_and_witness_ends_the_session_when_a_node_shows_its_dots() {
    let (mut server, mut browser) = pair();
    browser.write(&note(), element(1));
    browser.settle(&mut server);
    let session = browser.connection.unwrap();
    let mut copy = Browser::holding(start(), &keyspace(), &collection("notes"));
    copy.history = browser.history.clone();
    copy.witness = browser.witness;
    copy.restart(true, 0);
    browser.write(&note(), element(2));
    browser.settle(&mut server);
    copy.settle(&mut server);
    copy.write(&note(), element(3));
    copy.settle(&mut server);
    assert_ne!(copy.connection.unwrap(), session);
    assert_eq!(copy.view(&note()), Ok(set(&[1, 2, 3])));
}

#[test]
fn a_failed_commit_is_repeated() {
    let (mut server, mut browser) = pair();
    browser.settle(&mut server);
    let write = browser.write(&note(), add(1));
    browser.commit = None;
    browser.give(Input::CommitFailed);
    assert!(browser.flying.is_empty() && !browser.outcomes.contains_key(&write));
    browser.settle(&mut server);
    assert_eq!(browser.outcomes[&write], [Outcome::Durable, Outcome::Acked]);
    browser.restart(true, 0);
    assert_eq!(browser.view(&note()), Ok(View::Counter(1)));
}

#[test]
fn a_store_of_another_format_is_refused() {
    let (_, mut browser) = pair();
    browser.write(&note(), add(5));
    browser.settle_store();
    let database = browser.history.last().unwrap().clone();

    let load = |format: &'static [u8]| {
        let records = database.iter().map(|((table, key), stored)| {
            let is_format = *table == Table::Meta && *key == Record::Format.key().1;
            let value = if is_format { Bytes::from_static(format) } else { stored.clone() };
            StoredRecord { table: *table, key: key.clone(), value: Some(value) }
        });
        Replica::load(records.collect(), browser.witness, 1, &mut Vec::new())
    };

    assert_eq!(load(&[9]).unwrap_err(), StoreError::Older { found: 9 });
    assert_eq!(load(&[10]).unwrap().pending_count(), 1);
    assert_eq!(load(&[11]).unwrap().pending_count(), 1);
    assert_eq!(load(&[12]).unwrap_err(), StoreError::Newer { found: 12 });
    assert!(matches!(load(&[0xc1]), Err(StoreError::Damaged { .. })));
}

#[test]
fn the_first_commit_raises_the_format_of_an_earlier_release() {
    let (mut server, mut browser) = pair();
    browser.write(&note(), add(5));
    browser.settle_store();
    let format = Record::Format.key();
    browser.history.last_mut().unwrap().insert(format.clone(), Bytes::from_static(&[10]));

    let commits_count = browser.history.len();
    browser.restart(true, 0);
    browser.settle(&mut server);
    assert_eq!(browser.history[commits_count][&format][..], [11]);
    assert_eq!(browser.view(&note()), Ok(View::Counter(5)));
}

#[test]
fn a_replica_that_loads_a_store_reports_the_outcome_of_each_write() {
    let (mut server, mut browser) = pair();
    browser.settle(&mut server);
    let writes = [browser.write(&note(), add(1)), browser.write(&note(), add(2))];
    browser.settle_store();
    browser.outcomes.clear();
    browser.restart(true, 0);
    browser.settle(&mut server);
    for write in writes {
        assert_eq!(browser.outcomes[&write].last(), Some(&Outcome::Acked));
    }
}

#[test]
fn a_browser_that_cannot_store_the_witness_keeps_its_session() {
    let (mut server, mut browser) = pair();
    browser.write(&note(), add(1));
    browser.settle(&mut server);
    browser.witness = None;
    browser.give(Input::NotKept);
    browser.disconnect();
    browser.write(&note(), add(2));
    browser.settle_store();
    browser.witness = None;
    browser.restart(true, 0);
    browser.settle(&mut server);
    assert_eq!((browser.replica.given_up(), browser.view(&note())), (vec![], Ok(View::Counter(3))));
}
