//! Clients that transfer amounts between accounts by transactions, and record what they see.
//!
//! Shape: all accounts begin at 0, so each snapshot must add up to 0. A transfer also adds 1 to a
//! key of its own, its *receipt*, which tells at the end whether a failed call has had an effect.
//! tests/porcupine checks the order of the calls.
//! Units: µs since the first call, on the clock of this process.

use std::cell::RefCell;
use std::time::Instant;

use serde_json::{Value, json};
use shoal_client::{Action, Client, Error, RefusedAction, Unmet, Versioned};
use shoal_sim::cluster::dice::Dice;

use super::callers::KEYSPACE;
use super::workers::Work;

/// The calls of all clients.
pub(super) struct Bank {
    calls: RefCell<Vec<BankCall>>,
    start: Instant,
}

#[derive(Debug, Default)]
struct BankCall {
    kind: &'static str,
    began: u64,
    ended: u64,
    /// Accounts with their balances before the call's own changes.
    seen: Vec<(usize, i64)>,
    /// Accounts with what the call has added.
    added: Vec<(usize, i64)>,
    receipt: u64,
    error: Option<Error>,
}

/// One client with its keys.
struct Teller {
    client: Client,
    accounts: Vec<Versioned>,
}

impl Bank {
    pub(super) fn new() -> Self {
        Self { calls: RefCell::default(), start: Instant::now() }
    }

    /// Makes random calls until the work is over: one for each `interval` operations of the
    /// workers, at most.
    pub(super) async fn call_randomly(
        &self,
        client: Client,
        seed: u64,
        work: &Work,
        interval: u64,
    ) {
        let teller = Teller::new(client).await;
        let mut dice = Dice::new(seed);
        let mut waited = 0_u64;
        while work.goes_on().await {
            waited += 1;
            if !waited.is_multiple_of(interval) {
                continue;
            }
            let mut call =
                BankCall { began: self.now(), receipt: dice.number(), ..BankCall::default() };
            let error = teller.call(&mut dice, &mut call).await.err();
            if let Some(error) = error.as_ref().filter(|error| error.code() != "conflict") {
                work.note(error);
            }
            self.calls.borrow_mut().push(BankCall { ended: self.now(), error, ..call });
        }
    }

    /// Finds the outcomes of the failed calls, and takes a last snapshot. Returns the broken
    /// promises.
    pub(super) async fn close(&self, client: &Client) -> Vec<String> {
        let teller = Teller::new(client.clone()).await;
        let mut calls = Vec::new();
        let mut findings = Vec::new();
        for call in self.calls.take() {
            match &call.error {
                None => calls.push(call),
                Some(_) if call.added.is_empty() => {}
                Some(error) => match teller.close_receipt(call.receipt).await {
                    0 => {}
                    1 if error.may_have_happened() => {
                        calls.push(BankCall {
                            kind: "transfers made without a response",
                            ended: self.now(),
                            ..call
                        });
                    }
                    times => {
                        findings.push(format!("a failed transfer was made {times} times: {call:?}"))
                    }
                },
            }
        }

        let mut last = BankCall { began: self.now(), ..BankCall::default() };
        while let Err(error) = teller.snapshot(&mut last).await {
            println!("the accounts cannot be read yet: {error}");
        }
        for (account, balance) in &last.seen {
            let added =
                calls.iter().flat_map(|call| &call.added).filter(|added| added.0 == *account);
            let expected: i64 = added.map(|added| added.1).sum();
            if *balance != expected {
                findings.push(format!(
                    "account {account} has {balance}, but its transfers add up to {expected}"
                ));
            }
        }
        calls.push(BankCall { ended: self.now(), ..last });

        for call in &calls {
            if call.seen.len() == ACCOUNTS_COUNT
                && call.seen.iter().map(|seen| seen.1).sum::<i64>() != 0
            {
                findings.push(format!("a snapshot does not keep the total: {call:?}"));
            }
        }
        self.calls.replace(calls);
        findings
    }

    /// Returns the number of calls that have succeeded so far. The history has all of them.
    pub(super) fn successes_count(&self) -> usize {
        self.calls.borrow().iter().filter(|call| call.error.is_none()).count()
    }

    /// Returns the kind of each call.
    pub(super) fn kinds(&self) -> Vec<&'static str> {
        self.calls.borrow().iter().map(|call| call.kind).collect()
    }

    /// Returns the calls, as tests/porcupine reads them.
    pub(super) fn history(&self) -> Value {
        let json = |call: &BankCall| json!({ "began": call.began, "ended": call.ended, "seen": call.seen, "added": call.added });
        self.calls.borrow().iter().map(json).collect()
    }

    fn now(&self) -> u64 {
        self.start.elapsed().as_micros() as u64
    }
}

impl Teller {
    async fn new(client: Client) -> Self {
        let keyspace = client.keyspace(KEYSPACE).await.unwrap();
        let accounts = (0..ACCOUNTS_COUNT)
            .map(|number| keyspace.versioned(format!("account-{number}")).unwrap())
            .collect();
        Self { client, accounts }
    }

    async fn call(&self, dice: &mut Dice, call: &mut BankCall) -> Result<(), Error> {
        let chosen: Vec<usize> = dice.shuffled((0..ACCOUNTS_COUNT).collect());
        let first = &self.accounts[chosen[0]];
        let amount = dice.between(1, 999) as i64;
        let balance = match dice.index(8) {
            0..=1 => return self.transfer(&chosen, amount, call).await,
            2..=3 => return self.transfer_by_versions(&chosen[..3], amount, call).await,
            4..=5 => return self.snapshot(call).await,
            6 => first.add(0, ..).await?,
            _ => first.read().await?.value()?.unwrap_or(0),
        };
        call.kind = "calls on one account";
        call.seen = vec![(chosen[0], balance)];
        Ok(())
    }

    /// Transfers from the first account to the second one, by additions.
    async fn transfer(
        &self,
        chosen: &[usize],
        amount: i64,
        call: &mut BankCall,
    ) -> Result<(), Error> {
        call.kind = "transfers by additions";
        call.added = vec![(chosen[0], -amount), (chosen[1], amount)];
        let mut actions: Vec<_> = call
            .added
            .iter()
            .map(|&(account, by)| Action::add(&self.accounts[account], by, BALANCE_MIN..))
            .collect();
        actions.push(Action::add(&self.receipt(call.receipt).await?, 1, ..CLOSED));

        let result = self.client.commit(actions).await;
        if let Err(Error::Refused(refused)) = &result
            && let [RefusedAction { index: 0, unmet: Unmet::TooLittle { number }, .. }] =
                refused[..]
            && number - amount < BALANCE_MIN
        {
            call.kind = "transfers refused";
            call.seen = vec![(chosen[0], number)];
            call.added = Vec::new();
            return Ok(());
        }
        call.seen = call
            .added
            .iter()
            .zip(result?)
            .map(|(&(account, by), result)| (account, result.number.unwrap() - by))
            .collect();
        Ok(())
    }

    /// Does the same by reads and puts. The third account is only read.
    async fn transfer_by_versions(
        &self,
        chosen: &[usize],
        amount: i64,
        call: &mut BankCall,
    ) -> Result<(), Error> {
        call.kind = "transfers by versions";
        call.added = vec![(chosen[0], -amount), (chosen[1], amount)];
        let receipt = self.receipt(call.receipt).await?;
        // The checker needs the reads of the last run, also if its outcome is unknown.
        let last_seen = std::sync::Mutex::new(Vec::new());
        let transfer = self.client.transaction(async |tx| {
            last_seen.lock().unwrap().clear();
            let mut seen = Vec::new();
            for &account in chosen {
                let balance = tx.get(&self.accounts[account]).await?.unwrap_or(0);
                seen.push((account, balance));
                last_seen.lock().unwrap().clone_from(&seen);
            }
            for (&(account, balance), &(_, by)) in seen.iter().zip(&call.added) {
                tx.put(&self.accounts[account], &(balance + by))?;
            }
            tx.add(&receipt, 1, ..CLOSED)
        });
        let result = transfer.await;
        call.seen = last_seen.into_inner().unwrap();
        result
    }

    async fn snapshot(&self, call: &mut BankCall) -> Result<(), Error> {
        let accounts = self.client.snapshot(&self.accounts).await?;
        call.kind = "snapshots";
        call.seen = accounts
            .iter()
            .map(|account| account.value::<i64>().unwrap().unwrap_or(0))
            .enumerate()
            .collect();
        Ok(())
    }

    /// Returns how often a transfer was made, and prevents that it is made later.
    async fn close_receipt(&self, receipt: u64) -> i64 {
        loop {
            match self.receipt(receipt).await.unwrap().add(CLOSED, ..).await {
                Ok(number) => return number % CLOSED,
                Err(error) => println!("a receipt cannot be written yet: {error}"),
            }
        }
    }

    async fn receipt(&self, receipt: u64) -> Result<Versioned, Error> {
        self.client.keyspace(KEYSPACE).await?.versioned(format!("receipt-{receipt}"))
    }
}

const ACCOUNTS_COUNT: usize = 6;
/// A transfer by additions is refused below this.
const BALANCE_MIN: i64 = -1_000;
/// A receipt with this number refuses its transfer.
const CLOSED: i64 = 1_000;
