//! A device: the host of a `Tab`. It has a database and a connection, and performs the tab's
//! actions.
//!
//! Faults: a commit fails, or is cut short by a reload; the profile is restored, or replaced by a
//! clone of the other browser's; a write is refused. Rule, on a quiet cluster: neither a commit nor
//! the acknowledgement of a bound write changes what the page shows.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use shoal_client_wasm::replica::{Collection, Input, KeyRange, StoredRecord, Table};
use shoal_client_wasm::tab::{Action, QueryError, SubscriptionState, Tab};
use shoal_protocol::address::Place;
use shoal_protocol::client::{ClientResponse, KeyspaceInfo, SessionGrant};
use shoal_protocol::error::RequestError;
use shoal_protocol::object::View;
use shoal_protocol::time::{Instant, Now};

use super::ledger::{Items, items, view};
use super::link::BrowserLink;
use super::{Backdrop, BrowserContext, FIRST_CLIENT};
use crate::cluster::dice::Dice;
use crate::cluster::mutant::Mutant;
use crate::cluster::world::{Outcome, client_clock};

#[derive(Debug)]
pub(super) struct BrowserDevice {
    pub(super) index: usize,
    pub(super) dice: Dice,
    /// Whether commits can fail and writes can be refused at random.
    pub(super) has_faults: bool,
    tab: Tab,
    keyspace: KeyspaceInfo,
    held: Vec<Collection>,
    /// The keys that it holds of each of them.
    range: KeyRange,
    store: BrowserStore,
    link: Option<BrowserLink>,
    /// Whether the tab has reported that its node is outside of the keyspace's regions.
    must_move: bool,
    first_session: Option<SessionGrant>,
}

#[derive(Clone, Debug, Default)]
struct BrowserStore {
    /// The durable commits, in order.
    commits: Vec<Vec<StoredRecord>>,
    /// The commit that has begun, and when it ends.
    running: Option<(Instant, Vec<StoredRecord>)>,
    /// Whether a commit has begun, and neither it nor its repetition is durable.
    is_behind: bool,
    /// The deltas that were sent and are not acknowledged, so that a read may not show them. Each
    /// has the number of commits before it was first sent.
    unacked: BTreeMap<Bytes, usize>,
    /// A copy with fewer commits cannot recognize some of the later writes, such as those without a
    /// session.
    recognizes_from: usize,
}

impl BrowserStore {
    /// Returns the records after so many commits.
    fn records(&self, commits_count: usize, mutant: Option<Mutant>) -> Vec<StoredRecord> {
        let mut latest = BTreeMap::new();
        for record in self.commits[..commits_count].iter().flatten() {
            if record.table != Table::Outbox || mutant != Some(Mutant::OutboxNotStored) {
                latest.insert((record.table, &record.key), record);
            }
        }
        latest.into_values().filter(|record| record.value.is_some()).cloned().collect()
    }

    /// Returns whether a copy after so many commits has open entries.
    fn has_open_entries(&self, commits_count: usize) -> bool {
        let tab = Tab::load(self.records(commits_count, None), 0);
        tab.expect("a tab can load its store").replica().pending_count() > 0
    }

    /// Notes that a write is sent.
    fn note_sent(&mut self, delta: Option<Bytes>) {
        let commits_count = self.commits.len();
        if let Some(delta) = delta {
            self.unacked.entry(delta).or_insert(commits_count);
        } else {
            self.recognizes_from = self.recognizes_from.max(commits_count);
        }
    }
}

impl BrowserDevice {
    /// Opens a page with an empty store.
    pub(super) fn open(
        cx: &mut BrowserContext<'_>,
        index: usize,
        keyspace: KeyspaceInfo,
        held: Vec<Collection>,
        mut dice: Dice,
    ) -> Self {
        let tab = Tab::load(Vec::new(), dice.number()).expect("an empty store can be loaded");
        let mut device = Self {
            index,
            dice,
            has_faults: true,
            tab,
            keyspace,
            held,
            range: KeyRange::all(),
            store: BrowserStore::default(),
            link: None,
            must_move: false,
            first_session: None,
        };
        device.hold(cx);
        device
    }

    pub(super) const fn is_linked(&self) -> bool {
        self.link.is_some()
    }

    /// Returns whether the tab is connected, and has reported the outcomes of all writes.
    pub(super) fn is_idle(&self) -> bool {
        self.tab.is_connected() && self.tab.replica().pending_count() == 0 && !self.store.is_behind
    }

    pub(super) fn holds(&self, place: &Place) -> bool {
        self.held.contains(&Collection::of(place)) && self.range.contains(&place.key)
    }

    /// Returns what the page shows of a key; `None` if that is not available offline.
    pub(super) fn view(&self, place: &Place) -> Option<View> {
        self.tab.replica().read(place).ok().map(|reading| view(&reading.object))
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let commit = self.store.running.as_ref().map(|(at, _)| *at);
        [commit, self.link.as_ref().and_then(BrowserLink::next_deadline), self.tab.next_deadline()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Does all that is due.
    pub(super) fn tick(&mut self, cx: &mut BrowserContext<'_>) {
        let time = cx.world.now;
        if let Some((_, records)) = self.store.running.take_if(|(at, _)| *at <= time) {
            self.store.is_behind = self.has_faults && self.dice.permille(3);
            let input = if self.store.is_behind {
                cx.world.count("browser commits failed");
                Input::CommitFailed
            } else {
                self.store.commits.push(records);
                Input::Committed
            };
            self.act_unseen(cx, "a commit", |tab, now, out| tab.handle(now, input, out));
        }
        if self.link.as_ref().and_then(BrowserLink::next_deadline).is_some_and(|at| at <= time) {
            self.disconnect(cx);
        }
        if self.tab.next_deadline().is_some_and(|at| at <= time) {
            self.act(cx, |tab, now, out| tab.handle(now, Input::Tick, out));
        }
    }

    pub(super) fn connect(&mut self, cx: &mut BrowserContext<'_>) {
        let node = self.dice.index(cx.world.nodes());
        // A tab that is given an earlier session asks again, as long as it has writes to send.
        let reused = self.first_session.filter(|_| self.tab.replica().pending_count() == 0);
        self.link = Some(BrowserLink::new(cx.world.now, FIRST_CLIENT + self.index, node, reused));
        self.act(cx, |tab, now, out| tab.opened(now, None, out));
    }

    pub(super) fn disconnect(&mut self, cx: &mut BrowserContext<'_>) {
        self.close_link(cx);
        self.act(cx, Tab::closed);
    }

    pub(super) fn on_response(
        &mut self,
        cx: &mut BrowserContext<'_>,
        attempt: u64,
        mut outcome: Outcome,
    ) {
        let Some(link) = self.link.as_mut().filter(|link| link.awaits(attempt)) else { return };
        // Under the low limits of some histories, three writes that were given up fill a key with
        // gaps that never close. A tab repeats a write to it until its session ends, which is days
        // after the history. So make that refusal final.
        if !self.has_faults
            && cx.world.has_low_gap_limits()
            && let Outcome::Response(Err(RequestError::Limit { limit, .. })) = &mut outcome
            && (*limit == "ranges" || *limit == "removals")
        {
            *limit = "object".into();
        }
        // The same holds for the reset of an unacknowledged addition that was lost with a disk: no
        // replica validates it.
        if !self.has_faults
            && cx.world.is_risky()
            && link.is_write(attempt)
            && let Outcome::Response(Err(error @ RequestError::Unavailable { replied: 0, .. })) =
                &mut outcome
        {
            *error = RequestError::CounterChanged;
        }
        // Only the response to a write without a session has a delta. It lets the changes of others
        // show again.
        let is_exact_ack = matches!(&outcome, Outcome::Response(Ok(ClientResponse::Written(written))) if written.delta.is_empty());
        // In a history of days, the session of an acknowledged write is soon purged from its key.
        if is_exact_ack
            && cx.ledger.backdrop != Backdrop::Days
            && let Some(delta) = link.delta_of(attempt)
        {
            self.store.unacked.remove(delta);
        }
        if let Outcome::Welcome(welcome) = &outcome {
            self.first_session.get_or_insert(welcome.session);
        }
        let Some(frame) = link.receive(cx.world, attempt, outcome) else {
            return self.disconnect(cx);
        };
        if is_exact_ack {
            self.act_unseen(cx, "an acknowledgement", |tab, now, out| {
                tab.received(now, &frame, out)
            });
        } else {
            self.act(cx, |tab, now, out| tab.received(now, &frame, out));
        }
        if std::mem::take(&mut self.must_move) {
            self.disconnect(cx);
        }
    }

    /// Makes a random write, based on what the page shows.
    pub(super) fn write(&mut self, cx: &mut BrowserContext<'_>) {
        let key = self.dice.index(cx.ledger.keys_count());
        let shown = self.view(cx.ledger.place(key));
        let Some(write) = cx.ledger.draw_write(&mut self.dice, self.index, key, shown.as_ref())
        else {
            return;
        };
        self.trace(cx, "writes", || format!("{write:?} on {shown:?}"));
        self.act(cx, |tab, now, out| tab.write(now, write, out));
    }

    /// Checks what the page shows of each key.
    pub(super) fn read(&self, cx: &mut BrowserContext<'_>) {
        for key in 0..cx.ledger.keys_count() {
            if let Some(shown) = self.view(cx.ledger.place(key))
                && let Err(fault) = cx.ledger.check_copy(key, &shown)
            {
                cx.world.find("browsers", format!("in browser {}, {fault}", self.index));
            }
        }
    }

    /// Closes the page at once, and opens it again. A running commit may have become durable.
    pub(super) fn reload(&mut self, cx: &mut BrowserContext<'_>) {
        cx.world.count("browser reloads");
        self.close_link(cx);
        if let Some((_, records)) = self.store.running.take()
            && self.dice.percent(50)
        {
            self.store.commits.push(records);
        }
        self.store.is_behind = false;
        self.trace(cx, "reloads", || format!("{} commits", self.store.commits.len()));

        let records = self.store.records(self.store.commits.len(), cx.world.mutant);
        self.tab = Tab::load(records, self.dice.number()).expect("a tab can load its store");
        self.hold(cx);
    }

    /// Reloads from an earlier state of the whole profile.
    ///
    /// A copy with open entries can only ask the cluster whether they were sent. So that is not
    /// restored across a write which the cluster may not show yet; see docs/guides/browser.md.
    pub(super) fn roll_back(&mut self, cx: &mut BrowserContext<'_>) {
        let kept_count = self.store.commits.len().saturating_sub(1 + self.dice.index(11));
        let has_open_entries = self.store.has_open_entries(kept_count);
        let shows_later_writes = self.store.recognizes_from <= kept_count
            && self.store.unacked.values().all(|at| *at <= kept_count);
        if has_open_entries && !shows_later_writes {
            return;
        }

        cx.world.count("browser stores rolled back");
        if has_open_entries {
            cx.world.count("browser stores rolled back to open entries");
        }
        self.store.commits.truncate(kept_count);
        for at in self.store.unacked.values_mut().chain([&mut self.store.recognizes_from]) {
            *at = kept_count.min(*at);
        }
        self.store.running = None;
        cx.ledger.roll_back(self.index);
        self.reload(cx);
    }

    /// Reloads from a clone of the profile of `original`, which goes on running. That must have no
    /// open entries, because both could send them at the same moment.
    pub(super) fn become_clone_of(&mut self, cx: &mut BrowserContext<'_>, original: &Self) {
        if original.store.has_open_entries(original.store.commits.len()) {
            return;
        }

        cx.world.count("browser stores cloned");
        self.store = BrowserStore { running: None, ..original.store.clone() };
        // A restore from before the cloning would bring entries that the original may yet send.
        self.store.recognizes_from = self.store.commits.len();
        cx.ledger.roll_back(self.index);
        self.reload(cx);
    }

    /// Widens, narrows or moves the range. Keys are the names of their types, from `Counter` to
    /// `Set`.
    pub(super) fn change_range(&mut self, cx: &mut BrowserContext<'_>) {
        cx.world.count("browser ranges changed");
        let (from, to) =
            self.dice.pick(&[("", "Z"), ("", "Map"), ("Document", "Set"), ("Map", "Z")]);
        self.trace(cx, "keeps", || format!("{from}..{to}"));
        self.range = KeyRange { from: from.into(), to: to.into() };
        self.hold(cx);
    }

    /// Names the keyspace and the collections, as a page does whenever it is opened.
    fn hold(&mut self, cx: &mut BrowserContext<'_>) {
        let keyspace = Input::Keyspace(self.keyspace.clone());
        let range = self.range.clone();
        let holds = self
            .held
            .clone()
            .into_iter()
            .map(|collection| Input::Hold(collection, range.clone().into()));
        for input in [keyspace].into_iter().chain(holds) {
            self.act(cx, |tab, now, out| tab.handle(now, input, out));
        }
    }

    fn close_link(&mut self, cx: &mut BrowserContext<'_>) {
        if let Some(link) = self.link.take() {
            self.trace(cx, "disconnects", String::new);
            link.close(cx.world);
        }
    }

    /// Tells the tab of an event, and performs its actions.
    fn act(
        &mut self,
        cx: &mut BrowserContext<'_>,
        event: impl FnOnce(&mut Tab, Now, &mut Vec<Action>),
    ) {
        let mut actions = Vec::new();
        event(&mut self.tab, client_clock(cx.world.now, 0), &mut actions);
        self.perform(cx, actions);
    }

    /// Does the same for an event that must not change what the page shows.
    fn act_unseen(
        &mut self,
        cx: &mut BrowserContext<'_>,
        what: &str,
        event: impl FnOnce(&mut Tab, Now, &mut Vec<Action>),
    ) {
        if cx.ledger.backdrop != Backdrop::Quiet {
            return self.act(cx, event);
        }
        let before = self.shown_items(cx);
        let mut actions = Vec::new();
        event(&mut self.tab, client_clock(cx.world.now, 0), &mut actions);
        let after = self.shown_items(cx);
        if before != after {
            cx.world.find(
                "browsers",
                format!(
                    "{what} has changed the items of browser {} from {before:x?} to {after:x?}",
                    self.index
                ),
            );
        }
        self.perform(cx, actions);
        self.read(cx);
    }

    fn shown_items(&self, cx: &BrowserContext<'_>) -> Vec<Option<Items>> {
        (0..cx.ledger.keys_count())
            .map(|key| self.view(cx.ledger.place(key)).as_ref().map(items))
            .collect()
    }

    fn perform(&mut self, cx: &mut BrowserContext<'_>, actions: Vec<Action>) {
        let now = client_clock(cx.world.now, 0);
        let mut actions = VecDeque::from(actions);
        while let Some(action) = actions.pop_front() {
            let mut further = Vec::new();
            match action {
                Action::Commit(records) => {
                    let end = now.instant + self.dice.millis((0, 3));
                    assert!(
                        self.store.running.replace((end, records)).is_none(),
                        "two commits at once"
                    );
                    self.store.is_behind = true;
                }
                Action::Send(frame) => {
                    let refuses = self.has_faults && self.dice.percent(3);
                    let Some(link) = &mut self.link else { continue };
                    if let Some(refusal) = link.send(cx.world, &frame, refuses) {
                        self.tab.received(now, &refusal, &mut further);
                    } else if link.is_write(link.last_attempt()) {
                        self.store.note_sent(link.delta_of(link.last_attempt()).cloned());
                    }
                }
                Action::HangUp(_) => self.close_link(cx),
                Action::CheckToken(number) => self.tab.confirm_refusal(now, number, &mut further),
                Action::Resolved { write, outcome } => {
                    self.trace(cx, "resolves", || format!("{write:?}: {outcome:?}"));
                    cx.world.count(cx.ledger.resolve(write, &outcome));
                }
                Action::Delayed(RequestError::WrongRegion { .. })
                | Action::Subscription(
                    _,
                    SubscriptionState::Failed(QueryError::Refused(RequestError::WrongRegion {
                        ..
                    })),
                ) => self.must_move = true,
                Action::Welcomed(_)
                | Action::Changed(_)
                | Action::PageChanged(_)
                | Action::CollectionChanged(_)
                | Action::Subscription(..)
                | Action::Delayed(_)
                | Action::Responded { .. } => {}
            }
            actions.extend(further);
        }
        for given_up in self.tab.replica().given_up() {
            cx.ledger.note_listed(&given_up);
        }
    }

    fn trace(&self, cx: &mut BrowserContext<'_>, kind: &str, text: impl FnOnce() -> String) {
        cx.world.trace_event(FIRST_CLIENT + self.index, kind, &[], text);
    }
}
