// Removes from the WebAssembly module and its script what no page needs, before `wasm-opt` and
// compression.
//
// - Texts of panics, because a browser has no place to show them. The functions that only panics
//   call get the body `unreachable`, so that `wasm-opt` can remove the code that formats these
//   texts. A panic still ends the module.
// - Names of source files.
// - Parts of the script for other ways to load the module, for old browsers, and for engines that
//   are freed by hand.
// - The random letters at the end of import names, because they cannot be compressed.

import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import binaryen from 'binaryen';

// Symbols of functions that always end in a panic, or are called only for one.
const PANIC =
  /^<?(core|alloc|std)\[\w+\]::.*(panicking::(panic|assert)|_fail(ed)?(_rt)?$|::capacity_overflow$|_error_hook$)|^bytes::panic_/;
// Symbols of functions that format pointers and pad texts, which the client never does.
const UNUSED = /^core\[\w+\]::(fmt::pointer_fmt_inner|str::count::do_count_chars)$/;
const SOURCE_FILE = /[\w./-]{4,}\/[\w-]+\.rs/g;
// Texts of panics, except those that other code needs, too.
const WORDS = new RegExp(
  [
    'internal error: entered unreachable code: [a-z, ]+',
    'slice index starts at ',
    ' but ends at ',
    'index out of bounds: the len is ',
    ' but the index is ',
    'range (start|end) index ',
    ' out of range for slice of length ',
    '(split_to|range end) out of bounds: ',
    'range start must not be greater than end: ',
    'cannot advance past `remaining`: ',
    'advance out of bounds: the len is ',
    ' but advancing by ',
    'assertion `left ',
    ' right` failed',
    '  left: ',
    '\n right: ',
    'subset pointer \\(',
    '\\) is smaller than self pointer \\(',
    'copy_from_slice: source slice length \\(',
    '\\) does not match destination slice length \\(',
    '(insertion|removal) index \\(is ',
    '\\) should be <=? len \\(is ',
    'subset is out of bounds: self = \\(',
    '\\), subset = \\(',
    'attempted to take ownership of Rust value while it was borrowed',
    'null pointer passed to rust',
    'recursive use of an object detected which would lead to unsafe aliasing in rust',
    'a Display implementation returned an error unexpectedly',
    'closure invoked recursively or after being dropped',
    'Tried to shrink to a larger capacity',
    'a formatting trait implementation returned an error when the underlying stream did not',
    'attempt to divide by zero',
    'RefCell already (mutably )?borrowed',
    'called `Result::unwrap\\(\\)` on an `Err` value',
    'assertion failed: self\\.peeked\\.is_none\\(\\)',
    'capacity overflow',
    'lists and maps in messages know their length',
    'the table has every actor of the object that is written',
  ].join('|'),
  'g',
);
const SCRIPT = [
  // The client always passes a compiled module.
  [/if \(module !== undefined\) \{[^]*?\n    \}\n/, ''],
  [/if \(!\(module instanceof WebAssembly\.Module\)\) \{[^]*?\}\n/, ''],
  // Texts are always written in the simple way, which the script otherwise uses for short texts.
  [/, wasm\.__wbindgen_realloc/, ''],
  [/if \(realloc === undefined\) \{([^}]*)\}[^]*?return ptr;/, '$1'],
  [/if \(!\('encodeInto' in [^]*?\n\}\n/, ''],
  [/__destroy_into_raw\(\) \{[^]*?\}\s*free\(\) \{[^]*?\}\n/, ''],
  [/if \(Symbol\.dispose\).*/, ''],
];
const LETTERS = /(?<=__wbg_\w+_)[0-9a-f]{16}\b/g;

const [directory] = process.argv.slice(2);
const [file, script] = ['engine_bg.wasm', 'engine.js'].map((name) => join(directory, name));

const numbers = new Map();
const numbered = (text) =>
  text.replace(LETTERS, (letters) => {
    if (!numbers.has(letters))
      numbers.set(letters, String(numbers.size).padStart(letters.length, '0'));
    return numbers.get(letters);
  });

const blank = (text) => '\0'.repeat(text.length);
const bytes = readFileSync(file)
  .toString('latin1')
  .replace(SOURCE_FILE, blank)
  .replace(WORDS, blank);
const module = binaryen.readBinary(Buffer.from(numbered(bytes), 'latin1'));
const functions = Array.from({ length: module.getNumFunctions() }, (_, at) =>
  module.getFunctionByIndex(at),
);
const matching = (names) => functions.filter((one) => names.test(binaryen.Function.getName(one)));
for (const names of [PANIC, UNUSED]) {
  const found = matching(names);
  if (found.length === 0) throw new Error(`no function matches ${names}`);
  for (const one of found) binaryen.Function.setBody(one, module.unreachable());
}
const shrunk = SCRIPT.reduce(
  (text, [what, instead]) => {
    if (!what.test(text)) throw new Error(`the script does not match ${what}`);
    return text.replace(what, instead);
  },
  readFileSync(script, 'utf8'),
);
writeFileSync(script, numbered(shrunk));

// Remove exports that the script does not use any more.
const doors = Array.from(
  { length: module.getNumExports() },
  (_, at) => binaryen.getExportInfo(module.getExportByIndex(at)).name,
);
for (const name of doors) if (!shrunk.includes(name)) module.removeExport(name);
writeFileSync(file, module.emitBinary());

// The sandbox loses only the names of source files, which have paths of this machine.
const sandbox = join(directory, 'sandbox_bg.wasm');
writeFileSync(
  sandbox,
  readFileSync(sandbox, 'latin1').replace(/\/[\w./-]+\.rs(?=\0)/g, blank),
  'latin1',
);
