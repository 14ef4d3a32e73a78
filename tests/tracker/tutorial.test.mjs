// Compares the code in docs/getting-started/tutorial.md with examples/tracker.
//
// Shape: a link to a file stands before each block. The block is the whole file, or with "From"
// some lines of it.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';

const TUTORIAL = new URL('../../docs/getting-started/tutorial.md', import.meta.url);
const read = (path) => readFileSync(new URL(path, TUTORIAL), 'utf8');
const unindented = (code) => code.replace(/^ +/gm, '');

test('the code of the tutorial is that of the example', () => {
  const blocks = [...read('tutorial.md').matchAll(/^(.*)\n\n```(?:tsx?|toml|ini)\n([^]*?)^```$/gm)];
  assert(blocks.length > 0);
  for (const [, caption, code] of blocks) {
    const [, isPart, path] =
      caption.match(/^(From )?\[.*\]\((.*)\):$/) ??
      assert.fail(`no file is named before:\n${code}`);
    if (isPart)
      assert(
        unindented(read(path)).includes(unindented(code)),
        `${path} does not contain:\n${code}`,
      );
    else assert.equal(code, read(path));
  }
});
