// The latest writes of a client, which it must still read after a move to another region.
//
// A write is acknowledged in one region, and reaches the others later. So a get names the context
// of the client's last write to its key, and the node waits until it has that. By address, a write
// has its `context`, the time `until` which it counts, and the `regions` that are known to have it.
// Old writes are *forgotten*. A region that may lack one of those is read at the level `each`,
// which asks all regions.
// A cluster without regions leaves this empty. Source: docs/design/regions.md#clients.

import { errorOf, keyspaceOf } from '../http/transport.js';
import { KEEP_MS, isTooHigh, readAtEach, staleError } from '../replica/own-writes.js';
import { stringify } from '../values/json.js';

const KEYS_MAX = 10_000;
// Keys in one batch of the reads that bring writes to another region.
const REPAIRED_KEYS_MAX = 250;

export class OwnWrites {
  #writes = new Map();
  // By region: when the last write that it has acknowledged is forgotten.
  #until = new Map();
  // The newest forgotten write for each `keyspace` and set of `regions`.
  #forgotten = new Map();

  // Whether a read that begins now needs no `guard`.
  get isEmpty() {
    return this.#writes.size === 0 && this.#forgotten.size === 0;
  }

  // Remembers an acknowledgement, and forgets a context that is lost. A write that fallback nodes
  // hold is left out, because no read asks those.
  note(at, { code, fallbacks, context }, region) {
    const isWrite = region && fallbacks === 0 && context;
    if (isWrite && this.#writes.get(at)?.regions.has(region) === false)
      this.#evict(this.#writes.get(at));
    if (isWrite || ['context_lost', 'context_invalid', 'context_mismatch'].includes(code))
      this.#writes.delete(at);
    if (!isWrite) return;

    const until = performance.now() + KEEP_MS;
    this.#until.set(region, until);
    this.#writes.set(at, { at, context, until, regions: new Set([region]) });
    if (this.#writes.size > KEYS_MAX) this.#evict(this.#writes.values().next().value);
  }

  // Notes that a quorum read with this context has succeeded in a region.
  fetched(at, context, region) {
    if (context && context === this.contextOf(at)) this.#writes.get(at).regions.add(region);
  }

  contextOf(at) {
    const write = this.#writes.get(at);
    return write?.until > performance.now() ? write.context : undefined;
  }

  forget(keyspace) {
    for (const at of this.#writes.keys())
      if (at.startsWith(`${keyspace}/`)) this.#writes.delete(at);
    for (const [id, write] of this.#forgotten)
      if (write.keyspace === keyspace) this.#forgotten.delete(id);
  }

  // Sends a read to a node of `region`, so that it shows the writes or fails with `stale`. A scan
  // has the `prefixes` of its addresses.
  guard = async (request, region, send) => {
    const now = performance.now();
    for (const write of this.#writes.values()) {
      if (write.until > now) break;
      this.#evict(write);
    }
    const missing = () =>
      [...this.#forgotten].filter(
        ([, { keyspace, regions }]) => request.keyspaces.includes(keyspace) && !regions.has(region),
      );
    if (missing().length === 0 || request.parameters?.level === 'each') {
      if (request.prefixes) await this.#repair(request.prefixes, region, send);
      return send(request);
    }

    try {
      const result = await readAtEach(request, send);
      for (const [id, { until }] of missing()) if (until <= now) this.#forgotten.delete(id);
      return result;
    } catch (error) {
      if (!isTooHigh(error)) throw error;
      for (const [id] of missing()) this.#forgotten.delete(id);
      for (const { at, regions } of this.#writes.values())
        if (request.keyspaces.includes(keyspaceOf(at))) regions.add(region);
      throw staleError();
    }
  };

  #evict({ at, until, regions }) {
    const keyspace = keyspaceOf(at);
    const id = [keyspace, ...[...regions].sort()].join();
    this.#writes.delete(at);
    this.#forgotten.set(id, {
      keyspace,
      regions: new Set(regions),
      until: Math.max(until, this.#forgotten.get(id)?.until ?? 0),
    });
  }

  // Brings the writes whose addresses have one of these prefixes to a region, by reading their keys
  // there with `send`. If one cannot be fetched, the query fails with `stale`, but only once.
  // Otherwise the last writes to a lost region would stop all queries.
  async #repair(prefixes, region, send) {
    const missing = this.#missingIn(region, prefixes);
    const stale = [];
    while (missing.length > 0) {
      const countBefore = missing.length;
      const sent = missing.splice(0, REPAIRED_KEYS_MAX);
      const body = stringify(sent.map(({ at, context }) => ({ at, get: true, context })));
      const read = (results) =>
        sent.map((write, index) => [write, results[index].code && errorOf(results[index])]);
      for (const [write, error] of await send({
        method: 'POST',
        path: 'batch?level=local',
        body,
        read,
      })) {
        if (error) this.note(write.at, error);
        if (['stale', 'context_lost'].includes(error?.code)) stale.push(write);
        else if (!error?.retryable && error?.code !== 'limit') write.regions.add(region);
        else if (missing.push(write) === countBefore) throw error;
      }
    }

    for (const { regions } of stale) regions.add(region);
    if (stale.length > 0) throw staleError();
  }

  #missingIn(region, prefixes) {
    const now = performance.now();
    if ([...this.#until].every(([other, until]) => other === region || until <= now)) return [];
    return [...this.#writes.values()].filter(
      ({ at, until, regions }) =>
        !regions.has(region) && now < until && prefixes.some((one) => at.startsWith(one)),
    );
  }
}
