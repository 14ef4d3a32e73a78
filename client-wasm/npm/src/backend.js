// For an application's backend in Node.js: signs access tokens for the application's users. Types and their
// documentation: backend.d.ts.

import { createPrivateKey, sign } from 'node:crypto';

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
