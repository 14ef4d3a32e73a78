// A Node.js application that gets and puts through one driver. bench/applications.py starts it.
//
// Shape: that of main.py. It also takes the order `fill`, which writes each key once.
// Invariant: a call without success counts as an error, not as an operation.

import { createInterface } from 'node:readline';
import { setImmediate } from 'node:timers/promises';

import { DRIVERS } from './drivers.mjs';

// The share of puts in each mix of `shoal bench` that is used here.
const PUT_SHARES = { get: 0, a: 0.5, put: 1 };

// Chooses the calls of a phase, and collects their results.
class Phase {
  latencies = [];
  errors = 0;
  lastError = null;

  constructor(settings, order) {
    this.keys = Array.from({ length: settings.keys }, (_, number) => keyOf(number));
    this.value = { text: 'x'.repeat(Math.max(0, settings.value_bytes - '{"text":""}'.length)) };
    this.putShare = PUT_SHARES[order.mix];
    this.beganCpu = process.cpuUsage();
    this.began = performance.now();
    this.end = this.began + 1000 * order.seconds;
  }

  printResults() {
    const seconds = (performance.now() - this.began) / 1000;
    const cpu = process.cpuUsage(this.beganCpu);
    const count = this.latencies.length;
    const latencies = count > 0 ? Float64Array.from(this.latencies).sort() : [0];
    const results = {
      count,
      errors: this.errors,
      last_error: this.lastError,
      ops_per_s: count / seconds,
      client_cpu_us_per_op: (cpu.user + cpu.system) / Math.max(count, 1),
      latency_us: { p50: 1000 * latencies[Math.floor(count / 2)], max: 1000 * latencies.at(-1) },
    };
    console.log(JSON.stringify(results));
  }
}

function keyOf(number) {
  return `application-${String(number).padStart(8, '0')}`;
}

async function caller(driver, phase) {
  for (let began = performance.now(); began < phase.end; began = performance.now()) {
    const key = phase.keys[Math.floor(Math.random() * phase.keys.length)];
    try {
      if (Math.random() < phase.putShare) {
        await driver.put(key, phase.value);
      } else {
        check(await driver.get(key), phase.value);
      }
      phase.latencies.push(performance.now() - began);
    } catch (error) {
      phase.errors += 1;
      phase.lastError = String(error);
      // A call that fails without waiting would keep the other callers from running.
      await setImmediate();
    }
  }
}

function check(value, expected) {
  if (value?.text !== expected.text) throw new Error(`a get returned ${JSON.stringify(value)}`);
}

// An error ends the process, because later gets would miss the key.
async function filler(driver, phase) {
  while (phase.keys.length > 0) await driver.put(phase.keys.pop(), phase.value);
}

const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
const settings = JSON.parse((await lines.next()).value);
const driver = await DRIVERS[settings.driver](settings);

for await (const line of lines) {
  const order = JSON.parse(line);
  const phase = new Phase(settings, order);
  const work = order.mix === 'fill' ? filler : caller;
  await Promise.all(Array.from({ length: order.callers }, () => work(driver, phase)));
  phase.printResults();
}
// The open connections would keep the process alive.
process.exit();
