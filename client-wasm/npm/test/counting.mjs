// Lets 64 callers of one client add to counters for some seconds, and prints the sum that each
// counter must have. server-chaos.test.mjs runs it under faults.

import { Client, Operation, UnknownOutcome } from 'shoal-client/server';

const CALLERS_COUNT = 64;
// Two callers share a counter. With fewer counters, the writes to each would only wait in turn.
const COUNTERS_COUNT = 32;

const shoal = new Client(process.env.SHOAL_URL);
const endAt = performance.now() + 1000 * Number(process.argv[2]);
const counts = {};

// Returns whether the addition has counted.
async function addOne(address) {
  let attempt = shoal.apply(address, Operation.counterAdd(1));
  for (;;) {
    try {
      await attempt;
      return true;
    } catch (error) {
      if (error instanceof UnknownOutcome) attempt = shoal.repeat(error.write);
      else if (error.retryable) return false;
      else throw error;
    }
  }
}

async function keepAdding(_, caller) {
  const address = `app/counters/${caller % COUNTERS_COUNT}`;
  counts[address] ??= 0;
  while (performance.now() < endAt) {
    if (await addOne(address)) counts[address]++;
  }
}

await Promise.all(Array.from({ length: CALLERS_COUNT }, keepAdding));
console.log(JSON.stringify(counts));
