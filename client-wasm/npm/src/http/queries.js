// Joins the responses of nodes to a query, for rows that the replica does not keep.
// Types and their documentation: index.d.ts.

import { ShoalError } from '../errors.js';
import { PAGE_ROWS, Query } from '../query/query.js';
import { Totals, operandsOfPage } from '../query/totals.js';
import { noteDigits } from '../values/digits.js';
import { exactValues } from '../values/terms.js';

// Returns one page of a query, joined from as many as the nodes need to fill it.
// `ask(body, signal)` gets one of those. `convert` makes a result of a row, or leaves it out.
// `digits` gets the rows that have long numbers.
export async function find(ask, query, signal, convert, digits) {
  const limit = new Query(query).limit ?? PAGE_ROWS;
  const all = {
    rows: [],
    cursor: query?.cursor,
    complete: true,
    index: null,
    examined: 0,
    fromCache: false,
  };
  do {
    const page = await ask(
      { ...query, cursor: all.cursor, limit: Math.min(limit - all.rows.length, PAGE_ROWS_MAX) },
      signal,
    );
    for (const { key, value } of (digits && exactValues.get(page)?.rows) ?? [])
      noteDigits(digits, key, value);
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
  const totals = new Totals(checked);
  for (let cursor = query?.cursor; ;) {
    const page = await ask({ ...query, cursor, limit: PAGE_ROWS_MAX, count: true }, signal);
    if (!page.complete) throw new ShoalError('limit', 'a row is too large');
    totals.add(operandsOfPage(checked, page), page.count);
    cursor = page.cursor;
    if (!cursor) return totals;
  }
}

// Most rows that a node returns or counts at once.
const PAGE_ROWS_MAX = 10_000;
