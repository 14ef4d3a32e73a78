// Several tabs, one replica: the tab that holds a lock *leads*, and the others speak to it over a channel.
//
// Shape: `Tabs` gives its owner one way to speak to the leading tab, which may be this one. A write of another tab
// is durable in the inbox before the leading tab hears of it. So it counts once, whichever tab leads then. A tab
// that the browser freezes releases the lock. Source: docs/decisions/0025.

const RESPONSE_TIMEOUT_MS = 300;

export class Tabs {
  #name;
  #lead;
  #hear;
  #channel;
  #leader = null;
  #store;
  #release;
  #stands = false;
  // How often this tab has stopped leading. If this grows while a new leader starts, that leader must not lead.
  #terms = 0;
  #end = new AbortController();
  // Functions that release this tab's locks on collections, by the name of the lock.
  #held = new Map();
  tab = `${Date.now().toString(36)}-${Math.random().toString(36).slice(2)}`;

  // `lead(tell)` creates this tab's leader; `hear(message)` handles what a leader reports.
  constructor(name, store, lead, hear) {
    this.#name = name;
    this.#store = store;
    this.#lead = lead;
    this.#hear = hear;
  }

  get leads() {
    return this.#leader !== null;
  }

  // Whether any tab leads.
  async isLed() {
    if (this.#leader) return true;
    const { held } = await globalThis.navigator.locks.query();
    return held.some(({ name }) => name === this.#name);
  }

  async start() {
    // A store in memory belongs to this tab alone, so this tab leads.
    if (!this.#store.isLasting) return this.#take();
    const { locks } = globalThis.navigator;
    this.#channel = new BroadcastChannel(this.#name);
    this.#channel.onmessage = ({ data }) => this.#heard(data);
    globalThis.document?.addEventListener('freeze', () => this.#letGo());
    globalThis.document?.addEventListener('resume', () => this.#stand(locks));
    await new Promise((resolve, reject) => {
      const take = (lock) => (lock ? this.#hold(resolve) : resolve(this.#stand(locks)));
      locks.request(this.#name, { ifAvailable: true }, take).catch(reject);
    });
    this.#hear({ type: 'led' });
  }

  // Sends a message to the leading tab.
  say(message) {
    message = { ...message, tab: this.tab };
    this.#leader ? this.#leader.receive(message) : this.#post(message);
  }

  // Sends a write to the leading tab. Resolves when the write is durable.
  async write(write) {
    if (this.#leader) return this.say({ type: 'write', write });
    await this.#store.post({ write });
    this.say({ type: 'inbox' });
    // The leading tab usually reports the write soon. If no tab leads now, this ends the wait.
    await new Promise((resolve) => setTimeout(resolve, RESPONSE_TIMEOUT_MS));
    this.#hear({ type: 'resolved', id: write.id, outcome: 'posted' });
  }

  // Notes that this tab keeps a collection, by a lock that tabs can share. The browser releases the locks of a tab
  // that closes or crashes.
  async hold(collection) {
    const name = this.#lockOf(collection);
    if (!this.#channel || this.#held.has(name)) return;
    let free;
    const freed = new Promise((resolve) => (free = resolve));
    await new Promise((taken) => {
      const options = { mode: 'shared', signal: this.#end.signal };
      const lock = globalThis.navigator.locks.request(name, options, () => (taken(), freed)).catch(taken);
      this.#held.set(name, () => (free(), lock));
    });
  }

  // Releases this tab's lock on a collection, and calls `last` if no other tab keeps the collection.
  async release(collection, last) {
    const name = this.#lockOf(collection);
    const free = this.#held.get(name);
    this.#held.delete(name);
    await free?.();
    if (!this.#channel) return last();
    await globalThis.navigator.locks.request(name, { ifAvailable: true }, (lock) => lock && last());
  }

  // Closes all tabs, then calls `last` while no tab can lead. Otherwise a tab could open the store again while it
  // is deleted.
  async dismiss(last) {
    this.#post({ type: 'dismissed' });
    this.close();
    await (this.#store.isLasting ? globalThis.navigator.locks.request(this.#name, last) : last());
  }

  close() {
    this.#end.abort();
    this.#letGo();
    for (const free of this.#held.values()) free();
    this.#channel?.close();
    this.#store.close();
  }

  // Waits for the lock, then leads.
  #stand(locks) {
    if (this.#stands) return;
    this.#stands = true;
    const lead = () => this.#hold(() => {}).finally(() => (this.#stands = false));
    locks.request(this.#name, { signal: this.#end.signal }, lead).catch(() => {});
  }

  // Leads until the lock is released.
  async #hold(resolve) {
    const released = new Promise((release) => (this.#release = release));
    await this.#take();
    resolve();
    await released;
  }

  async #take() {
    const term = this.#terms;
    const leader = await this.#lead((message) => {
      this.#post(message);
      this.#hear(message);
    });
    if (term !== this.#terms) return leader?.stop();
    this.#leader = leader;
    // This tab must not lead, so it releases the lock for good. Otherwise no other tab could lead.
    if (!this.#leader) return this.#release?.();
    this.#post({ type: 'led' });
    this.#leader.start();
    this.#hear({ type: 'led' });
  }

  #letGo() {
    this.#leader?.stop();
    this.#leader = null;
    this.#terms += 1;
    this.#release?.();
  }

  #heard(message) {
    const isForLeader = ['join', 'inbox', 'write', 'hold', 'discard', 'request'].includes(message.type);
    if (isForLeader) return this.#leader?.receive(message);
    this.#hear(message);
  }

  #lockOf(collection) {
    return JSON.stringify([this.#name, ...collection]);
  }

  #post(message) {
    if (!this.#end.signal.aborted) this.#channel?.postMessage({ tab: this.tab, ...message });
  }
}
