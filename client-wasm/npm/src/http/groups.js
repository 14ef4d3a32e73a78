// The requests that concern users and groups, of servers and of pages. Their results are the JSON
// of the API.
//
// Invariant: all attempts of a change have the same nonce, secret and idempotency key, so it counts
// once.
// Source: docs/reference/http.md#groups. Types and their documentation: server.d.ts.

import { ShoalError } from '../errors.js';
import { isText, randomHex, stringify } from '../values/json.js';
import { only } from './call.js';
import { having } from './transport.js';
import { pathOf } from './urls.js';

// The client for servers has these methods.
export class Groups {
  #transport;

  constructor(transport) {
    this.#transport = transport;
  }

  async me(options) {
    return get(this.#transport, 'me', 'grants', only(options));
  }

  async createGroup(kind, options) {
    return change(
      this.#transport,
      'POST',
      ['groups'],
      { kind, nonce: only(options, 'nonce').nonce ?? randomHex() },
      options,
    );
  }

  async showGroup(id, options) {
    return get(this.#transport, pathOf('groups', id), 'members', only(options));
  }

  async deleteGroup(id, options) {
    await change(this.#transport, 'DELETE', ['groups', id], undefined, only(options));
  }

  async addMember(group, user, role, options) {
    await change(
      this.#transport,
      'PUT',
      ['groups', group, 'members', user],
      { role },
      only(options),
    );
  }

  async removeMember(group, user, options) {
    await change(
      this.#transport,
      'DELETE',
      ['groups', group, 'members', user],
      undefined,
      only(options),
    );
  }

  async invite(group, role, options) {
    const { email, expiresIn, uses } = only(options, 'email expiresIn uses');
    const secret = randomHex();
    const { id } = await change(
      this.#transport,
      'POST',
      ['groups', group, 'invitations'],
      { role, email, expires_in: expiresIn, uses, secret },
      options,
    );
    return { id, code: `${group}.${secret}` };
  }

  async *groups(options) {
    const { user } = only(options, 'user');
    const path = user == null ? 'groups?all=true' : pathOf('users', user);
    for await (const { groups } of responses(this.#transport, { path }, 'groups', options))
      yield* groups;
  }

  async *users(options) {
    const { search, email } = only(options, 'search email');
    for await (const { users } of responses(
      this.#transport,
      { path: 'users', parameters: { search, email } },
      'users',
      options,
    ))
      yield* users;
  }

  async userId(issuer, subject, options) {
    if (!isText(issuer) || !isText(subject))
      throw new ShoalError('config', 'the issuer and the subject must be text');
    return (
      await get(
        this.#transport,
        `users?${new URLSearchParams({ issuer, subject })}`,
        'users',
        only(options),
      )
    ).users[0].user;
  }

  async deleteUser(id, options) {
    await this.#transport.request(
      { method: 'DELETE', path: pathOf('users', id), repeat: 'counts_once', read: noContent },
      this.#transport.begin(only(options)),
    );
  }
}

// Adds the requests that only pages make.
export class MemberGroups extends Groups {
  #transport;

  constructor(transport) {
    super(transport);
    this.#transport = transport;
  }

  // Resolves to the caller's `groups`, and the ids of those that are `unavailable`.
  async memberships() {
    return get(this.#transport, 'groups', 'groups');
  }

  async accept(group, secret) {
    return change(this.#transport, 'POST', ['groups', group, 'members'], { secret });
  }

  async join(group) {
    return change(this.#transport, 'POST', ['groups', group, 'members'], {});
  }

  async withdraw(group, invitation) {
    await change(this.#transport, 'DELETE', ['groups', group, 'invitations', invitation]);
  }

  async publish(group, isPublic) {
    await change(this.#transport, 'PATCH', ['groups', group], { public: isPublic });
  }
}

// Yields the responses of a listing, which have this member.
export async function* responses(transport, request, member, options) {
  const read = (body) => having(body, member);
  let page;
  do {
    page = await transport.request(
      {
        ...request,
        method: 'GET',
        parameters: { ...request.parameters, cursor: page?.cursor },
        read,
      },
      transport.begin(options),
    );
    yield page;
  } while (page.cursor);
}

// Resolves to the response at `path`, which has this member.
function get(transport, path, member, options) {
  return transport.request(
    { method: 'GET', path, read: (body) => having(body, member) },
    transport.begin(options),
  );
}

// Sends a change, which counts once. Only a POST has a result.
function change(transport, method, parts, content, options) {
  const read = method === 'POST' ? (body) => having(body, 'id') : noContent;
  const request = { method, path: pathOf(...parts), body: stringify(content), read };
  return transport.decide(
    (key) => ({ ...request, headers: { 'shoal-idempotency-key': key } }),
    transport.begin(options),
  );
}

function noContent(body) {
  if (body !== undefined) throw new TypeError('unexpected content');
}
