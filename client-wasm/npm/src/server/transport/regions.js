// The order in which a server uses the regions of its nodes.
//
// Shape: the named region comes first, and then the others by their round trips. A region that has
// failed a request which another one then served is *left*: it comes last until it has been healthy
// for a minute.
// Source: docs/design/regions.md#clients.
// Invariant: a *confined* keyspace must keep its data in its regions, so its data goes only to
// nodes that have named one of its regions.

import { ShoalError } from '../../errors.js';
import { cheapest, countOf } from '../../http/transport.js';

// Round trips that differ by less are equal, and the order of the URLs decides.
const MARGIN_MS = 10;
const RETURN_MS = 60_000;
// A request turns to the next region after this many nodes. A third silent one would leave it a
// tenth of its time.
const FAILURES_MAX = 2;
// Longest wait for the round trips of all nodes, and the time between two checks of the nodes that
// have failed.
const MEASURE_MS = 1500;
const CHECK_MS = 10_000;

export class Regions {
  urls;
  #transport;
  #members;
  #ask;
  #options;
  // Whether the application or a node has named a region; `undefined` until a node has responded.
  #areNamed;
  // By node: its `region`, and its round trip in `ms`.
  #measured = new Map();
  // By node: the region of its latest response.
  #responded = new Map();
  #ranking;
  #leftUntil = new Map();
  #checkAt = 0;

  // `ask(node, path)` resolves to `{ response }`, or to nothing. Only a shoal:// URL has `members`.
  constructor(urls, { region, failover = true }, { transport, members, ask }) {
    if (region != null && !/^[a-z0-9_-]{1,64}$/.test(region))
      throw new ShoalError('config', `invalid region ${region}: use 1 to 64 of a-z 0-9 _ -`);
    this.urls = urls;
    this.#transport = transport;
    this.#members = members;
    this.#ask = ask;
    this.#options = { region, failover };
    this.#areNamed = region ? true : undefined;
    this.#ranking = region ? [region] : [];
  }

  regionOf = (node) => this.#measured.get(node)?.region;
  serving = (node) => this.#responded.get(node) ?? this.regionOf(node);

  // False in a cluster that is known to have no regions.
  get mustLearn() {
    return this.#areNamed !== false;
  }

  // Replaces the nodes. New ones are measured in the background.
  use(urls) {
    const added = urls.filter((node) => !this.urls.includes(node));
    for (const node of this.urls.filter((one) => !urls.includes(one))) {
      this.#measured.delete(node);
      this.#responded.delete(node);
    }
    this.urls = urls;
    if (this.#areNamed) for (const node of added) this.#measure(node);
  }

  heard(node, headers) {
    const region = headers.get('shoal-region');
    this.#responded.set(node, region);
    this.#areNamed ||= region !== null;
  }

  // Notes `wrong_region`. The next call fetches the settings of these keyspaces. Further attempts
  // follow a keyspace to its `regions`, unless they carry the data of another one.
  moved(keyspaces, regions) {
    const { settings } = this.#transport;
    this.#areNamed = true;
    const moved = keyspaces.length === 1 && { regions, confined: true };
    for (const name of keyspaces) settings.set(name, { ...settings.get(name), ...moved, until: 0 });
  }

  // Notes that one node has served a request which another had failed.
  wasReplaced(failed, serving) {
    const region = this.regionOf(failed);
    if (region === undefined || region === this.regionOf(serving)) return;
    this.#leave(region);
    this.#leftUntil.delete(this.regionOf(serving));
  }

  // Returns the other nodes in the region of this one.
  beside(node) {
    const region = this.regionOf(node);
    return this.urls.filter((other) => other !== node && this.regionOf(other) === region);
  }

  // Returns the nodes that are best for the next attempt of a request. They are in one region.
  best(keyspaces = [], failed) {
    if (!this.#areNamed && failed.length === 0) return this.urls;

    const all = keyspaces.map((name) => this.#transport.settings.get(name) ?? {});
    const usable = this.#usable(all);
    const failedRegions = failed.map(this.regionOf);
    // The costs, most important first: failures of the node, failures of its region, whether the
    // region lacks the keyspace, whether it was left, and its rank.
    const first = cheapest(usable, (node) => {
      const region = this.regionOf(node);
      const rounds = Math.floor(countOf(region, failedRegions) / FAILURES_MAX);
      return [
        countOf(node, failed),
        rounds,
        !all[0]?.regions?.includes(region),
        this.#isLeft(region),
        [...this.#ranking, region].indexOf(region),
      ];
    });
    return usable.filter(
      (node) =>
        this.regionOf(node) === this.regionOf(first) &&
        countOf(node, failed) === countOf(first, failed),
    );
  }

  // Returns the nodes that may get the data of keyspaces with these settings.
  #usable(all) {
    if (!this.#areNamed) return this.urls;
    const areas = all.map((settings) => this.#allowed(settings)).filter(Boolean);
    const usable = this.urls.filter((node) =>
      areas.every((area) => area.includes(this.regionOf(node))),
    );
    if (usable.length > 0) return usable;

    const wanted = areas.map((area) => area.join(' or ')).join(', and in ');
    throw new ShoalError(
      this.#knowsAll() ? 'wrong_region' : 'offline',
      `none of the client's URLs leads to a node in ${wanted}`,
    );
  }

  // Returns the regions that may get the data of a keyspace; nothing if all may.
  #allowed({ regions = [], confined, consistent }) {
    const { region, failover } = this.#options;
    if (!failover && !consistent) {
      if (region && this.#knowsAll() && !this.#reaches([region]))
        throw new ShoalError('config', `none of the client's URLs leads to the region ${region}`);
      const home = this.#ranking.find((one) => regions.includes(one));
      if (home) return [home];
    }
    return confined && regions;
  }

  // Learns the regions of the nodes and of keyspaces, before any of their data is sent.
  async learn(keyspaces, call) {
    const transport = this.#transport;
    if (keyspaces[0] && this.#areNamed === undefined)
      await transport.settingsOf(keyspaces[0], call);
    if (!this.#areNamed) return;

    const isDue = () => this.#checkAt <= performance.now();
    if (isDue()) await transport.turns.take('regions', call, () => isDue() && this.#check(call));
    for (const name of keyspaces) {
      const { confined, regions } = await transport.settingsOf(name, call);
      const isMissing = () => confined && this.#members && !this.#reaches(regions);
      if (isMissing())
        await transport.turns.take(
          'urls',
          call,
          () => isMissing() && this.#findNodes(regions, call),
        );
    }
  }

  // Delays the return to each region in which no node is ready, and measures new nodes. Only the
  // first measurement is waited for.
  async #check(call) {
    for (const region of [...this.#leftUntil.keys()].filter(this.#isLeft)) {
      const asked = this.urls
        .filter((node) => this.regionOf(node) === region)
        .map((node) => this.#ask(node, 'readyz'));
      Promise.all(asked).then(
        (answers) => answers.some((one) => one?.response.ok) || this.#leave(region),
      );
    }
    await this.#measureAll(call, this.#checkAt ? 0 : MEASURE_MS);
    this.#checkAt = performance.now() + CHECK_MS;
  }

  // Adds the nodes of a confined keyspace.
  async #findNodes(regions, call) {
    await call.race('the members', () => this.#members.addRegions(regions));
    await this.#measureAll(call, MEASURE_MS);
  }

  // Measures the nodes that have never responded, and orders the regions. Without failover, a new
  // one comes last.
  async #measureAll(call, waitMs) {
    const pending = Promise.all(
      this.urls.filter((node) => !this.#measured.has(node)).map((node) => this.#measure(node)),
    );
    await call
      .wait('the nodes', () => pending, Math.min(waitMs, call.leftMs / 2))
      .catch(() => call.signal?.throwIfAborted());

    const measured = this.urls.flatMap((node) => this.#measured.get(node) ?? []);
    const nearMs = Math.min(...measured.map(({ ms }) => ms)) + MARGIN_MS;
    measured.sort((one, other) => Math.max(one.ms, nearMs) - Math.max(other.ms, nearMs));
    const kept = this.#ranking.filter(
      (region) => region === this.#options.region || !this.#options.failover,
    );
    this.#ranking = [...new Set([...kept, ...measured.map(({ region }) => region)])];
  }

  // The first of two requests opens the connection.
  async #measure(node) {
    for (let count = 0; count < 2; count++) {
      const began = performance.now();
      const region = (await this.#ask(node, 'healthz'))?.response.headers.get('shoal-region');
      // The node may have left in the meantime.
      if (!region || !this.urls.includes(node)) return;
      this.#measured.set(node, { region, ms: performance.now() - began });
    }
  }

  #leave = (region) => this.#leftUntil.set(region, performance.now() + RETURN_MS);
  #isLeft = (region) => performance.now() < this.#leftUntil.get(region);
  #reaches = (area) => this.urls.some((node) => area.includes(this.regionOf(node)));
  #knowsAll = () => this.#measured.size === this.urls.length;
}
