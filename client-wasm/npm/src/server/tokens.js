// Signs access tokens for the users of an application. Types and their documentation: server.d.ts.

import { checkLifetime } from '../http/arguments.js';
import { only } from '../http/call.js';
import { binary } from '../values/json.js';

const bytesOf = (text) => new TextEncoder().encode(text);
const base64url = (bytes) =>
  btoa(binary(bytes)).replaceAll('+', '-').replaceAll('/', '_').replaceAll('=', '');
const encode = (part) => base64url(bytesOf(JSON.stringify(part)));

export function grant(texts, ...names) {
  return texts.reduce((before, text, at) => {
    const name = names[at - 1];
    if (typeof name !== 'string' || !/^[^:/*]+$/.test(name)) {
      throw new TypeError(
        `invalid name in a grant: ${JSON.stringify(name)}; expected a text without ":", "/" and "*"`,
      );
    }
    return before + encodeURIComponent(name) + text;
  });
}

export class SigningKey {
  #jwk;
  #key;
  #id;

  constructor(jwk) {
    const { kty, crv, x, d, kid } = (typeof jwk === 'string' ? JSON.parse(jwk) : jwk) ?? {};
    if (kty !== 'OKP' || crv !== 'Ed25519' || ![x, d].every((part) => /^[\w-]{43}$/.test(part))) {
      throw new TypeError('invalid signing key; expected what `shoal signing-key create` prints');
    }
    this.#jwk = { kty, crv, x, d };
    this.#id = kid;
  }

  async sign(user, grants, options) {
    const { lifetime = 600, audience } = only(options, 'lifetime audience', '');
    checkLifetime('lifetime', lifetime);
    const now = Math.floor(Date.now() / 1000);
    const claims = { sub: user, aud: audience, grants, iat: now, exp: now + lifetime };
    const message = `${encode({ alg: 'EdDSA', typ: 'JWT', kid: this.#id })}.${encode(claims)}`;
    this.#key ??= await crypto.subtle.importKey('jwk', this.#jwk, 'Ed25519', false, ['sign']);
    return `${message}.${base64url(new Uint8Array(await crypto.subtle.sign('Ed25519', this.#key, bytesOf(message))))}`;
  }
}
