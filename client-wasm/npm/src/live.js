// Evaluates queries on the rows of this tab. `shape(key, reading)` returns an element of the result, or nothing.

import { Observable } from './observable.js';
import { rowOf } from './views.js';

function pageOf(query, matches, shape, limit) {
  const valid = matches.filter(({ key, reading }) => shape(key, reading));
  const { rows, cursor } = query.page(valid, limit);
  return { rows: rows.map((_, at) => shape(valid[at].key, valid[at].reading)), cursor };
}

export const select = async (name, rows, query, shape = rowOf) => pageOf(query, query.matches(name, rows.entries()), shape);
export const countOf = async (name, rows, query, shape = rowOf) => query.matches(name, rows.entries()).filter(({ key, reading }) => shape(key, reading)).length;

export class Live extends Observable {
  #rows;
  #name;
  #query;
  // All matches in order and by key, as of the first `#seenCount` of the changes `#seen`.
  #matches;
  #byKey;
  #seen;
  #seenCount;
  #value = [];

  #shape;
  isSettled = true;

  constructor(name, rows, query, shape = rowOf) {
    super();
    this.#shape = shape;
    this.#name = name;
    this.#rows = this.source = rows;
    this.#query = query;
    const subscribe = this.subscribe;
    // Subscribers of the query also listen to the rows of the collection.
    this.subscribe = (listener) => {
      const stops = [subscribe(listener), rows.subscribe(() => this.changed())];
      return () => stops.forEach((stop) => stop());
    };
  }

  get value() {
    const { changes } = this.#rows;
    if (changes !== this.#seen) {
      this.#matches = this.#query.matches(this.#name, this.#rows.entries());
      this.#byKey = null;
    } else if (changes.length === this.#seenCount) {
      return this.#value;
    } else {
      for (const key of new Set(changes.slice(this.#seenCount))) this.#update(key);
    }
    [this.#seen, this.#seenCount] = [changes, changes.length];

    // Return the same array as long as it has the same rows, so that React does not render again.
    const { rows, cursor } = pageOf(this.#query, this.#matches, this.#shape, Infinity);
    const isSame = cursor === this.#value.cursor && rows.length === this.#value.length && rows.every((row, at) => row === this.#value[at]);
    if (!isSame) this.#value = Object.defineProperty(rows, 'cursor', { value: cursor });
    return this.#value;
  }

  getSnapshot = () => this.value;

  #update(key) {
    this.#byKey ??= new Map(this.#matches.map((match) => [match.key, match]));
    const [before, after] = [this.#byKey.get(key), this.#query.match(this.#name, key, this.#rows.get(key))];
    if (before) this.#matches.splice(this.#indexOf(before), 1);
    if (after) this.#matches.splice(this.#indexOf(after), 0, after);
    this.#byKey.set(key, after);
  }

  // Returns the number of matches before this one.
  #indexOf(match) {
    let [low, high] = [0, this.#matches.length];
    while (low < high) {
      const middle = (low + high) >> 1;
      if (this.#query.compare(this.#matches[middle], match) < 0) low = middle + 1;
      else high = middle;
    }
    return low;
  }
}
