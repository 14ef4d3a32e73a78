// Logs in at the compose cluster's development login, and uses the token at each node.
// `scripts/docker-test` runs this.

import assert from 'node:assert/strict';
import { codeFlow, request } from './oidc.mjs';

const { access_token: token } = await codeFlow('http://127.0.0.1:7399/main', [{ name: 'ada' }]);
for (const node of [7400, 7401, 7402].map((port) => `http://127.0.0.1:${port}`)) {
  const { text } = await request(node, '/v1/me', token);
  const read = async (user) =>
    (await request(node, `/v1/data/notes/user:${user}/absent`, token)).status;
  assert.deepEqual([await read(JSON.parse(text).user), await read('other')], [404, 403], text);
}
