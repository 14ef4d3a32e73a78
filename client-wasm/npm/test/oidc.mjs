// Logs in at an OpenID Connect provider without a browser.

import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';

const VERIFIER = 'v'.repeat(43);
export const AUTHORIZATION = {
  client_id: 'tracker',
  redirect_uri: 'http://localhost:5173/',
  response_type: 'code',
  scope: 'openid',
  code_challenge_method: 'S256',
  code_challenge: createHash('sha256').update(VERIFIER).digest('base64url'),
};

export const post = (fields) => ({
  method: 'POST',
  body: new URLSearchParams(fields),
  redirect: 'manual',
});

// Runs the code flow with PKCE, and submits `forms` in order. Returns the response of the token
// endpoint.
export async function codeFlow(issuer, forms, verifier = VERIFIER) {
  const metadata = await (await fetch(`${issuer}/.well-known/openid-configuration`)).json();
  const cookies = new Map();
  let url = new URL(`${metadata.authorization_endpoint}?${new URLSearchParams(AUTHORIZATION)}`);
  while (!url.href.startsWith(AUTHORIZATION.redirect_uri)) {
    const headers = { cookie: [...cookies.values()].join('; ') };
    let response = await fetch(url, { headers, redirect: 'manual' });
    if (response.ok) response = await fetch(url, { headers, ...post(forms.shift()) });
    assert.equal(response.status, 303, await response.text());
    for (const cookie of response.headers.getSetCookie())
      cookies.set(cookie.split('=')[0], cookie.split(';')[0]);
    url = new URL(response.headers.get('location'), url);
  }
  const fields = {
    ...AUTHORIZATION,
    grant_type: 'authorization_code',
    code: url.searchParams.get('code'),
    code_verifier: verifier,
  };
  return (await fetch(metadata.token_endpoint, post(fields))).json();
}

// Each request has a connection of its own, because tests restart nodes.
export async function request(node, path, token) {
  const response = await fetch(node + path, {
    headers: { authorization: `Bearer ${token}`, connection: 'close' },
  });
  return { status: response.status, text: await response.text() };
}

// Returns the first true result of `look`. If there is none, the runner ends the test.
export async function eventually(look) {
  for (; ; await new Promise((done) => setTimeout(done, 200))) {
    const found = await look();
    if (found) return found;
  }
}
