// Requests to a node's JSON API, for what the replica does not keep: groups, and queries of other rows.
// Types and their documentation: index.d.ts.

import { ShoalError } from '../errors.js';
import { PAGE_ROWS, Query } from '../query/query.js';
import { Totals, operandsOfPage } from '../query/totals.js';
import { noteDigits, parseWithDigits } from '../values/digits.js';
import { stringify } from '../values/json.js';
import { exactValues } from '../values/terms.js';

// Returns the origins that the option `nodes` names. `fetch` cannot check the pin of a `shoal://` URL, so the platform verifies
// those nodes, except on this machine.
export const originsOf = (nodes) =>
  [nodes].flat().filter(Boolean).flatMap((url) => /^shoal:\/\/([^/?]*)/.exec(url)?.[1].split(',').map(urlOf) ?? url).map((url) => new URL(url).origin);
const urlOf = (host) => `http${/^(localhost|127(\.\d+){3}|\[::1])(:\d+)?$/.test(host) ? '' : 's'}://${host}${/:\d+$/.test(host) ? '' : ':7400'}`;

// Returns one page of a query, joined from as many as the nodes need to fill it. `ask(body, signal)` gets one of those.
// `convert` makes a result of a row, or leaves it out. `digits` gets the rows that have long numbers.
export async function find(ask, query, signal, convert, digits) {
  const limit = new Query(query).limit ?? PAGE_ROWS;
  const all = { rows: [], cursor: query?.cursor, complete: true, index: null, examined: 0, fromCache: false };
  do {
    const page = await ask({ ...query, cursor: all.cursor, limit: Math.min(limit - all.rows.length, PAGE_ROWS_MAX) }, signal);
    for (const { key, value } of (digits && exactValues.get(page)?.rows) ?? []) noteDigits(digits, key, value);
    all.rows.push(...page.rows.map(convert).filter(Boolean));
    all.cursor = page.cursor;
    all.complete &&= page.complete;
    all.index = page.index;
    all.examined += page.examined;
  } while (all.cursor && all.rows.length < limit);
  return all;
}

// Returns the totals of all pages.
export async function aggregate(ask, query, signal) {
  const checked = new Query(query);
  for (let totals = new Totals(checked), cursor = query?.cursor; ; ) {
    const page = await ask({ ...query, cursor, limit: PAGE_ROWS_MAX, count: true }, signal);
    if (!page.complete) throw new ShoalError('limit', 'a row is too large');
    totals.add(operandsOfPage(checked, page), page.count);
    cursor = page.cursor;
    if (!cursor) return totals;
  }
}

// Returns the path of a URL with these parts.
export function pathOf(...parts) {
  if (parts.some((part) => /^\.\.?$/.test(part))) throw new ShoalError('bad_request', 'a URL cannot have the parts `.` and `..`');
  return parts.map(encodeURIComponent).join('/');
}

// Sends a request. If the nodes name a delay, waits that long and repeats it.
export async function request(options, path, signal, ...rest) {
  for (const deadline = performance.now() + RESPONSE_TIMEOUT_MS; ; ) {
    try {
      return await askEach(options, path, signal, ...rest);
    } catch (error) {
      // Clients that were refused together should not return together.
      const ms = error?.problem?.retry_after_ms + 100 * Math.random();
      if (!(performance.now() + ms < deadline)) throw error;
      await new Promise((done) => setTimeout(done, ms));
    }
  }
}

// Asks one node after the other, until one responds or refuses for good. That one moves to the front of `urls`.
// `route` has the nodes to ask, if not all. `onServed` gets the URL and the region of the node that succeeds.
async function askEach({ urls, token, route = urls, onServed }, path, signal, method, content, more) {
  const text = await token();
  const headers = { ...more, ...(text && { authorization: `Bearer ${text}` }) };
  let error = new ShoalError('offline', 'no node responds');
  for (const url of [...route]) {
    const within = AbortSignal.any([AbortSignal.timeout(RESPONSE_TIMEOUT_MS), ...(signal ? [signal] : [])]);
    const response = await fetch(new URL(`/v1/${path}`, url), { method, headers, body: stringify(content), signal: within }).catch(() => {});
    const body = await response?.text().then(parseWithDigits).catch(() => {});
    signal?.throwIfAborted();
    if (response?.status === 204) return;
    if (body && urls.includes(url)) urls.unshift(...urls.splice(urls.indexOf(url), 1));
    if (body && response.ok) return onServed?.(url, response.headers.get('shoal-region')), body;
    if (body?.code) error = new ShoalError(body.code, body.detail, body);
    if (!error.retryable || body?.quota === 'rate') break;
  }
  throw error;
}

// Longer than the deadline of a request at a node.
const RESPONSE_TIMEOUT_MS = 15_000;
// Most rows that a node returns or counts at once.
const PAGE_ROWS_MAX = 10_000;
