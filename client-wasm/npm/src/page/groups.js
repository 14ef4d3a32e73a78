// The user and the user's groups, by the JSON API. Both are stored for starts without a network.
//
// Source: docs/guides/browser.md. Types and their documentation: index.d.ts.

import { ShoalError } from '../errors.js';
import { only, sleep } from '../http/call.js';
import { transportOf } from '../http/transport.js';
import { Variable } from '../observable.js';

const REFRESH_MS = 60_000;
const RETRY_MS = 3000;
// Many refusals in this time cause one request.
const SOON_MS = 50;
// A node responds to a wait for changes within 25 seconds.
const WAIT_MS = 35_000;

// Returns `groups`; `refresh`, to be called when the stored responses may be outdated; and
// `follow`, which says whether this tab waits for changes on behalf of all. `client` has `shoal`,
// `hasUser`, `requests` (a `MemberGroups`), `save(values)` and `announce()`, which tells all tabs
// of a change.
export function groupsOf({ shoal, hasUser, requests, save, announce }) {
  const mine = new Variable(shoal);
  // Numbers of the last list that was asked for, and of the one that shows.
  let asked = 0;
  let shown = 0;
  let isUsed;
  let timer;
  // Set while this tab waits for changes, and where the next wait continues.
  let following;
  let cursor;

  const refresh = (ms = SOON_MS) => {
    clearTimeout(timer);
    if (hasUser && shoal.status.state === 'online') timer = setTimeout(load, ms);
  };
  const show = (groups) => {
    if (JSON.stringify(groups) !== JSON.stringify(mine.value)) {
      mine.set(groups);
      save({ groups });
    }
  };
  const load = async () => {
    refresh(REFRESH_MS);
    try {
      if (!shoal.status.user) save({ user: (await requests.me()).user });
      if (!isUsed) return;
      const number = ++asked;
      const { groups, unavailable } = await requests.memberships();
      if (number < shown) return;
      shown = number;
      // Groups that could not be read now stay as they were.
      show([...groups, ...(mine.value ?? []).filter(({ id }) => unavailable.includes(id))]);
      if (unavailable.length > 0) refresh(RETRY_MS);
    } catch (error) {
      if (error.retryable) refresh(RETRY_MS);
    }
  };

  // Only the leading tab follows, because a browser has few connections to each node.
  const follow = (isWanted) => {
    if (!hasUser || isWanted === Boolean(following)) return;
    following?.abort();
    following = isWanted ? new AbortController() : undefined;
    if (following) announceChanges(following.signal);
  };

  // Nodes may miss a change, so this is only a hint, and `load` still runs every minute.
  const announceChanges = async (signal) => {
    while (!signal.aborted) {
      try {
        const path = cursor ? `groups/changes?cursor=${cursor}` : 'groups/changes';
        const { body } = await transportOf(shoal).send('GET', path, { signal, attemptMs: WAIT_MS });
        cursor = body.cursor;
        if (body.changed) announce();
        // The policy has no groups. A new policy begins a new connection, and so a new wait.
        else if (!cursor) return;
      } catch (error) {
        if (!error.retryable) cursor = undefined;
        await sleep(error.retryable ? RETRY_MS : REFRESH_MS, signal);
      }
    }
  };

  // Resolves to the result of a change that was sent, once `mine` shows its effect.
  const change = async (sent) => {
    let result;
    try {
      result = await sent;
    } catch (error) {
      // After a lost attempt, the transport reports `unknown`. A page gets the reason, such as
      // `offline`, and sees the outcome in `mine`.
      throw error.code === 'unknown' && error.cause ? error.cause : error;
    } finally {
      // Even a change that has failed may be stored.
      announce();
    }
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
    create: (kind) =>
      change(requests.createGroup(kind)).catch((error) => {
        throw error.code === 'forbidden'
          ? new ShoalError(error.code, `${error.message}: \`${kind}\``, error.problem)
          : error;
      }),
    async invite(group, options) {
      const {
        role,
        expires_in: expiresIn,
        ...rest
      } = only(options, 'role email uses expires_in', '');
      return change(requests.invite(group, role, { ...rest, expiresIn }));
    },
    async accept(code) {
      const [, group, secret] = /^(\w+)\.(\w+)$/.exec(code) ?? [];
      if (!group)
        throw new ShoalError(
          'bad_request',
          '`accept` takes the `code` that `invite` returns, without the rest of a link',
        );
      return change(requests.accept(group, secret));
    },
    join: (group) => change(requests.join(group)),
    show: (group) => requests.showGroup(group),
    setRole: (group, user, role) => change(requests.addMember(group, user, role)),
    remove: (group, user) => change(requests.removeMember(group, user)),
    leave: (group) => groups.remove(group, 'me'),
    withdraw: (group, invitation) => change(requests.withdraw(group, invitation)),
    publish: (group, isPublic = true) => change(requests.publish(group, isPublic)),
    delete: (group) => change(requests.deleteGroup(group)),
  };
  return { groups, mine, refresh, follow };
}
