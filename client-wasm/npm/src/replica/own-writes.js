// Lets the reads of all tabs show this browser's writes after a move to another region.
//
// A write at the level `local` reaches other regions only later. So the leading tab notes when each
// region last took writes. In any other region, tabs then read at the level `each`, which asks all
// regions. That ends for a keyspace when the noted time is *settled*: it is so long ago that the
// writes have arrived, or the application was told that they may be missing. A cluster with one
// region notes nothing. Source: docs/design/regions.md#clients.

import { ShoalError } from '../errors.js';

// Anti-entropy has delivered a write by then, unless a region is unreachable.
export const KEEP_MS = 600_000;

// Whether a read may have this error only because of the level `each`.
export const isTooHigh = (error) =>
  ['unavailable', 'needs_index', 'bad_query'].includes(error?.code);
export const staleError = () =>
  new ShoalError(
    'stale',
    'this region may lack some writes of this client; repeat the call to read without them',
  );

// Resolves to the result of `read`, which has the level `each`, if `region` may lack writes, and
// else to nothing. If that read is impossible, it fails with `stale` once. `written` and `settled`
// return a record that all tabs share, after adding their argument to it.
export async function readAgain({ written, settled }, keyspace, region, read) {
  const unsettled = Object.entries(written()).filter(
    ([other, at]) => other !== region && settled()[[keyspace, other]] !== at,
  );
  const settle = (before) => {
    for (const [other, at] of unsettled) if (at < before) settled({ [[keyspace, other]]: at });
  };
  if (unsettled.length === 0) return;
  try {
    const result = await read();
    settle(Date.now() - KEEP_MS);
    return result;
  } catch (error) {
    if (!isTooHigh(error)) throw error;
    settle(Infinity);
    throw staleError();
  }
}

// Returns the counterpart of `OwnWrites` (`server/own-writes.js`) for the HTTP requests of a page.
// These share the record with the replica and the other tabs. It has no keys.
export function pageWrites({ own, onWrite }) {
  const nothing = () => {};
  const note = (at, { acks }, region) => acks && region && onWrite(region);
  const guard = async (request, node, send) => {
    let region;
    let result = await send({
      ...request,
      read: (body, headers) => {
        region = headers.get('shoal-region');
        return request.read(body, headers);
      },
    });
    for (const keyspace of new Set(request.keyspaces))
      await readAgain(
        own,
        keyspace,
        region,
        async () => (result = await readAtEach(request, send)),
      );
    return result;
  };
  return { note, guard, fetched: nothing, contextOf: nothing, forget: nothing };
}

export async function readAtEach(request, send) {
  const result = await send({ ...request, parameters: { ...request.parameters, level: 'each' } });
  if (request.path === 'batch' && result.some(isTooHigh)) throw result.find(isTooHigh);
  return result;
}
