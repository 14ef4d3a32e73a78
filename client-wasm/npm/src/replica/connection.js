// Keeps the leading tab connected, with a valid token, to a node that serves it.
//
// Shape: one link at a time. It is replaced when it ends, when its node is silent or keeps failing
// requests, and when there is a better token. Times are those of the monotonic clock, or of the
// cluster.

import { addresses, discover } from './link.js';
import { CHECK_EVERY_MS, Regions } from './regions.js';
import { claims, grantsOf } from './token.js';

const PING_AFTER_MS = 3000;
const PAUSE_MS = [100, 5000];
const RENEWAL_MIN_MS = 1000;
// How long a node may fail requests before it is left: at first, and after other nodes have not
// done better.
const PATIENCE_MS = [1000, 60_000];
// Time without a failed request after which the earlier ones are forgotten. Longer than a watch
// waits.
const CALM_MS = 30_000;
// Longest time of a timer in browsers.
export const TIMER_MAX_MS = 2 ** 31 - 1;
// `status.auth` after an error with this code.
const AUTH = { unauthenticated: 'needs-login', other_user: 'other-user' };

export class Connection {
  #cluster;
  #options;
  #owner;
  link = null;
  isLeaving = false;
  #isWelcome = false;
  // Number of the attempt to connect that counts. All earlier ones were given up.
  #attempt = 0;
  #failures = 0;
  #avoided;
  // The timer for the next attempt, or for the renewal of the token.
  #timer;
  #pinger;
  #regions;
  #homeChecker;
  // Times: when the node last sent something, when data last left this page, and when the node was
  // asked whether it is alive.
  #life = {};
  #trouble = { last: -Infinity };
  #presented;
  #lacksToken = false;
  // The promise of a token that was asked for after the application's last request.
  #newest;
  // Functions that get the outcome of the current attempt.
  #waiting = [];

  // `owner` has `opened(token)`, `received(bytes)`, `ping()`, `closed()` and `report(status)`.
  constructor(cluster, options, owner) {
    this.#cluster = cluster;
    this.#options = options;
    this.#owner = owner;
    this.#regions = new Regions(options);
  }

  start() {
    this.#connect();
    this.#pinger = setInterval(() => this.#look(), PING_AFTER_MS / 2);
    this.#homeChecker = setInterval(
      async () => (await this.#regions.mayReturn(this.#cluster)) && this.link && this.present(),
      CHECK_EVERY_MS,
    );
  }

  stop() {
    clearInterval(this.#pinger);
    clearInterval(this.#homeChecker);
    this.#drop();
  }

  // Connects with this token now. Calls `done` when a node has accepted it, or with an error's code
  // and message.
  present(token, done) {
    if (done) this.#waiting.push(done);
    // It may come from another tab, and be better than any that this tab can fetch.
    if (done && token) this.#newest = Promise.resolve(token);
    this.#end({ state: 'connecting' });
    this.#connect(token);
  }

  // Notes a request of the application. It may need a grant that is newer than all tokens so far.
  requested() {
    this.#newest = null;
  }

  // Handles a forbidden request: connects again if a new token has other grants, and otherwise
  // calls `confirm`.
  async checkToken(confirm) {
    const attempt = this.#attempt;
    const token = await (this.#newest ??= this.#options.token()).catch(() => this.#presented);
    if (attempt !== this.#attempt) return;
    grantsOf(token) === grantsOf(this.#presented) ? confirm() : this.present(token);
  }

  // Notes that the node has accepted the connection. `now`: the time of the cluster.
  welcomed(now) {
    this.#failures = 0;
    this.#isWelcome = true;
    this.#avoided = undefined;
    const left = Math.min(0.9 * (claims(this.#presented).exp * 1000 - now), TIMER_MAX_MS);
    if (!Number.isNaN(left))
      this.#timer = setTimeout(() => this.present(), Math.max(left, RENEWAL_MIN_MS));
    this.#owner.report({
      state: 'online',
      auth: this.#presented ? 'ok' : 'anonymous',
      node: this.link.node,
      region: this.#regions.current ?? null,
      transport: this.link.transport,
      problem: null,
    });
    for (const done of this.#waiting.splice(0)) done();
  }

  // Notes that the node has failed a request that another node may serve. `regions` are those that
  // the error names.
  troubled(code, regions) {
    if (code === 'wrong_region' && this.#regions.refused(regions)) return this.#leaveSoon();
    const now = performance.now();
    if (now - this.#trouble.last > CALM_MS)
      this.#trouble = { since: now, patience: PATIENCE_MS[0] };
    const { since, patience } = Object.assign(this.#trouble, { last: now });
    if (now - since < patience || this.#cluster.nodes.length < 2) return;
    this.#trouble = { last: now, since: now, patience: Math.min(4 * patience, PATIENCE_MS[1]) };
    // Another node of the region has not done better. Moving does not help if the error names
    // another region as missing.
    const [missing = this.#regions.current] = regions;
    if (patience > PATIENCE_MS[0] && missing === this.#regions.current) this.#regions.leave();
    this.#leaveSoon();
  }

  // Not at once, because the owner is still performing the actions of this link.
  #leaveSoon() {
    this.isLeaving = true;
    queueMicrotask(() => this.isLeaving && this.leave());
  }

  // Ends the link or the attempt to open it, and tries again after a pause; at another node if
  // there is one.
  leave(code, message) {
    const problem = message ?? 'the node does not respond';
    const failed = { state: 'offline', problem, ...(AUTH[code] && { auth: AUTH[code] }) };
    this.#lacksToken ||= AUTH[code] && !this.link;
    this.#avoided = this.link?.node ?? this.#avoided;
    // A token that ends during a connection needs no login, unless the next one is refused, too.
    const isPassing = this.#isWelcome || (this.link && !AUTH[code]);
    this.#end(
      isPassing
        ? { state: 'connecting', ...((message || !this.#isWelcome) && { problem }) }
        : failed,
    );
    for (const done of this.#waiting.splice(0)) done(code ?? 'offline', problem);

    const [least, most] = PAUSE_MS;
    const pause = Math.min(most, least * 2 ** this.#failures++) * (0.5 + Math.random() / 2);
    this.#timer = setTimeout(() => this.#connect(), pause);
  }

  #end(status) {
    this.#drop();
    this.#owner.report(status);
    this.#owner.closed();
  }

  #drop() {
    this.#attempt += 1;
    clearTimeout(this.#timer);
    this.link?.close();
    this.link = null;
    this.#isWelcome = this.isLeaving = false;
  }

  async #connect(given) {
    const attempt = this.#attempt;
    try {
      const token = given ?? (await (this.#newest = this.#options.token()));
      if (attempt !== this.#attempt) return;
      if (this.#lacksToken) this.#owner.report({ auth: 'unknown' });
      this.#lacksToken = false;
      const link = await (this.#options.dial?.() ?? this.#dial());
      if (attempt !== this.#attempt) return link.close();
      this.link = link;
      this.#presented = token;
      link.onreceived = (bytes) => (this.#heard(), this.#owner.received(bytes));
      link.onclosed = () => this.leave();
      this.#heard();
      this.#owner.opened(token);
    } catch (error) {
      if (attempt === this.#attempt)
        this.leave(error.name === 'ShoalError' ? error.code : 'offline', error.message);
    }
  }

  // Connects to a node. Asks for the cluster's description each time, because certificates and
  // addresses change, and asks all nodes that were known. A page that has just opened accepts
  // another cluster at the addresses that it names.
  async #dial() {
    const { urls, onCluster } = this.#options;
    const began = performance.now();
    let mayChange;
    const found = discover(
      [...urls, ...addresses(this.#cluster)],
      this.#cluster.cluster,
      () => (mayChange = this.#cluster.isStored),
    );
    this.#cluster = await found.catch(() => (mayChange ? discover(urls) : found));
    const tell = () => onCluster?.({ ...this.#cluster, region: this.#regions.current });
    tell();
    const link = await this.#regions.dial(this.#cluster, performance.now() - began, this.#avoided);
    if (this.#regions.current) tell();
    return link;
  }

  #heard() {
    const now = performance.now();
    this.#life = { heard: now, moved: now, pinged: 0, waiting: 0 };
  }

  // Asks a silent node whether it is alive, and leaves it if it does not respond. A large value may
  // take minutes to leave the page, and the ping waits until then. Then the node gets as much time
  // again, because networks buffer data, too.
  #look() {
    if (!this.link) return;
    const life = this.#life;
    const now = performance.now();
    const waiting = this.link.waiting();
    if (waiting < life.waiting) life.moved = now;
    life.waiting = waiting;
    if (now - life.moved < PING_AFTER_MS) return;
    if (life.pinged === 0) {
      life.pinged = now;
      this.#owner.ping();
    } else if (now - Math.max(life.pinged, life.moved) >= PING_AFTER_MS + life.moved - life.heard) {
      this.leave();
    }
  }
}
