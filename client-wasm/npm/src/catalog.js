// Lists keyspaces and collections. The replica knows only what it keeps, so these requests go to a node's JSON API.
// Types and their documentation: index.d.ts.

import { ShoalError } from './errors.js';

export async function keyspaces(options, signal) {
  return request(options, 'keyspaces', signal);
}

export async function collections(options, keyspace, prefix, signal) {
  const all = { collections: [], complete: true };
  const query = new URLSearchParams({ prefix, limit: 1000 });
  for (;;) {
    const page = await request(options, `keyspaces/${encodeURIComponent(keyspace)}/collections?${query}`, signal);
    all.collections.push(...page.collections);
    all.complete &&= page.complete;
    if (!page.cursor) return all;
    query.set('cursor', page.cursor);
  }
}

// Asks one node after the other, until one responds or refuses for good.
async function request({ urls, token }, path, signal) {
  const text = await token();
  const headers = text ? { authorization: `Bearer ${text}` } : {};
  let error = new ShoalError('offline', 'no node responds');
  for (const url of urls) {
    const within = AbortSignal.any([AbortSignal.timeout(RESPONSE_TIMEOUT_MS), ...(signal ? [signal] : [])]);
    const response = await fetch(new URL(`/v1/${path}`, url), { headers, signal: within }).catch(() => {});
    const body = await response?.json().catch(() => {});
    signal?.throwIfAborted();
    if (body && response.ok) return body;
    if (body?.code) error = new ShoalError(body.code, body.detail);
    if (!error.retryable) break;
  }
  throw error;
}

// Longer than the deadline of a request at a node.
const RESPONSE_TIMEOUT_MS = 15_000;
