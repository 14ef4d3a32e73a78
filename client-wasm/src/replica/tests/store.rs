//! Tests of the browser's store: it fails, or has another format.

use super::*;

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
        Replica::load(records.collect(), 1)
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
