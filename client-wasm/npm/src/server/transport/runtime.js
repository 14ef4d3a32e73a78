// What the client takes from its runtime.
//
// Invariant: no script imports a module of Node.js, so bundlers for browsers and edge runtimes need
// no settings.

const { process: host, navigator } = globalThis;

// Deno, Bun and Cloudflare Workers imitate the modules of Node.js, but not all options of its TLS.
export const isNode =
  typeof host?.getBuiltinModule === 'function' && navigator?.userAgent?.startsWith('Node.js');

export const builtin = (name) => host.getBuiltinModule(name);

// Calls a function at the end of this turn of the event loop, without a timer. In Node.js, that is
// after all I/O that is ready, so the calls that several requests of a web server make fall into
// one turn.
export const atEndOfTurn = isNode
  ? builtin('timers').setImmediate
  : (callback) => queueMicrotask(callback);

// Calls `fetch` so that no framework keeps the response. Next.js 14 would, despite its headers.
export function plainFetch(url, options, fetch = globalThis.fetch) {
  return fetch(url, { ...options, cache: 'no-store' });
}
