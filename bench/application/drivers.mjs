// The Node.js drivers that are compared.
//
// Shape: each returns `get(key)` and `put(key, value)`. A value is an object, so all drivers pay
// for its JSON. A library is imported only by the process that measures it.

import { Agent, request } from 'node:http';

export const DRIVERS = { shoal, http, postgres, redis };

// Connections to PostgreSQL. Each is a process there, so a service has a small pool of them.
const POOL_CONNECTIONS = 20;
const SELECT = 'SELECT value FROM application WHERE key = $1';
const UPSERT =
  'INSERT INTO application VALUES ($1, $2) ON CONFLICT (key) DO UPDATE SET value = excluded.value';

async function shoal({ client_module: clientModule, url, token, keyspace }) {
  const { Client } = await import(clientModule);
  const client = new Client(url, token ? { token } : {});
  return {
    async get(key) {
      const entry = await client.get(`${keyspace}/${key}`);
      return entry.value;
    },
    put: (key, value) => client.put(`${keyspace}/${key}`, value),
  };
}

// `node:http` with the nodes in turn, and without sessions or retries.
async function http({ url, token, keyspace }) {
  const nodes = url.split(',').map((text) => new URL(text));
  const agent = new Agent({ keepAlive: true });
  const headers = token ? { authorization: `Bearer ${token}` } : {};
  let requestsCount = 0;

  async function send(method, key, body) {
    const { hostname, port } = nodes[requestsCount++ % nodes.length];
    const path = `/v1/data/${keyspace}/${key}`;
    const { status, text } = await exchange({ agent, hostname, port, method, path, headers }, body);
    if (status !== 200) throw new Error(`status ${status}: ${text}`);
    return JSON.parse(text);
  }

  return {
    async get(key) {
      const record = await send('GET', key);
      return record.values[0].json;
    },
    put: (key, value) => send('PUT', key, JSON.stringify(value)),
  };
}

function exchange(options, body) {
  return new Promise((resolve, reject) => {
    const outgoing = request(options, (response) => {
      let text = '';
      response.setEncoding('utf8');
      response.on('data', (chunk) => (text += chunk));
      response.on('end', () => resolve({ status: response.statusCode, text }));
      response.on('error', reject);
    });
    outgoing.on('error', reject);
    outgoing.end(body);
  });
}

// A statement with a name is prepared once on each connection.
async function postgres({ url }) {
  const { Pool } = await import('pg');
  // By default, the pool would close its connections while other drivers are measured.
  const pool = new Pool({ connectionString: url, max: POOL_CONNECTIONS, idleTimeoutMillis: 0 });
  return {
    async get(key) {
      const { rows } = await pool.query({ name: 'get', text: SELECT, values: [key] });
      return rows[0].value;
    },
    put: (key, value) => pool.query({ name: 'put', text: UPSERT, values: [key, value] }),
  };
}

// All calls of ioredis share one connection.
async function redis({ url }) {
  const { Redis } = await import('ioredis');
  const client = new Redis(url);
  return {
    get: async (key) => JSON.parse(await client.get(key)),
    put: (key, value) => client.set(key, JSON.stringify(value)),
  };
}
