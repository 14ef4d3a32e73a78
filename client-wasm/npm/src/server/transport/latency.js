// Smoothed latencies, by the kind of request.
//
// Units: milliseconds. Source: the smoothed round-trip time of TCP, RFC 6298.

import { SMALL_LENGTH_MAX } from '../../http/progress.js';

const SAMPLE_WEIGHT = 1 / 4;

export class Latencies {
  #smoothed = new Map();

  // Returns nothing before the first sample.
  usualMs(kind) {
    return this.#smoothed.get(kind);
  }

  add(kind, ms) {
    const usualMs = this.#smoothed.get(kind) ?? ms;
    this.#smoothed.set(kind, usualMs + SAMPLE_WEIGHT * (ms - usualMs));
  }
}

// Returns a name for the requests whose latencies are comparable.
export function kindOf({ kind, method, path, parameters, body }) {
  let name = kind ?? `${method} ${/^\w*/.exec(path)[0]}`;
  if (body?.length > SMALL_LENGTH_MAX) name = `large ${name}`;
  // A higher level waits for other regions.
  return parameters?.level ? `${name} ${parameters.level}` : name;
}
