// Starts `shoal dev` with the policy of examples/tracker, and builds and serves a copy of that
// application.
//
// If $TRACKER_CONTAINERS names the containers of n1 to n3, the running compose cluster is used
// instead, and $SHOAL_TOKEN is its admin's.

import { execFile, execFileSync, spawn } from 'node:child_process';
import {
  cpSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
} from 'node:fs';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { basename, join } from 'node:path';
import { promisify } from 'node:util';
import { Client } from '../../client-wasm/npm/dist/server.js';
import { Cluster } from '../../client-wasm/npm/test/cluster.mjs';
import { codeFlow } from '../../client-wasm/npm/test/oidc.mjs';

const EXAMPLE = join(import.meta.dirname, '../../examples/tracker');
const CONTAINERS = process.env.TRACKER_CONTAINERS?.split(' ');

const nodesOf = (cluster) => [0, 1, 2].map((node) => cluster.url(node)).join();

export const clientOf = (cluster, token) =>
  new Client(nodesOf(cluster), { token, timeoutMs: 300_000 });

export const startCluster = () =>
  CONTAINERS ? new ComposeCluster() : Cluster.start('--policy', join(EXAMPLE, 'policy.toml'));

class ComposeCluster extends Cluster {
  base = 7400;
  directory = mkdtempSync(join(tmpdir(), 'shoal-tracker-'));

  // Does what `shoal dev token`, `stop` or `start` does.
  async run([, command, name]) {
    if (command === 'token')
      return (await codeFlow(`${this.url(-1)}/main`, [{ name }])).access_token;
    await promisify(execFile)('docker', [command, CONTAINERS[name.slice(1) - 1]]);
  }

  stop() {
    rmSync(this.directory, { recursive: true });
  }
}

// Returns the server of the built files. They lie in the directory of the cluster, and are deleted
// with it.
export async function serve(cluster) {
  const root = join(cluster.directory, 'tracker');
  cpSync(EXAMPLE, root, {
    recursive: true,
    filter: (path) => !['node_modules', 'dist', 'shoal-dev'].includes(basename(path)),
  });

  // The client comes from a node. The other packages are those of scripts/setup, so no registry is
  // needed.
  const client = join(root, 'node_modules/shoal-client');
  mkdirSync(client, { recursive: true });
  for (const name of readdirSync(join(EXAMPLE, 'node_modules'))) {
    if (name !== 'shoal-client')
      symlinkSync(join(EXAMPLE, 'node_modules', name), join(root, 'node_modules', name));
  }
  const packed = await fetch(`${cluster.url()}/shoal/shoal-client.tgz`);
  execFileSync('tar', ['-xz', '--strip-components=1', '-C', client], {
    input: Buffer.from(await packed.arrayBuffer()),
  });

  const env = {
    ...process.env,
    VITE_NODES: nodesOf(cluster),
    VITE_ISSUER: `${cluster.url(-1)}/main`,
  };
  execFileSync('npm', ['run', 'build'], { cwd: root, env, stdio: ['ignore', 2, 2] });
  const { preview } = await import(createRequire(`${EXAMPLE}/`).resolve('vite'));
  return preview({ root, configFile: false, preview: { host: '127.0.0.1', port: 0 } });
}

// Returns a token for the service, with the grants that the README names.
export async function serviceToken(cluster) {
  if (CONTAINERS) {
    const creation = clientOf(cluster, process.env.SHOAL_TOKEN).createKeyspace('core', {
      consistent: true,
    });
    await creation.catch((error) => error.code === 'keyspace_exists' || Promise.reject(error));
    return process.env.SHOAL_TOKEN;
  }
  const grants = readFileSync(join(EXAMPLE, 'README.md'), 'utf8').match(/--grant [\w:/]+/g);
  return cluster.run([
    'token',
    'create',
    'tracker',
    ...grants.flatMap((grant) => grant.split(' ')),
  ]);
}

// Starts the service of the copy that `serve` has made, and returns its process.
export function startService(cluster, token) {
  const env = { ...process.env, VITE_NODES: nodesOf(cluster), SERVICE_TOKEN: token };
  return spawn(process.execPath, ['service.mjs'], {
    cwd: join(cluster.directory, 'tracker'),
    env,
    stdio: ['ignore', 2, 2],
  });
}
