// The latest writes of a client, which it must still read after a move to another region.
//
// Shape: by address, a write has its `context`, the time `until` which it counts, and the `regions` that are known to have it.
// A cluster without regions leaves this empty. Source: docs/design/regions.md#clients.

import { ShoalError } from './errors.js';
import { stringify } from './json.js';
import { errorOf } from './server-transport.js';

const KEYS_MAX = 10_000;
const KEEP_MS = 600_000;
// Keys that one request carries to another region.
const CARRIED_KEYS_MAX = 250;

export class OwnWrites {
  #writes = new Map();
  // By region: when the last write that it has acknowledged is forgotten.
  #until = new Map();

  // Remembers an acknowledgement, and forgets a context that is lost. No read asks the fallbacks of a sloppy write.
  note(at, { code, fallbacks, context }, region) {
    const isWrite = region && fallbacks === 0 && context;
    if (isWrite || ['context_lost', 'context_invalid', 'context_mismatch'].includes(code)) this.#writes.delete(at);
    if (!isWrite) return;

    const until = performance.now() + KEEP_MS;
    this.#until.set(region, until);
    this.#writes.set(at, { at, context, until, regions: new Set([region]) });
    if (this.#writes.size > KEYS_MAX) this.#writes.delete(this.#writes.keys().next().value);
  }

  contextOf(at) {
    const write = this.#writes.get(at);
    return write?.until > performance.now() ? write.context : undefined;
  }

  forget(keyspace) {
    for (const at of this.#writes.keys()) if (at.startsWith(`${keyspace}/`)) this.#writes.delete(at);
  }

  // Brings the writes whose addresses have one of these prefixes to a region, by reading their keys there with `send`.
  // Those that cannot be fetched fail one query, or the last writes to a lost region would stop all.
  async carry(prefixes, region, send) {
    const [missing, stale] = [this.#missingIn(region, prefixes), []];
    while (missing.length > 0) {
      const countBefore = missing.length;
      const sent = missing.splice(0, CARRIED_KEYS_MAX);
      const body = stringify(sent.map(({ at, context }) => ({ at, get: true, context })));
      const read = (results) => sent.map((write, index) => [write, results[index].code && errorOf(results[index])]);
      for (const [write, error] of await send({ method: 'POST', path: 'batch?level=local', body, read })) {
        if (error) this.note(write.at, error);
        if (['stale', 'context_lost'].includes(error?.code)) stale.push(write);
        else if (!error?.retryable && error?.code !== 'limit') write.regions.add(region);
        else if (missing.push(write) === countBefore) throw error;
      }
    }

    for (const { regions } of stale) regions.add(region);
    if (stale.length > 0) throw new ShoalError('stale', 'this region lacks some writes of this client; repeat the call to read without them');
  }

  #missingIn(region, prefixes) {
    const now = performance.now();
    if ([...this.#until].every(([other, until]) => other === region || until <= now)) return [];
    return [...this.#writes.values()].filter(({ at, until, regions }) => !regions.has(region) && now < until && prefixes.some((one) => at.startsWith(one)));
  }
}
