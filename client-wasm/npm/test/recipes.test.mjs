// Runs the pages of docs/recipes as a reader would, one after the other on one cluster.
//
// Shape: a block after a line such as "`service.mjs`:" is a file. The blocks `sh` and `console` of
// a page form one shell script. In `console`, commands begin with "$ ", and the other lines are
// their exact output. Each page also has the files of README.md.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { on, once } from 'node:events';
import {
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { createInterface } from 'node:readline';
import { text } from 'node:stream/consumers';
import { after, test } from 'node:test';
import { Cluster, PROGRAM } from './cluster.mjs';

const RECIPES = join(import.meta.dirname, '../../../docs/recipes');
// Only ends a script that would otherwise hang.
const HANG_MS = 300_000;

function read(name) {
  const page = { files: {}, script: '', output: '' };
  const markdown = readFileSync(join(RECIPES, name), 'utf8');
  for (const [, file, language, code] of markdown.matchAll(
    /^(?:`(\S+)`:\n\n)?```(\w*)\n([^]*?)^```$/gm,
  )) {
    if (file) {
      page.files[file] = code;
    } else if (language === 'sh') {
      page.script += `{\n${code}} >/dev/null\n`;
    } else if (language === 'console') {
      for (const [, command] of code.matchAll(/^\$ (.*\n)/gm)) page.script += command;
      page.output += code.replace(/^\$ .*\n/gm, '');
    } else {
      assert.equal(name, 'README.md', `${name} has a block that is never run:\n${code}`);
    }
  }
  return page;
}

const setup = read('README.md');
const root = mkdtempSync(join(tmpdir(), 'shoal-recipes-'));
const policy = join(root, 'policy.toml');
writeFileSync(policy, setup.files['policy.toml']);
mkdirSync(join(root, 'node_modules'));
symlinkSync(join(import.meta.dirname, '..'), join(root, 'node_modules/shoal-client'));
symlinkSync(resolve(PROGRAM), join(root, 'shoal'));

const cluster = await Cluster.start('--policy', policy);
const notes = createInterface(cluster.process.stderr);
after(async () => {
  await cluster.stop();
  rmSync(root, { recursive: true });
});

async function apply(content) {
  if (content === readFileSync(policy, 'utf8')) return;
  // `shoal dev` would wait for an invalid policy to be corrected.
  const next = join(root, 'next.toml');
  writeFileSync(next, content);
  await cluster.run(['policy', 'check', next]);
  writeFileSync(policy, content);
  for await (const [line] of on(notes, 'line', { signal: AbortSignal.timeout(HANG_MS) }))
    if (line.endsWith(' is applied')) return;
}

async function run(script, cwd) {
  const env = { ...process.env, PATH: `${root}:${process.env.PATH}`, FORCE_COLOR: '0' };
  const shell = spawn('bash', ['-ec', script], {
    cwd,
    env,
    detached: true,
    timeout: HANG_MS,
    stdio: ['ignore', 'pipe', 'inherit'],
  });
  const output = text(shell.stdout);
  const [code] = await once(shell, 'exit');
  // A script that fails can leave a service behind in its process group.
  try {
    process.kill(-shell.pid, 'SIGKILL');
  } catch (error) {
    if (error.code !== 'ESRCH') throw error;
  }
  return { code, output: await output };
}

for (const name of readdirSync(RECIPES).filter((name) => name !== 'README.md')) {
  test(`${name} prints what it shows`, async () => {
    const page = read(name);
    assert.notEqual(page.output, '');
    const files = { ...setup.files, ...page.files };
    const directory = join(root, name);
    mkdirSync(directory);
    symlinkSync(join(cluster.directory, 'shoal-dev'), join(directory, 'shoal-dev'));
    for (const [file, code] of Object.entries(files)) {
      writeFileSync(
        join(directory, file),
        code.replace(/http:\/\/127\.0\.0\.1:740(\d)/g, (_, node) => cluster.url(Number(node))),
      );
    }

    await apply(files['policy.toml']);
    assert.deepEqual(await run(page.script, directory), { code: 0, output: page.output });
  });
}
