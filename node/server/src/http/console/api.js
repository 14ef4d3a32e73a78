// Requests to the node that served this page (docs/reference/http.md). The node checks the rights
// of the token.

const TOKEN = 'shoal-token';
// Longer than the node's own deadline, so that its response says what went wrong.
const RESPONSE_TIMEOUT_MS = 15000;

export const hasToken = () => sessionStorage.getItem(TOKEN) !== null;
export const logIn = (token) => sessionStorage.setItem(TOKEN, token);
export const logOut = () => sessionStorage.removeItem(TOKEN);

// The link that `shoal dev --policy` prints brings a token.
const linked =
  globalThis.location?.hostname === '127.0.0.1' && location.hash.match(/^#token=([\w-]+)$/);
if (linked) {
  logIn(linked[1]);
  history.replaceState(null, '', location.pathname);
}

// A request that failed. The status is 0 if the node did not respond. That for an absent key can
// have a context.
export class Refusal extends Error {
  constructor(status, { code, detail, command }, context) {
    super(detail);
    Object.assign(this, { status, code, command, context });
  }
}

// Returns the text of the response.
export async function send(path, { headers, withinMs = RESPONSE_TIMEOUT_MS, ...request } = {}) {
  const token = hasToken() ? { authorization: `Bearer ${sessionStorage.getItem(TOKEN)}` } : {};
  let response;
  try {
    response = await fetch(path, {
      ...request,
      headers: { ...token, ...headers },
      signal: AbortSignal.timeout(withinMs),
    });
    if (response.ok) return await response.text();
  } catch {
    throw new Refusal(0, { detail: `${location.host} does not respond` });
  }
  const reason = await response
    .json()
    .catch(() => ({ detail: `the response has status ${response.status}` }));
  throw new Refusal(response.status, reason, response.headers.get('shoal-context') ?? undefined);
}

export const fetchJson = async (path, options) => JSON.parse(await send(path, options));

// Returns `?a=1&b=2` for the parameters that have a value.
export function query(parameters) {
  const given = Object.entries(parameters).filter(([, value]) => value);
  return given
    .map(([name, value], at) => `${at === 0 ? '?' : '&'}${name}=${encodeURIComponent(value)}`)
    .join('');
}

// Returns a name as a part of an address. A name that is not UTF-8 arrives as `{base64}`.
export function encoded(name) {
  if (typeof name === 'string') return encodeURIComponent(name);
  return [...atob(name.base64)]
    .map((byte) => `%${byte.charCodeAt(0).toString(16).padStart(2, '0')}`)
    .join('');
}

// Returns the name for which a part of an address stands, as the API takes it.
export function decoded(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    const byte = (_, digits) => String.fromCharCode(parseInt(digits, 16));
    return { base64: btoa(part.replace(/%([0-9a-f]{2})/gi, byte)) };
  }
}

// Returns a part of an address as people read it.
export function readable(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

// Returns the link to the page of encoded parts.
export const dataHref = (parts) => `#/data/${parts.join('/')}`;

// Joins encoded parts. Browsers resolve `.` and `..` in a path, so an address with such a part is
// encoded once more.
export function address(parts) {
  const hasDots = parts.some((part) => /^(\.|%2e){1,2}$/i.test(part));
  return hasDots ? encodeURIComponent(parts.join('/')) : parts.join('/');
}
