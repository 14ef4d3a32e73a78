// Sums the additions to a counter, apart from those that written numbers include.
//
// Shape: each writer has a cell with its running totals, and with the parts of them that a reset
// has taken away. A written number lists the totals that it includes in the form of such resets.
// Tombstone GC replaces the cells of old writers by one for a span of days, but not everywhere at
// once. So all cells in such a span are compared as one.
// Invariant: the results are those of `Counter::beyond_floors` in
// `protocol/src/crdt/object/counter/sum.rs`. `test/object.test.mjs` compares them.

/**
 * @typedef {object} Cell
 * @property {number} index The position of its actor in the object's table.
 * @property {bigint} added
 * @property {bigint} subtracted
 * @property {bigint} addedReset
 * @property {bigint} subtractedReset
 * @property {bigint} date The timestamp of the latest addition.
 */

/** @typedef {{ since: number, through: number }} Span */

/**
 * Returns the sum of the additions that count, or `undefined` if there are none.
 *
 * @param {Cell[]} cells
 * @param {number} cutoff Cells from before this time have expired.
 * @param {Cell[][]} included What each of the numbers includes.
 * @param {() => bigint[]} actors Reads the object's table of actors.
 * @returns {bigint | undefined}
 */
export function sumOf(cells, cutoff, included, actors) {
  let sum;
  for (const cell of included.length > 0 ? withResets(cells, included, actors()) : cells) {
    if (!isLive(cell) || cell.date >> 16n < cutoff) continue;
    sum = (sum ?? 0n) + beyond(cell.added, cell.addedReset);
    sum -= beyond(cell.subtracted, cell.subtractedReset);
  }
  return sum;
}

/**
 * Returns the cells as if all that is `included` had been reset.
 *
 * @param {Cell[]} cells
 * @param {Cell[][]} included
 * @param {bigint[]} actors
 * @returns {Iterable<Cell>}
 */
function withResets(cells, included, actors) {
  const spans = [cells, ...included].flat().flatMap((cell) => spanOf(actors[cell.index]) ?? []);
  spans.sort((a, b) => b.through - a.through || a.since - b.since);

  const groups = grouped(cells, spans, actors);
  for (const floors of included) {
    for (const [key, floor] of grouped(floors, spans, actors)) {
      const group = groups.get(key);
      if (!group) continue;
      group.addedReset = max(group.addedReset, floor.addedReset);
      group.subtractedReset = max(group.subtractedReset, floor.subtractedReset);
    }
  }
  return groups.values();
}

/**
 * Returns one cell for each span that has any, and a copy of each other cell.
 *
 * @param {Cell[]} cells
 * @param {Span[]} spans The latest and widest first.
 * @param {bigint[]} actors
 * @returns {Map<Span | number, Cell>}
 */
function grouped(cells, spans, actors) {
  const groups = new Map();
  for (const cell of cells) {
    const day = lastDay(actors[cell.index]);
    const key = spans.find(({ since, through }) => since <= day && day <= through) ?? cell.index;
    const group = groups.get(key) ?? { ...cell, ...NOTHING };
    // A reset proves the total that it has seen.
    group.added += max(cell.added, cell.addedReset);
    group.subtracted += max(cell.subtracted, cell.subtractedReset);
    group.addedReset += cell.addedReset;
    group.subtractedReset += cell.subtractedReset;
    if (isLive(cell)) group.date = max(group.date, cell.date);
    groups.set(key, group);
  }
  return groups;
}

/**
 * Returns the days of a sum, or `undefined` for any other actor (docs/formats/object.md).
 *
 * @param {bigint} actor
 * @returns {Span | undefined}
 */
function spanOf(actor) {
  if (actor >> 32n !== 1n) return undefined;
  return { since: Number(actor & 0xffffn), through: Number((actor >> 16n) & 0xffffn) };
}

/**
 * Returns the day on which an actor ends (docs/formats/object.md).
 *
 * @param {bigint} actor
 */
function lastDay(actor) {
  const day = Number((actor >> 48n) & 0x7fffn);
  if (actor >> 63n) return day + SESSION_REPEAT_DAYS;
  return Math.max(1, spanOf(actor)?.through ?? ((actor & 0xffn) === NODE_ACTOR_BYTE ? day : 0));
}

/** @param {Cell} cell */
const isLive = (cell) => cell.added > cell.addedReset || cell.subtracted > cell.subtractedReset;

/** @type {(total: bigint, reset: bigint) => bigint} */
const beyond = (total, reset) => max(total - reset, 0n);

/** @type {(a: bigint, b: bigint) => bigint} */
const max = (a, b) => (a > b ? a : b);

const NOTHING = { added: 0n, subtracted: 0n, addedReset: 0n, subtractedReset: 0n, date: 0n };
const SESSION_REPEAT_DAYS = 7;
const NODE_ACTOR_BYTE = 0xdan;
