// Computes `count`, `sum`, `min` and `max`, of rows of this tab or of the pages of nodes.
//
// Shape: a row or a page has a list of *operands* for each aggregate. That of a sum is a `bigint`
// in units of 10^-400, and that of `min` or `max` is a term with its value. A number beyond the
// limit of nodes for sums is `undefined`.
// Source: `protocol/src/document/query/aggregate.rs`.
// Invariant: a sum is rounded once, at the end.

import { ShoalError } from '../errors.js';
import { MARK, parse, stringify } from '../values/json.js';
import { decimalOf, exactValues, members, termOf } from '../values/terms.js';
import { plain } from '../values/views.js';

const DIGITS_MAX = 400;

export function operandsOfRow({ aggregates }, { view }) {
  const shown = plain(view, [], [], exactValues);
  return aggregates.map(({ name, path }) => operandsOf(name, path.reduce(members, [shown]).flat()));
}

export const operandsOfPage = ({ aggregates }, page) =>
  aggregates.map(({ name, text }) =>
    operandsOf(name, [(exactValues.get(page) ?? page)[name][text]]),
  );

function operandsOf(name, values) {
  if (name === 'sum') return values.filter(isNumber).map(scaled);
  const terms = values.map((value) => [value !== null && termOf(value), value]);
  return terms.filter(([term]) => term);
}

export class Totals {
  #aggregates;
  #count = 0;
  #totals;

  constructor({ aggregates }) {
    this.#aggregates = aggregates;
    this.#totals = aggregates.map(({ name }) => (name === 'sum' ? 0n : ['', null]));
  }

  // Adds the operands of `count` rows.
  add(operands, count = 1) {
    this.#count += count;
    this.#totals = this.#aggregates.map(({ name }, at) =>
      operands[at].reduce((total, one) => merged(name, total, one), this.#totals[at]),
    );
    return this;
  }

  // A sum beyond the limit is missing, and `error` says so.
  get result() {
    const result = { count: this.#count, sum: {}, min: {}, max: {} };
    for (const [at, { name, text }] of this.#aggregates.entries()) {
      const total = this.#totals[at];
      const value =
        name === 'sum'
          ? unscaled(total)
          : (isNumber(total[1]) && unscaled(scaled(total[1]))) || total[1];
      if (value === undefined)
        result.error ??= new ShoalError('limit', `limit \`sum_digits\` exceeded by \`${text}\``);
      else result[name] = { ...result[name], [text]: parse(stringify(value)) };
    }
    return result;
  }
}

function merged(name, total, one) {
  if (total === undefined || one === undefined) return;
  if (name === 'sum') return total + one;
  return !total[0] || one[0] < total[0] === (name === 'min') ? one : total;
}

const isNumber = (value) => termOf(value)?.[0] === '\x03';

function scaled(number) {
  const [sign, digits, exponent] = decimalOf(number);
  const zeros = DIGITS_MAX + exponent - digits.length;
  if (zeros >= 0 && exponent <= DIGITS_MAX) return BigInt(sign + digits) * 10n ** BigInt(zeros);
}

// Returns a marked number without an exponent, as nodes write it.
function unscaled(units) {
  if (units === undefined) return;
  const digits = `${units < 0 ? -units : units}`.padStart(DIGITS_MAX + 1, 0);
  const text = `${units < 0 ? '-' : ''}${digits.slice(0, -DIGITS_MAX)}.${digits.slice(-DIGITS_MAX)}`;
  if (digits.length <= 2 * DIGITS_MAX) return MARK + text.replace(/\.0+$/, '');
}
