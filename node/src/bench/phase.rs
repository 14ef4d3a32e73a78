//! One phase: clients run one mix concurrently for a limited time.
//!
//! Shape: without a rate, each client starts its next operation after the response to the last.
//! With a rate, operations are due at equal intervals, however slow earlier ones are. If no client
//! was free, latency counts from the due time, so that waiting behind slow operations is measured
//! (Tene, "How NOT to Measure Latency"). Each client is a task of its own, as in
//! `bench/compare/load`.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_util::future::select;
use indicatif::ProgressBar;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use shoal_client::{Error, value};
use shoal_protocol::object::{Element, Operation};
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{interval, sleep_until};

use super::Args;
use super::keys::{Keys, patch, put_json};
use super::measured::Measured;
use super::mix::{BenchAction, Mix};
use crate::terminal::output::plural;

pub(super) struct Phase {
    mix: Mix,
    args: Args,
    /// Current number of registers; inserts add more.
    registers_count: Rc<Cell<u64>>,
    measured: RefCell<Measured>,
    start: Instant,
    /// Number of operations started.
    begun: Cell<u64>,
    /// Chooses the keys and the values, together with the number of a client.
    seed: u64,
}

impl Phase {
    pub(super) fn new(
        mix: Mix,
        args: &Args,
        registers_count: &Rc<Cell<u64>>,
        mut measured: Measured,
    ) -> Self {
        let start = measured.begin_round();
        let seed = measured.rounds.len() as u64;
        let measured = RefCell::new(measured);
        Self {
            mix,
            args: args.clone(),
            registers_count: registers_count.clone(),
            measured,
            start,
            begun: Cell::new(0),
            seed,
        }
    }

    /// Returns a phase that runs before the rounds, and is not reported.
    pub(super) fn warm_up(
        mix: Mix,
        args: &Args,
        registers_count: &Rc<Cell<u64>>,
        duration: Duration,
    ) -> Self {
        let args = Args { seconds: duration, count: None, ..args.clone() };
        Self { seed: WARM_UP_SEED, ..Self::new(mix, &args, registers_count, Measured::new()) }
    }

    /// Runs the phase, with one element of `keys` per connection, and returns the measurements and
    /// its duration.
    pub(super) async fn run(
        self,
        keys: &[Rc<Keys>],
        bar: &ProgressBar,
        title: &str,
    ) -> (Measured, Duration) {
        let phase = Rc::new(self);
        let tasks = LocalSet::new();
        let mut clients = JoinSet::new();
        for (number, keys) in (0..phase.args.clients).zip(keys.iter().cycle().cloned()) {
            let phase = phase.clone();
            clients.spawn_local_on(async move { phase.client(number, &keys).await }, &tasks);
        }

        let report = async {
            let mut second = interval(Duration::from_secs(1));
            loop {
                second.tick().await;
                bar.set_message(format!("{title}: {}", phase.last_second()));
            }
        };
        select(pin!(tasks.run_until(clients.join_all())), pin!(report)).await;
        (phase.measured.replace(Measured::new()), phase.start.elapsed())
    }

    /// Summarises the last complete second.
    fn last_second(&self) -> String {
        let measured = self.measured.borrow();
        let Some(second) = measured.timeline.iter().rev().nth(1) else { return "...".to_owned() };
        let count = second.latency.len();
        let p99 = second.latency.value_at_quantile(0.99);
        format!("{count}/s, p99 {:.1} ms, {}", p99 as f64 / 1e3, plural(second.errors, "error"))
    }

    async fn client(&self, number: u32, keys: &Keys) {
        let mut rng = ChaCha8Rng::seed_from_u64(self.seed << 32 | u64::from(number));
        let mut bytes = vec![0; self.args.value_bytes as usize];
        rng.fill_bytes(&mut bytes);
        while let Some(begin) = self.next_start().await {
            let action = self.mix.choose(&mut rng);
            let done = if action == BenchAction::Replace {
                keys.replace(self.own_key(number, &mut rng), value::bytes(bytes.clone())).await
            } else if action == BenchAction::Pair {
                let first = self.own_key(number, &mut rng);

                // The second key is this client's next one, so no two clients share a key.
                let clients = u64::from(self.args.clients);
                let second = (first + clients) % (u64::from(self.args.keys) / clients * clients);
                keys.replace_pair([first, second], value::bytes(bytes.clone())).await
            } else {
                self.perform(action, keys, &mut bytes, &mut rng).await
            };
            let done = done
                .map(|()| begin.elapsed())
                .map_err(|error| format!("error[{}]: {error}", error.code()));
            self.measured.borrow_mut().record(action, begin - self.start, done);
        }
    }

    /// Returns the number of a key that no other client uses, if there are as many keys as clients.
    fn own_key(&self, client: u32, rng: &mut ChaCha8Rng) -> u64 {
        let clients = u64::from(self.args.clients);
        let keys = u64::from(self.args.keys);
        (rng.next_u64() % (keys / clients).max(1) * clients + u64::from(client)) % keys
    }

    /// Waits until the next operation is due and returns its start time; `None` at the end of the
    /// phase.
    async fn next_start(&self) -> Option<Instant> {
        let number = self.begun.get();
        let end = self.start + self.args.seconds;
        if self.args.count.is_some_and(|count| number >= count) || Instant::now() >= end {
            return None;
        }
        self.begun.set(number + 1);
        let Some(rate) = self.args.rate else { return Some(Instant::now()) };
        let due = self.start + Duration::from_secs_f64(number as f64 / f64::from(rate));
        if due >= end {
            return None;
        }
        sleep_until(due.into()).await;
        let now = Instant::now();
        // A small delay is that of the timer, not of the cluster.
        Some(if now - due < TIMER_STEP { now } else { due })
    }

    async fn perform(
        &self,
        action: BenchAction,
        keys: &Keys,
        bytes: &mut [u8],
        rng: &mut ChaCha8Rng,
    ) -> Result<(), Error> {
        let distribution = self.args.distribution.unwrap_or(self.mix.distribution());
        let number = match action {
            BenchAction::Insert => self.registers_count.replace(self.registers_count.get() + 1),
            BenchAction::Get | BenchAction::Put | BenchAction::Scan | BenchAction::Modify => {
                distribution.choose(self.registers_count.get(), rng)
            }
            BenchAction::CounterAdd
            | BenchAction::SetAdd
            | BenchAction::PutJson
            | BenchAction::Patch
            | BenchAction::Find
            | BenchAction::Replace
            | BenchAction::Add
            | BenchAction::Pair
            | BenchAction::Transfer
            | BenchAction::Update => distribution.choose(self.args.keys.into(), rng),
        };

        if let (BenchAction::Scan, Some(collection)) = (action, keys.collection(number)) {
            let limit = 1 + rng.next_u64() % SCAN_ROWS_MAX;
            return collection.scan().from(keys.name(number)).limit(limit).page().await.map(drop);
        }

        let key = keys.key(number)?;
        if matches!(action, BenchAction::Get | BenchAction::Modify) {
            key.read().await?;
        }

        let operation = match action {
            BenchAction::Get | BenchAction::Scan | BenchAction::Replace | BenchAction::Pair => {
                return Ok(());
            }
            BenchAction::Transfer => return keys.transfer(number, rng).await,
            BenchAction::Add => return key.versioned().add(1, ..).await.map(drop),
            BenchAction::Update => {
                return key
                    .versioned()
                    .update(|number: Option<i64>| number.unwrap_or(0) + 1)
                    .await
                    .map(drop);
            }
            BenchAction::Put | BenchAction::Insert | BenchAction::Modify => {
                if let Some(front) = bytes.first_chunk_mut() {
                    *front = rng.next_u64().to_be_bytes();
                }
                Operation::Put { value: value::bytes(bytes.to_vec()) }
            }
            BenchAction::PutJson => put_json(bytes.len(), rng),
            BenchAction::Patch => patch(self.args.fields, false, rng)?,
            BenchAction::Find => return keys.find(number, rng.next_u32()).await,
            BenchAction::CounterAdd => Operation::CounterAdd { by: 1 },
            BenchAction::SetAdd => {
                let element = rng.next_u64() % u64::from(self.args.elements);
                Operation::SetAdd { element: Element::Int(element.cast_signed()) }
            }
        };
        key.operate(operation).await.map(drop)
    }
}

/// No round has this seed. Otherwise the warm-up would cache exactly the keys of that round.
const WARM_UP_SEED: u64 = 0xffff_ffff;
/// The limit of YCSB's workload E.
const SCAN_ROWS_MAX: u64 = 100;
/// Timers have a resolution of 1 ms; the rest is an estimate of the scheduler's delay.
const TIMER_STEP: Duration = Duration::from_millis(3);
