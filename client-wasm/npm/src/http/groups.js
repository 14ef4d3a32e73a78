// The methods of the client for servers that concern users and groups. Their results are the JSON of the API.
//
// Invariant: all attempts of a change have the same nonce, secret and idempotency key, so it counts once.
// Source: docs/formats/http.md#groups. Types and their documentation: server.d.ts.

import { ShoalError } from '../errors.js';
import { isText, randomHex, stringify } from '../values/json.js';
import { only } from './call.js';
import { pathOf } from './requests.js';
import { having } from './transport.js';

export class Groups {
  #transport;

  constructor(transport) {
    this.#transport = transport;
  }

  async me(options) {
    return this.#read('me', 'grants', only(options));
  }

  async createGroup(kind, options) {
    return this.#change('POST', ['groups'], { kind, nonce: only(options, 'nonce').nonce ?? randomHex() }, options);
  }

  async showGroup(id, options) {
    return this.#read(pathOf('groups', id), 'members', only(options));
  }

  async deleteGroup(id, options) {
    await this.#change('DELETE', ['groups', id], undefined, only(options));
  }

  async addMember(group, user, role, options) {
    await this.#change('PUT', ['groups', group, 'members', user], { role }, only(options));
  }

  async removeMember(group, user, options) {
    await this.#change('DELETE', ['groups', group, 'members', user], undefined, only(options));
  }

  async invite(group, role, options) {
    const [{ email, expiresIn }, secret] = [only(options, 'email expiresIn'), randomHex()];
    const { id } = await this.#change('POST', ['groups', group, 'invitations'], { role, email, expires_in: expiresIn, secret }, options);
    return { id, code: `${group}.${secret}` };
  }

  async *groups(options) {
    const { user } = only(options, 'user');
    const path = user == null ? 'groups?all=true' : pathOf('users', user);
    for await (const { groups } of responses(this.#transport, { path }, 'groups', options)) yield* groups;
  }

  async *users(options) {
    const { search, email } = only(options, 'search email');
    for await (const { users } of responses(this.#transport, { path: 'users', parameters: { search, email } }, 'users', options)) yield* users;
  }

  async userId(issuer, subject, options) {
    if (!isText(issuer) || !isText(subject)) throw new ShoalError('config', 'the issuer and the subject must be text');
    return (await this.#read(`users?${new URLSearchParams({ issuer, subject })}`, 'users', only(options))).users[0].user;
  }

  async deleteUser(id, options) {
    await this.#transport.request({ method: 'DELETE', path: pathOf('users', id), repeat: 'counts_once', read: noContent }, this.#transport.begin(only(options)));
  }

  #read(path, member, options) {
    return this.#transport.request({ method: 'GET', path, read: (body) => having(body, member) }, this.#transport.begin(options));
  }

  #change(method, parts, content, options) {
    const read = method === 'POST' ? (body) => having(body, 'id') : noContent;
    const request = { method, path: pathOf(...parts), body: stringify(content), read };
    return this.#transport.decide((key) => ({ ...request, headers: { 'shoal-idempotency-key': key } }), this.#transport.begin(options));
  }
}

// Yields the responses of a listing, which have this member.
export async function* responses(transport, request, member, options) {
  const read = (body) => having(body, member);
  let page;
  do {
    page = await transport.request({ ...request, method: 'GET', parameters: { ...request.parameters, cursor: page?.cursor }, read }, transport.begin(options));
    yield page;
  } while (page.cursor);
}

function noContent(body) {
  if (body !== undefined) throw new TypeError('unexpected content');
}
