// The user and the user's groups, by the JSON API. Both are stored for starts without a network.
//
// Invariant: all attempts of a change have the same nonce, secret and idempotency key, so it counts once.
// Source: docs/browser.md. Types and their documentation: index.d.ts.

import { ShoalError } from '../errors.js';
import { pathOf } from '../http/requests.js';
import { Variable } from '../observable.js';
import { randomHex } from '../values/json.js';

const REFRESH_MS = 60_000;
const RETRY_MS = 3000;
// Many refusals in this time cause one request.
const SOON_MS = 50;

// Returns `groups`, and `refresh`, to be called when the stored answers may be outdated. `client` has `shoal`, `hasUser`,
// `call(path, method, body, headers)`, `save(values)` and `announce()`, which tells all tabs of a change.
export function groupsOf({ shoal, hasUser, call, save, announce }) {
  const mine = new Variable(shoal);
  // Numbers of the last list that was asked for, and of the one that shows.
  let [asked, shown, isUsed, timer] = [0, 0];

  const refresh = (ms = SOON_MS) => {
    clearTimeout(timer);
    if (hasUser && shoal.status.state === 'online') timer = setTimeout(load, ms);
  };
  const show = (groups) => {
    if (JSON.stringify(groups) !== JSON.stringify(mine.value)) mine.set(groups), save({ groups });
  };
  const load = async () => {
    refresh(REFRESH_MS);
    try {
      if (!shoal.status.user) save({ user: (await call('me')).user });
      if (!isUsed) return;
      const number = ++asked;
      const { groups, unavailable } = await call('groups');
      if (number < shown) return;
      shown = number;
      show([...groups, ...(mine.value ?? []).filter(({ id }) => unavailable.includes(id))]);
      if (unavailable.length > 0) refresh(RETRY_MS);
    } catch (error) {
      if (error.retryable) refresh(RETRY_MS);
    }
  };

  const change = async (method, body, ...path) => {
    const send = (headers) => call(pathOf('groups', ...path), method, body, headers);
    const result = await send({ 'shoal-idempotency-key': `${randomHex().slice(16)}:${Date.now()}000` })
      .catch((error) => (error.code === 'idempotency_key_refused' ? send() : Promise.reject(error)))
      .finally(announce);
    isUsed = true;
    await load();
    return result;
  };

  const groups = {
    get mine() {
      if (!isUsed) refresh();
      isUsed = true;
      return mine;
    },
    create: (kind) => change('POST', { kind, nonce: randomHex() }).catch((error) => {
      throw error.code === 'forbidden' ? new ShoalError(error.code, `${error.message}: \`${kind}\``, error.problem) : error;
    }),
    async invite(group, options) {
      const { id, secret } = await change('POST', { ...options, secret: randomHex() }, group, 'invitations');
      return { id, code: `${group}.${secret}` };
    },
    async accept(code) {
      const [, group, secret] = /^(\w+)\.(\w+)$/.exec(code) ?? [];
      if (!group) throw new ShoalError('bad_request', '`accept` takes the `code` that `invite` returns, without the rest of a link');
      return change('POST', { secret }, group, 'members');
    },
    show: async (group) => call(pathOf('groups', group)),
    setRole: (group, user, role) => change('PUT', { role }, group, 'members', user),
    remove: (group, user) => change('DELETE', undefined, group, 'members', user),
    leave: (group) => groups.remove(group, 'me'),
    withdraw: (group, invitation) => change('DELETE', undefined, group, 'invitations', invitation),
    publish: (group, isPublic = true) => change('PATCH', { public: isPublic }, group),
    delete: (group) => change('DELETE', undefined, group),
  };
  return { groups, mine, refresh };
}
