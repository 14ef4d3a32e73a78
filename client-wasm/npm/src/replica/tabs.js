// Several tabs, one replica: the tab that holds a lock *leads*, and the others speak to it over a
// channel. Two replicas on one store would use the same session, and lose each other's writes.
//
//                 gets the lock, loads the store
//   candidate -----------------------------------> leading (`leader.js`)
//       ^                                            |
//       +---- frozen and resumed, or deposed --------+
//
// `Tabs` gives its owner one way to speak to the leading tab, which may be this one. A write of
// another tab is durable in the *inbox* of the store before the leading tab hears of it. So it
// counts once, whichever tab leads then.
//
// A tab that closes or that the browser freezes releases the lock. One that hangs, as at a
// breakpoint, cannot. So time is divided into numbered *terms*, each with a lock of its own. The
// other tabs *depose* a leading tab that does not respond: they end its term, and compete for the
// next lock.
//
// Invariant: the store refuses the commits of an ended term, because the hung tab may wake up and
// still believe that it leads. Source: docs/design/browser.md#tabs.

import { hull } from '../query/range.js';

const RESPONSE_TIMEOUT_MS = 300;
const PING_MS = 1000;
// Pings without a response after which a term is ended. The number doubles with each term, up to
// the maximum, because a tab that loads a large store does not respond either.
const PINGS_MIN = 5;
const PINGS_MAX = 80;
// By how much that number falls again in each `PING_MS`.
const PINGS_DECAY = 0.05;

export class Tabs {
  #name;
  #lead;
  #notify;
  #channel;
  #leader = null;
  #store;
  #term = 0;
  // Aborted when this tab stops waiting for the lock, or releases it.
  #candidacy = new AbortController();
  #hasLock = false;
  #isFrozen = false;
  // False if this tab cannot load the store.
  #canLead = true;
  #pinger;
  #pings = { unanswered: 0, max: PINGS_MIN };
  // While this is set, the writes that this tab's last leader has handed back are not in the inbox
  // yet.
  #handover = null;
  // The last write to the inbox, and the number of writes that could not be stored while this tab
  // closed.
  #posting;
  #lostCount = 0;
  // The number of this tab's next message, and by tab that of the next one from there.
  #sequence = 0;
  #expected = new Map();
  #end = new AbortController();
  // Functions that release this tab's locks on collections, by `#lockOf`.
  #held = new Map();
  tab = `${Date.now().toString(36)}-${Math.random().toString(36).slice(2)}`;

  // `lead(term)` creates this tab's leader. Besides the leader's reports, the owner gets `led` when
  // it should ask a leader for the state again, and `unled` when there is none. `notify(message)`
  // handles all these messages.
  constructor(name, store, lead, notify) {
    this.#name = name;
    this.#store = store;
    this.#lead = lead;
    this.#notify = notify;
  }

  get leads() {
    return this.#leader !== null;
  }

  get #lock() {
    return this.#term === 0 ? this.#name : `${this.#term}:${this.#name}`;
  }

  // Whether any tab leads.
  async isLed() {
    if (this.#leader || !this.#channel) return this.leads;
    const { held } = await globalThis.navigator.locks.query();
    return held.some(({ name }) => name === this.#lock);
  }

  async start() {
    // A store in memory belongs to this tab alone, so this tab leads.
    const { signal } = this.#candidacy;
    if (!this.#store.isLasting) return this.#becomeLeader(signal);
    this.#term = await this.#store.term();
    if (signal.aborted) return;
    this.#channel = new BroadcastChannel(this.#name);
    this.#channel.onmessage = ({ data }) => this.#onMessage(data);
    const on = (event, handle) =>
      globalThis.document?.addEventListener(event, handle, { signal: this.#end.signal });
    on('freeze', () => {
      this.#isFrozen = true;
      this.#store.cancelLeading();
      this.#stepDown('frozen');
    });
    on('resume', () => {
      this.#isFrozen = false;
      this.#competeAgain();
    });
    this.#pinger = setInterval(() => this.#ping(), PING_MS);
    // Lead at once if the lock is free. Otherwise get in line for it, without waiting here.
    await new Promise((resolve, reject) => {
      const take = (lock) =>
        lock ? this.#holdLock(signal, resolve) : resolve(this.#compete(signal));
      globalThis.navigator.locks.request(this.#lock, { ifAvailable: true }, take).catch(reject);
    });
    if (!this.#leader) this.#notify({ type: 'led' });
  }

  // Sends a message to the leading tab.
  say(message) {
    message = { ...message, tab: this.tab };
    if (this.#leader) this.#leader.receive(message);
    else this.#post(message);
  }

  // Sends a write to the leading tab. Its outcome is reported as a message.
  write(write) {
    if (this.#leader) this.say({ type: 'write', write });
    else if (this.#handover) this.#handover.later.push(write);
    else this.#toInbox(write);
  }

  // Resolves when none of the writes so far is on its way to the inbox.
  async posted() {
    await this.#handover?.done;
    // A read waits for the earlier transactions.
    await this.#store.waiting();
  }

  // Resolves to true if the write has failed.
  async #toInbox(write) {
    try {
      await (this.#posting = this.#store.post({ write, tab: this.tab }));
    } catch ({ code, message }) {
      this.#fail(write, message, code);
      // The write may be in the inbox all the same.
      if (code === 'unknown') this.say({ type: 'inbox' });
      return true;
    }
    this.say({ type: 'inbox' });
    // The leading tab usually reports the write soon. If no tab leads now, this ends the wait.
    await new Promise((resolve) => setTimeout(resolve, RESPONSE_TIMEOUT_MS));
    this.#notify({ type: 'resolved', id: write.id, outcome: 'posted' });
  }

  #fail({ id }, message, code = 'storage') {
    if (this.#end.signal.aborted) this.#lostCount++;
    this.#notify({ type: 'resolved', id, outcome: 'failed', code, message });
  }

  // Notes which range of a collection this tab keeps, if any, in the name of a lock that tabs can
  // share. The browser releases the locks of a tab that closes or crashes.
  async hold(collection, range) {
    if (!this.#channel) return;
    const name = this.#lockOf(collection);
    const freeLast = this.#held.get(name);
    let free;
    const freed = new Promise((resolve) => (free = resolve));
    await new Promise((taken) => {
      const options = { mode: 'shared', signal: this.#end.signal };
      const lock = range
        ? globalThis.navigator.locks
            .request(name + JSON.stringify(range), options, () => {
              taken();
              return freed;
            })
            .catch(taken)
        : taken();
      this.#held.set(name, () => {
        free();
        return lock;
      });
    });
    await freeLast?.();
  }

  // Returns the smallest range that contains `range` and the ranges that open tabs keep. Only the
  // leading tab asks, so results arrive in order.
  #hull = async (collection, range) => {
    const prefix = this.#lockOf(collection);
    for (const { name } of this.#channel ? (await globalThis.navigator.locks.query()).held : []) {
      if (name.startsWith(prefix)) range = hull(range, JSON.parse(name.slice(prefix.length)));
    }
    return range;
  };

  // Closes all tabs, then calls `last` while no tab can lead. Otherwise a tab could open the store
  // again while it is deleted.
  async dismiss(last) {
    this.#post({ type: 'dismissed' });
    this.close();
    await (this.#store.isLasting ? globalThis.navigator.locks.request(this.#lock, last) : last());
  }

  // Resolves when the writes of this tab are stored, to the number of those that could not be.
  async close() {
    this.#end.abort();
    clearInterval(this.#pinger);
    this.#stepDown('closed');
    for (const free of this.#held.values()) free();
    this.#channel?.close();
    await this.#handover?.done;
    this.#store.close();
    await this.#posting?.catch(() => {});
    return this.#lostCount;
  }

  // Waits for the lock, then leads.
  #compete(signal) {
    globalThis.navigator.locks
      .request(this.#lock, { signal }, () => this.#holdLock(signal))
      .catch(() => {});
  }

  // Stops leading, and waits for the lock of the current term.
  async #competeAgain() {
    this.#stepDown('deposed');
    const { signal } = (this.#candidacy = new AbortController());
    this.#term = Math.max(await this.#store.term().catch(() => 0), this.#term);
    if (this.#canLead && !this.#isFrozen && !this.#end.signal.aborted) this.#compete(signal);
  }

  // Leads until `signal` is aborted.
  async #holdLock(signal, onTaken) {
    this.#hasLock ||= !signal.aborted;
    await this.#becomeLeader(signal);
    onTaken?.();
    if (!signal.aborted) await new Promise((release) => signal.addEventListener('abort', release));
    if (!this.#isFrozen) await this.#handover?.done;
  }

  // Loads the store, and starts this tab's leader.
  async #becomeLeader(signal) {
    const number = this.#term;
    const tell = (message) => {
      // Posting copies the pages, even if no tab listens. A tab that needs changes has asked for
      // the state before.
      const isForOthers =
        message.type === 'changes' ? this.#expected.size > 0 : message.tab !== this.tab;
      if (isForOthers) this.#post({ ...message, term: number });
      this.#notify(message);
    };
    await this.#handover?.done;
    const leader =
      signal.aborted ||
      (await this.#lead({
        number,
        tab: this.tab,
        tell,
        hull: this.#hull,
        post: (write) => this.#toInbox(write),
        resign: () => this.#competeAgain(),
      }));
    if (signal.aborted) return;
    this.#leader = leader;
    // This tab must not lead, so it releases the lock for good. Otherwise no other tab could lead.
    if (!leader) {
      this.#canLead = false;
      return this.#stepDown();
    }
    this.#post({ type: 'led' });
    leader.start();
    this.#notify({ type: 'led' });
  }

  // Releases the lock, and moves the writes of this tab that its leader has not stored to the
  // inbox.
  #stepDown(why) {
    const leader = this.#leader;
    this.#leader = null;
    this.#hasLock = false;
    this.#pings.unanswered = 0;
    this.#candidacy.abort();
    if (!leader) return;

    const [running, later] = leader.stop(why === 'closed');
    // A frozen or closed tab may never see the end of the running commit, so the later writes go
    // ahead. Those of the commit cannot follow them, because they would replace newer values.
    const ahead = why === 'deposed' ? [] : later.splice(0);
    for (const write of ahead) this.#toInbox(write);
    const done = running.then((failed) => {
      this.#handover = null;
      for (const write of failed) {
        if (ahead.length > 0) this.#fail(write, 'the write was not stored');
        else this.#toInbox(write);
      }
      for (const write of later) this.#toInbox(write);
    });
    this.#handover = { done, later };
    this.#notify({ type: 'unled' });
  }

  // Pings the leading tab, and deposes it if too many pings stay unanswered. Counts pings and not
  // time, so that a pause of this tab is not taken for one of the leading tab.
  async #ping() {
    this.#pings.max = Math.max(this.#pings.max - PINGS_DECAY, PINGS_MIN);
    if (this.#hasLock || this.#isFrozen || !this.#canLead) return;
    if (this.#pings.unanswered++ < this.#pings.max) return this.#post({ type: 'ping' });
    const term = this.#term;
    this.#pings.unanswered = 0;
    this.#notify({ type: 'unled', problem: 'the tab that holds the connection does not respond' });
    await this.#store.endTerm(term).then(
      () => this.#enterTerm(term + 1),
      () => this.#notify({ type: 'led' }),
    );
  }

  // Moves on to a later term, of which a message or this tab's own pings have told.
  #enterTerm(term) {
    if (term <= this.#term) return;
    this.#term = term;
    this.#pings.max = Math.min(2 * this.#pings.max, PINGS_MAX);
    this.#competeAgain();
    // The leading tab of this term may have announced itself already.
    this.#notify({ type: 'led' });
  }

  // Handles a message from another tab.
  #onMessage(message) {
    const { type, term } = message;
    this.#enterTerm(term);
    this.#checkSequence(message);
    if (type === 'ping') return this.#hasLock && this.#post({ type: 'pong' });
    if (['join', 'inbox', 'write', 'hold', 'discard', 'request'].includes(type))
      return this.#leader?.receive(message);
    // The outcome of a write and a logout hold in every term.
    if (term < this.#term && type !== 'resolved' && type !== 'dismissed') return;
    this.#pings.unanswered = 0;
    this.#notify(message);
  }

  // Chromium drops the messages for a tab that is paused at a breakpoint. After a gap, the tabs
  // tell each other everything again, as for a new leader.
  #checkSequence({ from: tab, sequence }) {
    // The name of a tab begins with the time at which it was opened. So all messages of a younger
    // tab should have arrived here, from number 0 on.
    const expected = this.#expected.get(tab) ?? (tab > this.tab ? 0 : sequence);
    this.#expected.set(tab, sequence + 1);
    if (!(sequence > expected)) return;
    if (!this.#leader) return this.#notify({ type: 'led' });
    this.#post({ type: 'led' });
    this.say({ type: 'inbox' });
  }

  #lockOf(collection) {
    return JSON.stringify([this.#name, ...collection]);
  }

  #post(message) {
    if (!this.#end.signal.aborted)
      this.#channel?.postMessage({
        from: this.tab,
        term: this.#term,
        sequence: this.#sequence++,
        ...message,
      });
  }
}
