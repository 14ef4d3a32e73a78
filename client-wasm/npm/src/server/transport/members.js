// The nodes of a client with a `shoal://` URL: the given addresses, and one of each further member.
//
// Shape: `/shoal.json` lists the members, and names the responding node first. Only the members of
// the regions that the URL leads to are added, and those of a confined keyspace.
// Invariants: the given addresses are always kept. A learned one is used only after the expected
// node has responded there over TLS, so no token goes to a server that nothing vouches for.
// Source: docs/formats/web.md; docs/design/requests.md#python-and-javascript.

import { normalize } from './cluster-url.js';

const REFRESH_MS = 60_000;
// The pause after a refresh at which no node has responded.
const RETRY_MS = 10_000;
// A refresh begins this long after the call that finds it due, so a short script ends without one.
// Node.js cannot end while it opens a connection, and a member's address may be unreachable.
const DELAY_MS = 1000;

export class Members {
  #given;
  #ask;
  #onChange;
  // By URL: the name of the node that has responded there.
  #names = new Map();
  // By the name of a node: its URL.
  #learned = new Map();
  #regions = new Set();
  #refreshAt = 0;
  #refreshing;

  // `ask(url, path)` resolves to `{ response, text }`, or to nothing. `onChange` gets all URLs.
  constructor(given, ask, onChange) {
    this.#given = given;
    this.#ask = ask;
    this.#onChange = onChange;
  }

  // Calls begin the refreshes, so an idle client has no timer.
  refreshIfDue() {
    const now = performance.now();
    if (now < this.#refreshAt) return;
    this.#refreshAt = now + RETRY_MS;
    setTimeout(() => this.#refresh(), DELAY_MS).unref?.();
  }

  // Resolves when the members of these regions have been looked for.
  async addRegions(regions) {
    for (const region of regions) this.#regions.add(region);
    // A refresh that has begun may have left them out.
    await this.#refreshing;
    await this.#refresh();
  }

  #refresh() {
    this.#refreshing ??= this.#learn().finally(() => (this.#refreshing = undefined));
    return this.#refreshing;
  }

  async #learn() {
    // Each given address is asked, because only its node knows that this address is its own.
    const documents = await Promise.all(this.#given.map((url) => this.#identify(url)));
    const document = documents.find(Boolean) ?? (await this.#askLearned());
    this.#refreshAt = performance.now() + (document ? REFRESH_MS : RETRY_MS);
    if (!document) return;

    const givenNames = new Set(this.#names.values());
    const wanted = document.nodes.filter(
      ({ name, region }) => !givenNames.has(name) && this.#regions.has(region),
    );
    // A node is forgotten if it has left, or has another address now.
    for (const [name, url] of this.#learned) {
      const isCurrent = wanted.some((member) => member.name === name && member.urls.includes(url));
      if (!isCurrent) this.#learned.delete(name);
    }
    this.#publish();

    const missing = wanted.filter(({ name, alive }) => alive && !this.#learned.has(name));
    await Promise.all(missing.map((member) => this.#find(member, document.cluster)));
  }

  async #identify(url) {
    const document = await this.#describe(url);
    if (!document) return undefined;
    this.#names.set(url, document.nodes[0].name);
    this.#regions.add(document.nodes[0].region);
    return document;
  }

  async #askLearned() {
    for (const url of this.#learned.values()) {
      const document = await this.#describe(url);
      if (document) return document;
    }
    return undefined;
  }

  // Some addresses of a member may be unreachable from here, or lead to another node.
  async #find({ name, urls }, cluster) {
    for (const url of urls) {
      const document = await this.#describe(url);
      if (!document || document.cluster !== cluster || document.nodes[0].name !== name) continue;
      this.#learned.set(name, url);
      return this.#publish();
    }
  }

  #publish() {
    this.#onChange([...new Set([...this.#given, ...this.#learned.values()])]);
  }

  // Resolves to the `cluster` and the `nodes` that a node names; to nothing if it does not.
  async #describe(url) {
    const { text } = (await this.#ask(url, 'shoal.json')) ?? {};
    try {
      const { cluster, nodes } = JSON.parse(text);
      return nodes.length > 0 ? { cluster, nodes: nodes.map(memberOf) } : undefined;
    } catch {
      return undefined;
    }
  }
}

function memberOf({ name, region, alive, websocket }) {
  const urls = websocket.map((url) => normalize(`https://${new URL(url).host}`));
  return { name, region, alive, urls: urls.filter(Boolean) };
}
