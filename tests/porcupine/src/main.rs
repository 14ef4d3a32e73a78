//! Checks that a history of `chaos --history FILE` is strictly serializable, and that falsified
//! copies of it are not.
//!
//! Shape: standard input is a JSON list of calls. The last one is a snapshot that began after all
//! others had ended.
//! Source: strict serializability is linearizability of all keys as one object (Herlihy and Wing
//! 1990).
//! Invariant: no code of Shoal takes part.

use std::process::ExitCode;

use porcupine_rs::{Model, Operation, check_operations};

#[derive(Clone, Debug, serde::Deserialize)]
struct Call {
    began: i64,
    ended: i64,
    /// Accounts with their balances before the call's own changes.
    seen: Vec<(usize, i64)>,
    /// Accounts with what the call has added.
    added: Vec<(usize, i64)>,
}

#[derive(Clone)]
struct Accounts;

impl Model for Accounts {
    type State = [i64; ACCOUNTS_COUNT_MAX];
    type Op = Call;
    type Metadata = ();

    fn init() -> Self::State {
        [0; ACCOUNTS_COUNT_MAX]
    }

    fn step(before: &Self::State, call: &Call) -> (bool, Self::State) {
        let mut after = *before;
        for &(account, by) in &call.added {
            after[account] += by;
        }
        (call.seen.iter().all(|&(account, balance)| before[account] == balance), after)
    }
}

fn main() -> ExitCode {
    let calls: Vec<Call> =
        serde_json::from_reader(std::io::stdin().lock()).expect("the input is a history");
    let mut is_right = is_accepted(&format!("the history of {} calls", calls.len()), &calls);
    for (name, falsified) in
        falsifications(&calls).expect("the history has transfers and snapshots")
    {
        is_right &= !is_accepted(name, &falsified);
    }
    if is_right { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn is_accepted(name: &str, calls: &[Call]) -> bool {
    let operation = |call: &Call| Operation::<Accounts> {
        client_id: None,
        call_time: call.began,
        return_time: call.ended,
        op: call.clone(),
        metadata: None,
    };
    let is_accepted = check_operations(&calls.iter().map(operation).collect::<Vec<_>>());
    println!("{name}: {}", if is_accepted { "accepted" } else { "rejected" });
    is_accepted
}

/// Returns copies of a history, each with one anomaly in its second half.
fn falsifications(calls: &[Call]) -> Option<[(&'static str, Vec<Call>); 5]> {
    let last = calls.last()?;
    let half = calls.len() / 2;
    let transfer = half + calls[half..].iter().position(|call| !call.added.is_empty())?;
    let snapshot = half
        + calls[half..]
            .iter()
            .position(|call| call.seen.len() == last.seen.len() && call.seen != last.seen)?;
    let changed = calls[snapshot]
        .seen
        .iter()
        .zip(&last.seen)
        .position(|(earlier, later)| earlier != later)?;

    let with = |index: usize, falsify: &dyn Fn(&mut Call)| {
        let mut copy = calls.to_vec();
        falsify(&mut copy[index]);
        copy
    };
    Some([
        ("with a transfer that nobody made", with(transfer, &|call| call.added.clear())),
        ("with half a transfer", with(transfer, &|call| call.added.truncate(1))),
        ("with a doubled transfer", with(transfer, &|call| call.added.extend_from_within(..))),
        (
            "with a snapshot of two moments",
            with(snapshot, &|call| call.seen[changed] = last.seen[changed]),
        ),
        // This one is serializable, but not strictly.
        (
            "with a stale snapshot",
            with(snapshot, &|call| (call.began, call.ended) = (last.ended + 1, last.ended + 2)),
        ),
    ])
}

const ACCOUNTS_COUNT_MAX: usize = 8;
