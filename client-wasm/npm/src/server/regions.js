// The routes of a server: the order in which it uses its nodes and their regions.
//
// Shape: the named region comes first, and then the others by their round trips. A region that has
// failed a request which another one then served is *left*: it comes last until it has been healthy
// for a minute. Within a region, the client stays with one node.
// Source: docs/design/regions.md#clients.
// Invariant: the data of a confined keyspace goes only to nodes that have named one of its regions.

import { ShoalError } from '../errors.js';
import { Call } from '../http/call.js';
import { cheapest, countOf } from '../http/transport.js';
import { originsOf } from '../http/urls.js';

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

export class ServerRoutes {
  #transport;
  #options;
  // Whether the application or a node has named a region; `undefined` until a node has responded.
  #areNamed;
  // The nodes, with the one that has failed last at the end.
  #order;
  // By node: its `region`, and its round trip in `ms`.
  #measured = new Map();
  // By node: the region of its latest response.
  #responded = new Map();
  #ranking;
  #leftUntil = new Map();
  #checkAt = 0;

  constructor(transport, nodes, { region, failover = true }) {
    if (region != null && !/^[a-z0-9_-]{1,64}$/.test(region))
      throw new ShoalError('config', `invalid region ${region}: use 1 to 64 of a-z 0-9 _ -`);
    this.urls = urlsOf(nodes);
    this.#transport = transport;
    // Other URLs than shoal:// may be proxies, which the client must not pass.
    this.#options = { region, failover, mayFindNodes: `${nodes}`.startsWith('shoal://') };
    this.#areNamed = region ? true : undefined;
    this.#ranking = region ? [region] : [];
    const first = Math.floor(Math.random() * this.urls.length);
    this.#order = new Set([...this.urls.slice(first), ...this.urls]);
  }

  regionOf = (node) => this.#measured.get(node)?.region;
  // Returns the region that serves a URL now. A load balancer can change it.
  serving = (node) => this.#responded.get(node) ?? this.regionOf(node);

  async locate({ keyspaces = [], isUrgent }, call) {
    if (!isUrgent) await this.#learn(keyspaces, call);
    return { count: this.urls.length, choose: (failed) => this.#choose(keyspaces, failed) };
  }

  heard(node, headers) {
    this.#responded.set(node, headers.get('shoal-region'));
    this.#areNamed ||= headers.has('shoal-region');
  }

  failed(node, { code, problem }, { keyspaces = [] }) {
    this.#demote(node);
    if (code !== 'wrong_region') return;

    // A keyspace has moved. The next call fetches its settings. Further attempts follow it, unless
    // they carry the data of another one.
    const { settings } = this.#transport;
    this.#areNamed = true;
    const moved = keyspaces.length === 1 && { regions: problem.regions, confined: true };
    for (const name of keyspaces) settings.set(name, { ...settings.get(name), ...moved, until: 0 });
  }

  served(node, failed) {
    for (const other of failed.filter((one) => one !== node)) {
      this.#demote(other);
      if ([undefined, this.regionOf(node)].includes(this.regionOf(other))) continue;
      this.#leave(this.regionOf(other));
      this.#leftUntil.delete(this.regionOf(node));
    }
  }

  #choose(keyspaces, failed) {
    const all = keyspaces.map((name) => this.#transport.settings.get(name) ?? {});
    const areas = this.#areNamed
      ? all.map((settings) => this.#allowed(settings)).filter(Boolean)
      : [];
    const usable = [...this.#order].filter((node) =>
      areas.every((area) => area.includes(this.regionOf(node))),
    );
    if (usable.length === 0) {
      const wanted = areas.map((area) => area.join(' or ')).join(', and in ');
      throw new ShoalError(
        this.#knowsAll() ? 'wrong_region' : 'offline',
        `none of the client's URLs leads to a node in ${wanted}`,
      );
    }

    return cheapest(usable, (node) => {
      const region = this.regionOf(node);
      const rounds = Math.floor(countOf(region, failed.map(this.regionOf)) / FAILURES_MAX);
      return [
        countOf(node, failed),
        rounds,
        !all[0]?.regions?.includes(region),
        this.#isLeft(region),
        [...this.#ranking, region].indexOf(region),
      ];
    });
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
  async #learn(keyspaces, call) {
    const transport = this.#transport;
    if (keyspaces[0] && this.#areNamed === undefined)
      await transport.settingsOf(keyspaces[0], call);
    if (!this.#areNamed) return;

    const isDue = () => this.#checkAt <= performance.now();
    if (isDue()) await transport.turns.take('regions', call, () => isDue() && this.#check(call));
    for (const name of keyspaces) {
      const { confined, regions } = await transport.settingsOf(name, call);
      const isMissing = () => confined && this.#options.mayFindNodes && !this.#reaches(regions);
      if (isMissing())
        await transport.turns.take('urls', call, () => isMissing() && this.#findNodes(name, call));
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
        (responses) => responses.some((one) => one?.ok) || this.#leave(region),
      );
    }
    await this.#measureAll(call, this.#checkAt ? 0 : MEASURE_MS);
    this.#checkAt = performance.now() + CHECK_MS;
  }

  // Adds the nodes of a confined keyspace. Other nodes name them when they refuse a listing, which
  // carries no data.
  async #findNodes(keyspace, call) {
    const listing = { method: 'GET', path: `data/${encodeURIComponent(keyspace)}/?limit=1` };
    const hosts = await this.#transport.request(listing, call).then(
      () => [],
      (error) => error?.problem?.addresses ?? [],
    );
    this.urls = [...new Set([...this.urls, ...originsOf(hosts.map((host) => `shoal://${host}`))])];
    this.#order = new Set([...this.#order, ...this.urls]);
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
      const region = (await this.#ask(node, 'healthz'))?.headers.get('shoal-region');
      if (!region) return;
      this.#measured.set(node, { region, ms: performance.now() - began });
    }
  }

  #ask = (node, path) =>
    this.#transport.exchange(new URL(`${node}/${path}`), {}, new Call(MEASURE_MS)).then(
      ({ response }) => response,
      () => {},
    );
  #demote = (node) => this.#order.delete(node) && this.#order.add(node);
  #leave = (region) => this.#leftUntil.set(region, performance.now() + RETURN_MS);
  #isLeft = (region) => performance.now() < this.#leftUntil.get(region);
  #reaches = (area) => this.urls.some((node) => area.includes(this.regionOf(node)));
  #knowsAll = () => this.#measured.size === this.urls.length;
}

function urlsOf(nodes) {
  try {
    const texts = [nodes].flat().map((one) => `${one}`.trim());
    const urls = texts
      .flatMap((text) => (text.startsWith('shoal://') ? originsOf(text) : text.split(',')))
      .map((text) => new URL(text).href);
    if (urls[0] && urls.every((url) => /^https?:[^?#@]+$/.test(url)))
      return [...new Set(urls.map((url) => url.replace(/\/$/, '')))];
  } catch {
    // A text is no URL.
  }
  throw new ShoalError(
    'config',
    `invalid nodes \`${nodes}\`: give one shoal:// URL, or some of the form http://HOST:PORT or https://HOST:PORT`,
  );
}
