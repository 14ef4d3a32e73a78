// Errors with their codes. `retryable`: the same call may succeed later.

const RETRYABLE = new Set([
  'offline',
  'unavailable',
  'timeout',
  'overloaded',
  'not_serving',
  'not_available_offline',
  'unknown',
  'no_token',
  'stale',
  'wrong_region',
]);

export class ShoalError extends Error {
  constructor(code, message, problem = fieldsOf(message)) {
    super(message);
    this.name = 'ShoalError';
    this.code = code;
    if (problem) this.problem = problem;
    this.retryable = RETRYABLE.has(code) || ['rate', 'connections'].includes(problem?.quota);
  }
}

// Returns the fields of `overloaded` and `quota_exceeded`. The replica and other tabs pass on only
// the text of a `RequestError`.
function fieldsOf(message) {
  const [, resource, ms, quota, scope, limit] =
    /^overloaded \((\w+)\D+(\d+)|^quota `(\w+)` of `(.*)`\D+(\d+)$/.exec(message) ?? [];
  return resource ? { resource, retry_after_ms: +ms } : quota && { quota, scope, limit: +limit };
}

const warned = new Set();

// Prints a refusal, once for each path and reason.
export function warn(what, path, code, message) {
  const id = [what, path, code].join();
  if (warned.has(id)) return;
  warned.add(id);
  const hint =
    /forbidden|keyspace/.test(code) && path.split('/').length !== 2
      ? ' (a path is KEYSPACE/COLLECTION, with `:` between the parts of a collection)'
      : '';
  console.warn(`Shoal cannot ${what} ${path}: ${message}${hint}`);
}

// Returns the result of `work(signal)`. After `ms`, aborts the signal and fails with `timeout` and
// this message.
export function within(ms, message, work) {
  const late = new AbortController();
  let timer;
  return new Promise((resolve, reject) => {
    timer = setTimeout(() => {
      reject(new ShoalError('timeout', message));
      late.abort();
    }, ms);
    Promise.resolve(work(late.signal)).then(resolve, reject);
  }).finally(() => clearTimeout(timer));
}
