//! Shares the time of a thread that serves connections among its clients, however many connections
//! each one has. This is deficit round robin, with processor time in place of bytes.
//!
//! The time of each poll of a connection's task is charged to its `Payer`. The task asks for
//! permission before each *step*, such as a read, a write or the next request (`poll_step`). Once
//! the payer has spent a `QUANTUM`, its tasks get no more steps, and wait in its queue.
//!
//! A *round* ends when the runtime has run all other tasks and polled the sockets. Then each payer
//! gets a new quantum:
//! - The users of a credential have one share, whose queue is fair among them. Credentials get
//!   quanta by their weights.
//! - Of the unauthenticated clients, only one gets a quantum in each round. An attacker can have
//!   many addresses, and would otherwise get a share for each.
//!
//! Source: Shreedhar and Varghese, 1995; docs/design/admission.md#connections.
//! Invariants:
//! - The thread is never idle while a task waits for a step. So a client that is alone gets all of
//!   its time.
//! - A task that waits for a step still does its other work, so it never keeps a `FairSlot` from
//!   other clients.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use shoal_core::admission::FairQueue;
use shoal_protocol::id::Tenant;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{Notify, oneshot};
use tokio::task::{spawn_local, yield_now};
use tokio::time::{Instant, timeout};

use super::connection_limit::ClientKey;

/// The shares of all payers.
pub(crate) struct TimeShares {
    shares: RefCell<BTreeMap<Payer, Rc<TimeShare>>>,
    /// When there are this many shares, the unused ones are removed.
    sweep_count: Cell<usize>,
    /// The shares that need a new quantum, without those of unauthenticated clients.
    due: RefCell<Vec<Rc<TimeShare>>>,
    due_unauthenticated: RefCell<VecDeque<Rc<TimeShare>>>,
    became_due: Notify,
}

/// The party to which the time of a task is charged.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Payer {
    Client(ClientKey),
    /// The HTTP connections of proxies, until a request on them names its client's address or is
    /// authenticated.
    Proxies,
    /// The tasks that accept connections.
    Listeners,
    /// Other nodes. Their tasks take no steps, so they never wait.
    Nodes,
}

impl Payer {
    /// Returns the owner of the share, and the payer's place in its queue.
    fn split(self) -> (Self, Tenant) {
        if let Self::Client(ClientKey::Tenant(tenant)) = self {
            (Self::Client(ClientKey::Tenant(Tenant::of(tenant.credential))), tenant)
        } else {
            (self, Tenant::BACKGROUND)
        }
    }
}

struct TimeShare {
    payer: Payer,
    /// `None` for a payer that is no credential. It always gets a whole quantum.
    weight: Cell<Option<u16>>,
    /// The time that no quantum has paid for yet.
    spent: Cell<Duration>,
    /// The tasks that wait for a step. A message wakes one.
    queue: RefCell<FairQueue<oneshot::Sender<()>>>,
    is_due: Cell<bool>,
}

/// The poll that is in progress.
#[derive(Clone, Copy)]
struct TimedPoll {
    began: Instant,
    allowed: Duration,
    steps_count: u32,
    /// Whether a step was refused.
    is_stopped: bool,
}

/// A stream on which each read and each write is a step.
pub(crate) struct Stepped<S>(pub(crate) S);

thread_local! {
    /// Steps are taken deep inside of the parsers of libraries, which pass no argument on.
    static CURRENT: Cell<Option<TimedPoll>> = const { Cell::new(None) };
    /// The shares of this thread, for the handlers of HTTP requests, which cannot hold an `Rc`.
    static SHARES: RefCell<Weak<TimeShares>> = const { RefCell::new(Weak::new()) };
}

impl TimeShares {
    /// Creates the shares, and starts the task that gives them their quanta.
    pub(crate) fn start() -> Rc<Self> {
        let shares = Rc::new(Self {
            shares: RefCell::default(),
            sweep_count: Cell::new(0),
            due: RefCell::default(),
            due_unauthenticated: RefCell::default(),
            became_due: Notify::new(),
        });
        spawn_local(Rc::clone(&shares).run_round_robin());
        SHARES.set(Rc::downgrade(&shares));
        shares
    }

    /// Runs a task at the cost of `payer`, which changes when the client is authenticated.
    pub(crate) async fn charge<T>(
        &self,
        payer: impl Fn() -> Payer,
        mut task: Pin<&mut impl Future<Output = T>>,
    ) -> T {
        let mut share = self.share(payer().split().0);
        let mut wakeup: Option<oneshot::Receiver<()>> = None;
        poll_fn(|cx| {
            let is_woken = wakeup.take_if(|wakeup| wakeup.poll_unpin(cx).is_ready()).is_some();
            let (payer, tenant) = payer().split();
            if payer != share.payer {
                share = self.share(payer);
                wakeup = None;
            }

            // A task that was woken from the queue gets a whole quantum, even if other tasks of its
            // payer have run since. Otherwise it could starve.
            let allowed =
                if is_woken { QUANTUM } else { QUANTUM.saturating_sub(share.spent.get()) };
            CURRENT.set(Some(TimedPoll {
                began: Instant::now(),
                allowed,
                steps_count: 0,
                is_stopped: false,
            }));
            let outcome = task.as_mut().poll(cx);
            let poll = CURRENT.take().expect("no charged task runs inside of another one");
            let spent = poll.spent().min(SPENT_MAX);

            // Charge the payer. If the task was refused a step, it joins the payer's queue.
            share.weight.set((tenant != Tenant::BACKGROUND).then_some(tenant.weight.max(1)));
            share.spent.set((share.spent.get() + spent).min(SPENT_MAX));

            if poll.is_stopped && wakeup.is_none() {
                let (wake, woken) = oneshot::channel();
                share.queue.borrow_mut().push(tenant, wake);
                // This poll only registers the waker.
                let _ = wakeup.insert(woken).poll_unpin(cx);
            }
            if !share.queue.borrow().is_empty() {
                share.queue.borrow_mut().charge(tenant, spent.subsec_nanos().into());
            }
            if is_woken {
                share.wake_next();
            }
            self.note_if_due(&share);
            outcome
        })
        .await
    }

    /// Starts a task whose time is charged to the same payer all its life.
    pub(crate) fn spawn(self: &Rc<Self>, payer: Payer, task: impl Future<Output = ()> + 'static) {
        let shares = Rc::clone(self);
        spawn_local(async move { shares.charge(|| payer.clone(), pin!(task)).await });
    }

    fn share(&self, payer: Payer) -> Rc<TimeShare> {
        let mut shares = self.shares.borrow_mut();
        if shares.len() >= self.sweep_count.get() {
            shares.retain(|_, share| Rc::strong_count(share) > 1);
            self.sweep_count.set(2 * shares.len() + SWEEP_COUNT_MIN);
        }
        let (weight, spent, queue, is_due) = Default::default();
        let new = |payer: &Payer| {
            Rc::new(TimeShare { payer: payer.clone(), weight, spent, queue, is_due })
        };
        Rc::clone(shares.entry(payer).or_insert_with_key(new))
    }

    /// Lists a share for the next round, if it has used its quantum or has waiting tasks.
    fn note_if_due(&self, share: &Rc<TimeShare>) {
        let needs_quantum = share.spent.get() >= QUANTUM || !share.queue.borrow().is_empty();
        if needs_quantum && !share.is_due.replace(true) {
            if matches!(share.payer, Payer::Client(ClientKey::Unauthenticated(..))) {
                self.due_unauthenticated.borrow_mut().push_back(Rc::clone(share));
            } else {
                self.due.borrow_mut().push(Rc::clone(share));
            }
            self.became_due.notify_one();
        }
    }

    /// Hands out new quanta, once in each round.
    async fn run_round_robin(self: Rc<Self>) {
        let mut round = Vec::new();
        loop {
            self.became_due.notified().await;

            // This returns when the round has ended.
            yield_now().await;
            let unauthenticated = self.due_unauthenticated.borrow_mut().pop_front();
            let heaviest =
                self.due.borrow().iter().filter_map(|share| share.weight.get()).max().unwrap_or(1);
            round.append(&mut self.due.borrow_mut());
            for share in round.drain(..).chain(unauthenticated) {
                share.is_due.set(false);

                // The heaviest credential gets a whole quantum, and the others their fraction of
                // it.
                let quantum = QUANTUM * u32::from(share.weight.get().unwrap_or(heaviest))
                    / u32::from(heaviest);
                share.spent.set(share.spent.get().saturating_sub(quantum));
                share.wake_next();
                self.note_if_due(&share);
            }
            if !self.due_unauthenticated.borrow().is_empty() {
                self.became_due.notify_one();
            }
        }
    }
}

impl TimeShare {
    /// Wakes the first task of the queue, if time is left. That task wakes the next one, so a long
    /// queue costs nothing.
    fn wake_next(&self) {
        let mut queue = self.queue.borrow_mut();
        // The send fails if the task has ended. Then try the next one.
        while self.spent.get() < QUANTUM
            && queue.pop().is_some_and(|(_, wake)| wake.send(()).is_err())
        {}
    }
}

impl TimedPoll {
    fn spent(&self) -> Duration {
        self.began.elapsed() + STEP * self.steps_count
    }
}

/// Asks whether the current task may take a step. If not, the whole task is woken when it may, so a
/// step must not be taken inside of a combinator that polls only its woken parts. Tasks that are
/// not charged always may.
pub(crate) fn poll_step() -> Poll<()> {
    let Some(mut poll) = CURRENT.get() else { return Poll::Ready(()) };
    poll.is_stopped = poll.is_stopped || poll.spent() >= poll.allowed;
    poll.steps_count += u32::from(!poll.is_stopped);
    CURRENT.set(Some(poll));
    if poll.is_stopped { Poll::Pending } else { Poll::Ready(()) }
}

/// Starts a task that is charged to `client`, on a thread that serves connections.
pub(crate) fn spawn_for(client: ClientKey, task: impl Future<Output = ()> + 'static) {
    let shares = SHARES.with_borrow(Weak::upgrade).expect("a thread with connections has shares");
    shares.spawn(Payer::Client(client), task);
}

/// Charges the current task for work that takes longer than a step.
pub(crate) fn spend(time: Duration) {
    let count = time.subsec_nanos() / STEP.subsec_nanos();
    CURRENT
        .set(CURRENT.get().map(|poll| TimedPoll { steps_count: poll.steps_count + count, ..poll }));
}

/// Waits until the current task may take a step.
pub(crate) async fn step() {
    poll_fn(|_| poll_step()).await;
}

/// Returns `None` if `work` is still pending after `patience`, unless it only waits for a step.
/// That wait is the node's doing, and no reason to end a client's connection.
pub(crate) async fn unless_stalled<T>(
    patience: Duration,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut work = pin!(work);
    if let Ok(result) = timeout(patience, &mut work).await {
        return Some(result);
    }
    poll_fn(|cx| match work.as_mut().poll(cx) {
        Poll::Ready(result) => Poll::Ready(Some(result)),
        Poll::Pending => poll_step().map(|()| None),
    })
    .await
}

impl<S: AsyncRead + Unpin> AsyncRead for Stepped<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(poll_step());
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Stepped<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(poll_step());
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(poll_step());
        Pin::new(&mut self.0).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

/// The time of one payer in a round. Guess: a round without work takes a hundredth of it. A longer
/// quantum lets busy clients delay the others more; a shorter one spends more time on the rounds.
const QUANTUM: Duration = Duration::from_micros(500);
/// Charged for each step beside the measured time, because a request also causes work in the event
/// loop. Guess. If it is too small, many tiny requests get more than their share; if too large,
/// they get less.
const STEP: Duration = Duration::from_micros(4);
/// Most time that a payer can owe. A busy machine can interrupt any poll for long.
const SPENT_MAX: Duration = Duration::from_millis(10);
/// Unused shares are removed at most once for this many new ones.
const SWEEP_COUNT_MIN: usize = 64;

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use tokio::io::AsyncReadExt;
    use tokio::task::LocalSet;

    use super::*;
    use crate::limits::slots::FairSlots;

    /// With a paused clock, only steps are charged.
    const QUANTUM_STEPS_COUNT: usize = (QUANTUM.as_micros() / STEP.as_micros()) as usize;

    fn principal(name: &str) -> Payer {
        Payer::Client(ClientKey::Tenant(name.into()))
    }

    fn unauthenticated(last: u8) -> Payer {
        Payer::Client(ClientKey::Unauthenticated(Some(IpAddr::from([192, 0, 2, last])), 0))
    }

    /// Starts a task for each payer that takes 1,000 steps. Returns the number of steps so far.
    fn flood(shares: &Rc<TimeShares>, payers: impl Iterator<Item = Payer>) -> Rc<Cell<usize>> {
        let count = Rc::new(Cell::new(0));
        for payer in payers {
            let count = Rc::clone(&count);
            shares.spawn(payer, async move {
                for _ in 0..1_000 {
                    step().await;
                    count.set(count.get() + 1);
                }
            });
        }
        count
    }

    /// Returns the steps of a flood while another client takes ten steps, one after each look at
    /// the sockets.
    async fn steps_beside_ten(payers: impl Iterator<Item = Payer>) -> usize {
        let shares = TimeShares::start();
        let count = flood(&shares, payers);
        spawn_local(async {}).await.unwrap();
        let modest = async {
            for _ in 0..10 {
                yield_now().await;
                step().await;
            }
        };
        shares.charge(|| principal("ada"), pin!(modest)).await;
        count.get()
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_for_a_step_is_no_stall() {
        let delayed = || async {
            spend(SPENT_MAX);
            step().await;
        };
        let task = async {
            assert!(timeout(Duration::ZERO, delayed()).await.is_err());
            assert_eq!(unless_stalled(Duration::ZERO, delayed()).await, Some(()));
            assert_eq!(unless_stalled(Duration::ZERO, std::future::pending::<()>()).await, None);
        };
        LocalSet::new()
            .run_until(async { TimeShares::start().charge(|| principal("ada"), pin!(task)).await })
            .await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_gets_one_quantum_in_a_round_however_many_connections_it_has() {
        let hog = std::iter::repeat_n(principal("hog"), 500);
        assert!(LocalSet::new().run_until(steps_beside_ten(hog)).await <= 20 * QUANTUM_STEPS_COUNT);
    }

    #[tokio::test(start_paused = true)]
    async fn all_unauthenticated_clients_together_get_one_quantum_in_a_round() {
        // Each of them has its first quantum at once.
        assert!(
            LocalSet::new().run_until(steps_beside_ten((0..250).map(unauthenticated))).await
                <= (250 + 20) * QUANTUM_STEPS_COUNT
        );
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_tasks_all_finish_without_idle_time_even_if_some_in_the_queue_end_early() {
        let began = Instant::now();
        let all = async {
            let shares = TimeShares::start();
            let count = flood(
                &shares,
                (0..40).map(|at| if at < 20 { principal("hog") } else { unauthenticated(at / 4) }),
            );
            while count.get() < 40_000 {
                shares.charge(|| principal("hog"), pin!(step())).now_or_never();
                yield_now().await;
            }
        };
        LocalSet::new().run_until(all).await;
        assert_eq!(began.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_without_time_keeps_no_slot_from_others() {
        let all = async {
            let shares = TimeShares::start();
            let slots = FairSlots::new(1);
            let key = |name: &str| ClientKey::Tenant(name.into());
            let taken = slots.take(key("ada")).await;
            let count = flood(&shares, std::iter::repeat_n(principal("hog"), 500));
            let for_hog = slots.clone();
            shares.spawn(principal("hog"), async move { drop(for_hog.take(key("hog")).await) });
            spawn_local(async {}).await.unwrap();
            drop(taken);
            slots.take(key("ada")).await;
            assert!(count.get() <= 20 * QUANTUM_STEPS_COUNT);
        };
        LocalSet::new().run_until(all).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_parser_that_finds_no_message_is_stopped_when_its_time_is_spent() {
        let mut reads_count = 0;
        let parser = async {
            let mut endless = Stepped(tokio::io::repeat(0));
            while endless.read_u8().await.is_ok() {
                reads_count += 1;
                tokio::time::advance(QUANTUM / 4).now_or_never();
            }
        };
        let one_poll = async {
            TimeShares::start().charge(|| unauthenticated(1), pin!(parser)).now_or_never()
        };
        assert!(LocalSet::new().run_until(one_poll).await.is_none());
        assert_eq!(reads_count, 4);
    }

    #[tokio::test(start_paused = true)]
    async fn subjects_share_the_quantum_of_their_credential_equally() {
        let user = |name, subject| {
            Payer::Client(ClientKey::Tenant(Tenant { subject, ..Tenant::named(name, None) }))
        };
        let crowd = (1..500).map(|subject| user("hog", subject));
        assert!(
            LocalSet::new().run_until(steps_beside_ten(crowd)).await <= 20 * QUANTUM_STEPS_COUNT
        );
        let fellow = std::iter::repeat_n(user("ada", 1), 500);
        assert!(
            LocalSet::new().run_until(steps_beside_ten(fellow)).await <= 50 * QUANTUM_STEPS_COUNT
        );
    }

    #[tokio::test(start_paused = true)]
    async fn busy_credentials_get_time_by_weight() {
        let both = async {
            let shares = TimeShares::start();
            let flood_with = |weight: u16| {
                let payer = Payer::Client(ClientKey::Tenant(Tenant {
                    weight,
                    ..Tenant::of(weight.into())
                }));
                flood(&shares, std::iter::repeat_n(payer, 20))
            };
            let light = flood_with(100);
            let heavy = flood_with(300);
            while heavy.get() < 15_000 {
                yield_now().await;
            }
            assert!((4_500..5_500).contains(&light.get()), "{}", light.get());
        };
        LocalSet::new().run_until(both).await;
    }
}
