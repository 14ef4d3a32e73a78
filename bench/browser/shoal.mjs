// Shoal as started by `shoal dev`: three nodes, n = 3, r = w = 2, with TLS.

import { Cluster } from '../../client-wasm/npm/test/cluster.mjs';

export class Shoal {
  name = 'Shoal';

  static async start() {
    const cluster = await Cluster.start();
    return Object.assign(new Shoal(), { cluster, page: `${cluster.url()}/shoal/demo/blank.html` });
  }

  // Writes documents, and replaces existing ones with the same keys.
  async write(documents) {
    const rows = documents.map(({ key, value }) => ({
      collection: 'docs',
      key,
      value: { json: value },
    }));
    await this.cluster.run(['import', 'app'], rows.map((row) => JSON.stringify(row)).join('\n'));
  }

  stop() {
    return this.cluster.stop();
  }

  // The following functions run in the page.

  async first() {
    const began = performance.now();
    const { open } = await import('/shoal/index.js');
    const shoal = open();
    const docs = await shoal.collection('app/docs').loaded();
    const all = docs.live();
    await all.until(() => all.value.complete);
    const { length } = all.value;
    const shown = performance.now() - began;
    // Writes are stored in order. When this one is durable, all earlier ones are, too.
    await shoal.collection('app/marks').flag('kept').enable();
    return { count: length, shown, kept: performance.now() - began };
  }

  async again({ keys, version }) {
    const began = performance.now();
    const { open } = await import('/shoal/index.js');
    const shoal = open();
    const docs = await shoal.collection('app/docs').loaded();
    const all = docs.live();
    await all.until(() => all.value.complete);
    const { length } = all.value;
    const shown = performance.now() - began;
    const changed = keys.map((key) => docs.register(key));
    await docs.until(() => changed.every(({ value }) => value.version === version));
    return { count: length, shown, current: performance.now() - began };
  }

  async operations() {
    const { open } = await import('/shoal/index.js');
    const shoal = open();
    const held = await shoal.collection('app/held').loaded();
    const distant = shoal.collection('app/distant', { keep: false });
    globalThis.operations = {
      keep: (key, value) => held.register(key).put(value),
      write: (key, value) => distant.register(key).put(value).acked,
      read: (key) => distant.register(key).get(),
    };
  }
}
