//! Transactions that are slow, paused or too large, or that lose their client or a keyspace.

use shoal_protocol::backup::PauseCommand;
use shoal_protocol::transaction::TRANSACTION_BYTES_MAX;

use super::*;

#[test]
fn a_transaction_frees_its_keys_after_its_client_has_gone() {
    let mut script = ScriptedProposers::writing();
    script.prepare(prepared());
    script.run(|coordinator, cluster, _| coordinator.forget(cluster.now.instant, |_| true));
    script.reply("a Commit", record(committed()));
    script.resolve("b", true);
    script.reply("a Finish", record(None));
    assert_eq!((script.outcome(), script.scene.coordinator.budget.held()), ("open", 0));
}

#[test]
fn an_attempt_asks_for_twice_the_time_of_the_aborted_one() {
    let mut script = ScriptedProposers::writing();
    script.prepare(prepared());
    script.scene.now.instant = script.scene.now.instant + Duration::from_millis(1_500);
    script.reply("a Commit", record(None));
    let wanted = AttemptTimeouts { blocking_ms: 3_000, recovery_ms: 3_500 };
    assert!(
        matches!(script.open[1].1.step(), Some(TransactionStep::Begin { timeouts, .. }) if *timeouts == wanted)
    );
}

#[test]
fn recovery_leaves_an_attempt_alone_until_the_deadline_of_its_coordinator() {
    let timeouts = AttemptTimeouts { recovery_ms: 8_000, ..AttemptTimeouts::NONE };
    let state = RecordState::Pending { attempt: ATTEMPT, coordinator: 0, timeouts };
    let records = vec![TransactionRecord { idempotency_key: KEY, digest: 0, state: state.clone() }];
    let mut script = ScriptedProposers::new();
    script.run(|coordinator, cluster, _| coordinator.recover(cluster, at("a"), None, records));
    for _ in 0..3 {
        script.wait(3_000);
        script.reply("a ReadRecord", record(state.clone()));
    }
    script.reply("a Abort", record(None));
}

#[test]
fn a_pause_of_any_keyspace_holds_the_first_step_back_until_it_ends() {
    let command = |script: &mut ScriptedProposers, command| {
        script.scene.coordinator.pauses.apply(
            script.scene.now.instant,
            &[at("b").keyspace],
            command,
        );
    };
    for (last, ms) in [(PauseCommand::Resume, 50), (PauseCommand::Pause, 2_000)] {
        let mut script = ScriptedProposers::new();
        command(&mut script, PauseCommand::Pause);
        let mut script = script.start(create(), "write:*");
        script.wait(1_000);
        assert!(script.open.is_empty());
        command(&mut script, last);
        script.wait(ms);
        script.prepare(prepared());
    }
}

#[test]
fn a_key_of_a_dropped_keyspace_counts_as_resolved() {
    let mut script = ScriptedProposers::writing();
    let id = at("b").keyspace;
    script.prepare(prepared());
    script.scene.keyspaces.remove(&id);
    script.scene.dropped.insert(id, id);
    script.reply("a Commit", record(committed()));
    script.reply("a Finish", record(None));
    assert_eq!(script.outcome(), "ok");
}

#[test]
fn gets_above_the_limit_abort_the_attempt_and_free_all_keys() {
    let mut script = ScriptedProposers::writing();
    let result =
        ActionResult { value: Some(Value::json("1".repeat(TRANSACTION_BYTES_MAX))), ..result() };
    script.prepare(stepped(StepResult::Prepared { intent: Version(5), result, is_busy: false }));
    script.resolve("b", false);
    script.reply("a Abort", record(None));
    assert_eq!(script.outcome(), "limit");
}
