// Starts `shoal dev` with the policy of examples/tracker, and builds and serves a copy of that application.

import { execFileSync } from 'node:child_process';
import { cpSync, mkdirSync, readdirSync, symlinkSync } from 'node:fs';
import { createRequire } from 'node:module';
import { basename, join } from 'node:path';
import { Cluster } from '../../client-wasm/npm/test/cluster.mjs';

const EXAMPLE = join(import.meta.dirname, '../../examples/tracker');

export const startCluster = () => Cluster.start('--policy', join(EXAMPLE, 'policy.toml'));

// Returns the server of the built files. They lie in the directory of the cluster, and are deleted with it.
export async function serve(cluster) {
  const root = join(cluster.directory, 'tracker');
  cpSync(EXAMPLE, root, { recursive: true, filter: (path) => !['node_modules', 'dist', 'shoal-dev'].includes(basename(path)) });

  // The client comes from a node. The other packages are those of scripts/setup, so no registry is needed.
  const client = join(root, 'node_modules/shoal-client');
  mkdirSync(client, { recursive: true });
  for (const name of readdirSync(join(EXAMPLE, 'node_modules'))) {
    if (name !== 'shoal-client') symlinkSync(join(EXAMPLE, 'node_modules', name), join(root, 'node_modules', name));
  }
  const packed = await fetch(`${cluster.url()}/shoal/shoal-client.tgz`);
  execFileSync('tar', ['-xz', '--strip-components=1', '-C', client], { input: Buffer.from(await packed.arrayBuffer()) });

  const env = { ...process.env, VITE_NODES: [0, 1, 2].map((node) => cluster.url(node)).join(), VITE_ISSUER: `${cluster.url(-1)}/main` };
  execFileSync('npm', ['run', 'build'], { cwd: root, env, stdio: ['ignore', 2, 2] });
  const { preview } = await import(createRequire(`${EXAMPLE}/`).resolve('vite'));
  return preview({ root, configFile: false, preview: { host: '127.0.0.1', port: 0 } });
}
