// For an application's backend in Node.js: signs access tokens for the application's users, and manages
// indexes. Types and their documentation: backend.d.ts.

import { createPrivateKey, sign } from 'node:crypto';
import { setTimeout } from 'node:timers/promises';
import { originsOf, pathOf, request } from './http.js';

const PROGRESS_MS = 250;

const encode = (part) => Buffer.from(JSON.stringify(part)).toString('base64url');

export function grant(texts, ...names) {
  return texts.reduce((before, text, at) => {
    const name = names[at - 1];
    if (typeof name !== 'string' || !/^[^:/*]+$/.test(name)) {
      throw new TypeError(`invalid name in a grant: ${JSON.stringify(name)}; expected a text without ":", "/" and "*"`);
    }
    return before + encodeURIComponent(name) + text;
  });
}

export class SigningKey {
  #key;
  #id;

  constructor(jwk) {
    const key = typeof jwk === 'string' ? JSON.parse(jwk) : jwk;
    this.#key = createPrivateKey({ key, format: 'jwk' });
    this.#id = key.kid;
  }

  sign(user, grants, { lifetime = 600, audience } = {}) {
    const now = Math.floor(Date.now() / 1000);
    const claims = { sub: user, aud: audience, grants, iat: now, exp: now + lifetime };
    const message = `${encode({ alg: 'EdDSA', typ: 'JWT', kid: this.#id })}.${encode(claims)}`;
    return `${message}.${sign(null, Buffer.from(message), this.#key).toString('base64url')}`;
  }
}

export class Indexes {
  #request;

  constructor({ nodes, keyspace, token }) {
    const options = { urls: originsOf(nodes), token: () => token };
    this.#request = async (names, ...about) => request(options, pathOf('keyspaces', keyspace, 'indexes', ...names), ...about);
  }

  list = ({ signal } = {}) => this.#request([], signal);
  get = (name, { signal } = {}) => this.#request([name], signal);
  drop = (name, { signal } = {}) => this.#request([name], signal, 'DELETE');

  async create(name, definition, { wait = false, signal } = {}) {
    let index = await this.#request([name], signal, 'PUT', definition);
    while (wait && !index.ready) {
      await setTimeout(PROGRESS_MS, undefined, { signal });
      index = await this.get(name, { signal });
    }
    return index;
  }
}
