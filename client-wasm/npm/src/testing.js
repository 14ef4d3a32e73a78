// The sandbox for the tests of applications: replicas in memory, connected to a node in memory. No
// port is opened.
//
// Shape: the node is `client-wasm/src/sandbox.rs`, and its links can be cut. Everything else is the
// ordinary client.

import { ShoalError } from './errors.js';
import { load } from './module.js';
import { Shoal } from './page/shoal.js';
import { PAGE_ROWS, Query } from './query/query.js';
import { Totals, operandsOfRow } from './query/totals.js';
import { Link } from './replica/link.js';
import { MemoryStore } from './replica/store.js';
import init, { Sandbox } from './sandbox.js';
import { Reading, projectionOf, rowOf } from './values/views.js';

// How long a client waits for a change before the node responds that there was none.
const WATCH_WAIT_MS = 10_000;

export async function sandbox({
  replicas = 2,
  lww = [],
  deleteWins = ['docs'],
  wasm,
  module,
} = {}) {
  await Promise.all([
    load(wasm),
    init(module === undefined ? undefined : { module_or_path: module }),
  ]);
  const node = new Node(new Sandbox(lww, deleteWins));
  const all = Array.from({ length: replicas }, (_, number) =>
    replica(node, `replica ${number + 1}`),
  );
  const close = () => {
    for (const { shoal } of opened) shoal.close({ force: true });
    node.stop();
  };
  const opened = await Promise.all(all);
  return { replicas: opened.map(({ shoal }) => shoal), close };
}

async function replica(node, name) {
  const line = { isCut: false, link: null };
  const dial = async () => {
    if (line.isCut) throw new ShoalError('offline', 'the sandbox is offline');
    return (line.link = node.connect());
  };
  const query = async (...about) => {
    if (line.isCut) throw new ShoalError('offline', 'the sandbox is offline');
    return node.query(...about);
  };
  const shoal = new Shoal(
    name,
    { dial, query, urls: [], token: async () => {} },
    new MemoryStore(),
  );
  shoal.offline = async () => {
    line.isCut = true;
    line.link?.cut();
    await shoal.until(() => shoal.status.state !== 'online');
  };
  shoal.online = async () => {
    line.isCut = false;
    await shoal.until(() => shoal.status.state === 'online');
  };
  await shoal.online();
  return { shoal };
}

// The node, and its connections by number.
class Node {
  #sandbox;
  #links = new Map();
  #timer;

  constructor(sandbox) {
    this.#sandbox = sandbox;
    this.#timer = setInterval(() => {
      sandbox.lapse();
      this.#deliver();
    }, WATCH_WAIT_MS);
    this.#timer.unref?.();
  }

  connect() {
    const number = this.#sandbox.open();
    const close = () => {
      this.#links.delete(number);
      this.#sandbox.close(number);
    };
    const send = (bytes) => {
      if (!this.#sandbox.received(number, bytes, Date.now())) return link.cut();
      this.#deliver();
    };
    const link = new Link('sandbox', 'memory', send, close);
    link.cut = () => {
      close();
      link.ended();
    };
    this.#links.set(number, link);
    return link;
  }

  // Responds to a query as the JSON API does. Without `scope`, it reads all collections.
  query(keyspace, scope, { count, ...form }) {
    const query = new Query(form);
    const all = this.#sandbox
      .readings(keyspace, Date.now())
      .filter(([collection]) => !scope || collection === scope);
    const matches = all.flatMap(([collection, key, ...reported]) => {
      const reading = new Reading(reported);
      const match = query.match(collection, key, reading);
      return match ? [{ ...match, collection, reading }] : [];
    });
    const page = { complete: true, index: null, examined: all.length };
    if (count) {
      const { result } = matches.reduce(
        (totals, { reading }) => totals.add(operandsOfRow(query, reading)),
        new Totals(query),
      );
      if (result.error) throw result.error;
      return { ...page, ...result };
    }

    const limit = query.limit ?? PAGE_ROWS;
    const shape = form.select ? projectionOf : rowOf;
    const rows = matches
      .sort(query.compare)
      .slice(0, limit)
      .map(({ collection, key, reading }) => ({
        collection,
        ...shape(key, reading, query.select),
      }));
    return { ...page, rows, cursor: matches[limit] && query.cursor(matches[limit - 1]) };
  }

  stop() {
    clearInterval(this.#timer);
  }

  #deliver() {
    for (const [number, link] of this.#links) {
      const bytes = this.#sandbox.take(number);
      if (bytes.length > 0) queueMicrotask(() => link.received(bytes));
    }
  }
}
