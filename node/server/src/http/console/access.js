// What the pages about users, groups and the policy share. A user chooses its own name, so the
// address is shown with it.

import { dataHref, fetchJson, query } from './api.js';
import { card, faint, link, make } from './dom.js';

export const code = (text) => make('code', {}, text);
export const groupLink = ({ id }) => link(`#/groups/${id}`, code(id));
export const nameOf = ({ user, name, email, subject }) => name ?? email ?? subject ?? user;
export const userLink = (profile) => link(`#/users/${profile.user}`, nameOf(profile));
export const orDash = (text) => text ?? faint('–');

// Returns the policy, or nothing for a token without `read:*`.
export const policyIfAllowed = () =>
  fetchJson('/v1/policy').then(
    ({ policy }) => policy,
    (error) => (error.status === 403 ? undefined : Promise.reject(error)),
  );

// Returns the `fetchPage` of users or groups. Without a policy there is no keyspace `access`, and
// so are none of them.
export const pagesOf = (list, parameters) => async (paging) => {
  const page = await fetchJson(`/v1/${list}${query({ ...paging, ...parameters })}`).catch(
    (error) => (error.code === 'unknown_keyspace' ? {} : Promise.reject(error)),
  );
  return { rows: page[list] ?? [], cursor: page.cursor, complete: true };
};

// Returns the id that a text is, or that of the one user with this verified address.
export async function userId(text) {
  if (/^[0-9a-f]{32}$/.test(text)) return text;
  const found = [];
  for (let page = {}; text.includes('@') && (!page.rows || page.cursor); found.push(...page.rows)) {
    page = await pagesOf('users', { email: text })({ cursor: page.cursor });
  }
  if (found.length === 1) return found[0].user;
  throw new Error(
    `${found.length === 0 ? 'no user has' : 'several users have'} the verified address “${text}”; find the id on the page Users`,
  );
}

// Links to the collections that grants name with `{user}` or `{group}`.
export function dataCard(grants, placeholder, id) {
  const places = new Set(
    grants
      .map((grant) => grant.match(`^\\w+:([^/ ]+/[^{ ]*)\\{${placeholder}\\}`)?.[1])
      .filter(Boolean),
  );
  const item = (place) => {
    const [, keyspace, start] = place.match(/^(.*?)\/(.*)$/);
    return make(
      'p',
      {},
      link(dataHref([keyspace]) + query({ prefix: start + id }), code(place + id)),
    );
  };
  return places.size > 0 ? card('Data', [...places].map(item)) : '';
}
