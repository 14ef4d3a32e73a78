// The URLs of nodes, and the paths of the JSON API.

import { ShoalError } from '../errors.js';

// Returns the origins that the option `nodes` of a page names. `fetch` cannot check the pin of a
// `shoal://` URL, so the platform verifies those nodes, except on this machine.
export const originsOf = (nodes) =>
  [nodes]
    .flat()
    .filter(Boolean)
    .flatMap((url) => /^shoal:\/\/([^/?]*)/.exec(url)?.[1].split(',').map(urlOf) ?? url)
    .map((url) => new URL(url).origin);
const urlOf = (host) => `http${isLoopback(host) ? '' : 's'}://${withPort(host)}`;
export const isLoopback = (host) => /^(localhost|127(\.\d+){3}|\[::1])(:\d+)?$/.test(host);
export const withPort = (host) => (/:\d+$/.test(host) ? host : `${host}:7400`);

// Returns the path of a URL with these parts.
export function pathOf(...parts) {
  for (const part of parts) checkName(part);
  if (parts.some((part) => /^\.\.?$/.test(part)))
    throw new ShoalError('bad_request', 'a URL cannot have the parts `.` and `..`');
  return parts.map(encodeURIComponent).join('/');
}

// Refuses a name that would become a text such as `[object Promise]`.
export function checkName(name) {
  if (typeof name === 'string' || typeof name === 'bigint' || Number.isFinite(name)) return;
  const found = name?.then ? 'a promise; await it' : typeof name;
  throw new ShoalError('bad_request', `a name must be a string or a number, not ${found}`);
}
