// Evaluates queries on the rows of this tab, in slices that let the page respond.
//
// Shape: a live query keeps its first matches in order (top-k), with some to spare. A change costs
// a binary search. The collection is scanned again only when the spare matches are used up.
// `shape(key, reading)` returns an element of the result, or nothing to leave the row out.
// Invariant: after a scan, `#top` has all matches before `#bound`.

import { Derived, Observable, nextTask } from '../observable.js';
import { bisect } from '../values/pages.js';
import { rowOf } from '../values/views.js';
import { PAGE_ROWS } from './query.js';
import { only } from './range.js';
import { Totals, operandsOfRow } from './totals.js';

const SLICE_MS = 8;
// Collections up to this size are scanned in one task, so that they always have their result at
// once.
const AT_ONCE_ROWS = 1000;
const BULK_ROWS = 200;
const SPARE_ROWS = 100;
// Up to this limit, rows are decoded only when they are shown. With a higher one, the scan decodes
// them.
const LAZY_ROWS_MAX = 500;

// Runs the steps of a scan of `rows`.
async function inSlices(rows, steps) {
  let end = rows.exceeds(AT_ONCE_ROWS) ? performance.now() + SLICE_MS : Infinity;
  while (!steps.next().done) {
    if (performance.now() < end) continue;
    await nextTask();
    end = performance.now() + SLICE_MS;
  }
}

// Returns one page of results.
export async function select(name, rows, query, shape) {
  const live = new Live(name, rows, query, shape, PAGE_ROWS);
  await live.until(() => live.isSettled);
  return { rows: [...live.value], cursor: live.value.cursor };
}

export async function totalsOf(name, rows, query) {
  const totals = new Totals(query);
  await inSlices(
    rows,
    rows.scan(query, (key, partial) => {
      // Which of several types a row shows depends on all its fields, so a partial reading serves
      // only a count.
      const reading =
        query.match(name, key, partial) && (query.aggregates[0] ? rows.peek(key) : partial);
      if (reading?.view.length)
        totals.add(query.aggregates[0] ? operandsOfRow(query, reading) : []);
    }),
  );
  return totals;
}

// Follows the count and the aggregates of a query. A change decodes one row, and adds up the
// operands of all matches again.
export function liveTotals(name, rows, query) {
  query.limit = Infinity;
  const live = new Live(name, rows, query, (_, reading) => operandsOfRow(query, reading));
  let matches;
  let result;
  return new Derived(live, () => {
    if (matches === live.value) return result;
    matches = live.value;
    return (result = {
      ...matches.reduce((totals, one) => totals.add(one), new Totals(query)).result,
      complete: matches.complete,
      beyondRange: matches.beyondRange,
    });
  });
}

export class Live extends Observable {
  #name;
  #rows;
  #query;
  #shape;
  #limit;
  #capacity;
  // The matches in order and by key, as of the rows' `#version`.
  #top = [];
  #byKey = new Map();
  #bound;
  #version;
  // The running scan, with the keys that have changed since its start.
  #scan;
  #isOutdated = true;
  #value = [];
  // The keys on which `#value` depends.
  #range;

  constructor(name, rows, query, shape = rowOf, defaultLimit = Infinity) {
    super();
    this.#name = name;
    this.#rows = this.source = rows;
    this.#query = query;
    this.#range = query.range;
    this.#shape = shape;
    this.#limit = query.limit ?? defaultLimit;
    this.#capacity = this.#limit + SPARE_ROWS;
    const subscribe = this.subscribe;
    // Subscribers of the query also listen to the rows of the collection.
    this.subscribe = (listener) => {
      let { version } = rows;
      const pass = () => {
        // Receiving a page of a first sync has already filled this task.
        const isBulk = !rows.isComplete && rows.version - version > BULK_ROWS;
        version = rows.version;
        if (isBulk) nextTask().then(() => this.changed());
        else this.changed();
      };
      const stops = [subscribe(listener), rows.subscribe(pass)];
      return () => stops.forEach((stop) => stop());
    };
  }

  // Whether `value` covers all rows that are here.
  get isSettled() {
    return this.value && !this.#scan;
  }

  get value() {
    if (this.#version !== this.#rows.version) {
      const keys = this.#rows.changesSince(this.#version);
      this.#version = this.#rows.version;
      // Apply the changes one by one. If they are too many, check the present matches, and scan
      // again.
      for (const key of keys ?? [...this.#byKey.keys()]) this.#update(key);
      if (!keys) this.#startScan();
    }
    while (
      this.#isOutdated ||
      this.#value.complete !== this.#isComplete() ||
      this.#value.beyondRange !== this.#isBeyond()
    )
      this.#show();
    return this.#value;
  }

  getSnapshot = () => this.value;

  #isComplete() {
    return this.#rows.has(this.#range) && !this.#scan;
  }

  #isBeyond() {
    return !this.#rows.has(this.#range) && !this.#rows.alwaysKeeps(this.#range);
  }

  // Returns the keys that could change a result. In the order of keys, a full one ends at its last
  // row.
  #rangeOf(shown) {
    const { range, isInKeyOrder, reverse } = this.#query;
    if (!isInKeyOrder || shown.length < this.#limit) return range;
    const [from, to] = only(shown.at(-1).key);
    return reverse ? [from, range[1]] : [range[0], to];
  }

  #update(key) {
    const before = this.#byKey.get(key);
    if (before) this.#remove(this.#indexOf(before));
    this.#scan?.changed.add(key);
    this.#offer(key, this.#rows.peekFields(key, this.#query), true);
  }

  // Adds a row to `#top` if it matches and is good enough. `isKnown`: the match may be shown while
  // a scan runs.
  #offer(key, partial, isKnown) {
    const match = this.#query.match(this.#name, key, partial);
    if (!match || (this.#bound && this.#query.compare(match, this.#bound) >= 0)) return;
    if (this.#limit > LAZY_ROWS_MAX && !this.#rowOf(match)) return;
    match.scan = isKnown ? null : this.#scan;
    this.#top.splice(this.#indexOf(match), 0, match);
    this.#byKey.set(key, match);
    // The worst match is dropped, and no match from there on is kept.
    if (this.#top.length > this.#capacity) this.#bound = this.#remove(this.#capacity);
    this.#isOutdated = true;
  }

  #remove(at) {
    const [match] = this.#top.splice(at, 1);
    this.#byKey.delete(match.key);
    this.#isOutdated = true;
    return match;
  }

  #indexOf(match) {
    return bisect(this.#top, (other) => this.#query.compare(other, match) < 0);
  }

  #rowOf(match) {
    const reading = match.row ? null : this.#rows.get(match.key);
    return reading?.view.length ? (match.row = this.#shape(match.key, reading)) : match.row;
  }

  #startScan() {
    this.#bound = null;
    inSlices(this.#rows, this.#steps((this.#scan = { changed: new Set() })));
    if (this.#scan) this.#scan.isSliced = true;
  }

  *#steps(scan) {
    const visit = (key, partial) =>
      scan.changed.has(key) || this.#byKey.has(key) || this.#offer(key, partial);
    for (const step of this.#rows.scan(this.#query, visit, () => this.#bound)) {
      yield step;
      if (this.#scan !== scan) return;
    }
    this.#scan = null;
    this.#isOutdated = true;
    if (scan.isSliced) this.changed();
  }

  #show() {
    const shown = [];
    let hasLeftOut = false;
    for (let at = 0; at < this.#top.length && shown.length <= this.#limit; at++) {
      const match = this.#top[at];
      // A later slice may find better matches, and the result must not flicker.
      if (this.#scan && match.scan === this.#scan) continue;
      if (this.#rowOf(match)) shown.push(match);
      else hasLeftOut = true;
    }
    this.#isOutdated = false;
    // The spare matches are used up, and there are more beyond `#bound`. Scan again.
    if (shown.length <= this.#limit && this.#bound && !this.#scan) {
      // Rows that are left out take up capacity.
      if (hasLeftOut) this.#capacity = Math.max(this.#capacity, 2 * this.#top.length);
      this.#isOutdated = true;
      return this.#startScan();
    }

    // Keep the same array as long as it has the same rows, so that React does not render again.
    const cursor =
      shown.length > this.#limit ? (shown.pop(), this.#query.cursor(shown.at(-1))) : undefined;
    const before = this.#value;
    this.#range = this.#rangeOf(shown);
    const complete = this.#isComplete();
    const beyondRange = this.#isBeyond();
    const rows = shown.map(({ row }) => row);
    const isSame =
      cursor === before.cursor &&
      complete === before.complete &&
      beyondRange === before.beyondRange &&
      rows.length === before.length &&
      rows.every((row, at) => row === before[at]);
    if (!isSame)
      this.#value = Object.defineProperties(rows, {
        cursor: { value: cursor },
        complete: { value: complete },
        beyondRange: { value: beyondRange },
      });
  }
}
