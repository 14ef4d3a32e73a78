// Renumbers the locals and functions of a WebAssembly module, so that it compresses better. No
// instruction changes otherwise.
//
// - Locals of one type begin at the same index in all functions, with the frame pointer first. So
//   equal code has equal bytes, whatever the number of parameters.
// - Each function is followed by the most similar one that is left.
//
// Anything that this script does not know is an error. Source: the binary format of WebAssembly
// 2.0.

import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';

const [TYPES, IMPORTS, FUNCTIONS, EXPORTS, ELEMENTS, CODE] = [1, 2, 3, 7, 9, 10];
// Sections that name no function: tables, memories, globals, data and its count.
const UNCHANGED = [4, 5, 6, 11, 12];
const [CALL, GLOBAL_GET, I32, I64] = [0x10, 0x23, 0x7f, 0x7e];
const FIRST_LOCAL = { [I32]: 6, [I64]: 20 };
// Similarity counts the shared sequences of this many bytes, except very common ones. Earlier
// functions count less.
const [GRAM_BYTES, COMMON_FUNCTIONS, DECAY] = [6, 300, 0.6];

const [file] = process.argv.slice(2);
const input = readFileSync(file);
let at = 8;

const number = () => (input[at] < 128 ? input[at++] : (input[at++] & 127) + 128 * number());
const list = (read) => Array.from({ length: number() }, read);
const bytes = () => list(() => input[at++]);
const leb = (value) => (value < 128 ? [value] : [(value & 127) | 128, ...leb(value >> 7)]);
const counted = (items) => [...leb(items.length), ...items.flat()];
const isLocal = ({ code }) => code >= 0x20 && code <= 0x22;

function instruction() {
  const [start, code] = [at, input[at++]];
  const within = (low, high) => code >= low && code <= high;
  let index;
  if (
    within(2, 4) ||
    within(0x0c, 0x0d) ||
    code === CALL ||
    within(0x20, 0x26) ||
    within(0x3f, 0x42) ||
    code === 0xd0
  )
    index = number();
  else if (code === 0x11 || code === 0x1c || within(0x28, 0x3e)) (number(), number());
  else if (code === 0x0e) (list(number), number());
  else if (within(0x43, 0x44)) at += code === 0x43 ? 4 : 8;
  else if (code === 0xfc)
    for (let count = '000000002121212111'[number()] ?? assert.fail(); count > 0; count--) number();
  else
    assert.ok(
      [0, 1, 5, 0x0b, 0x0f, 0x1a, 0x1b, 0xd1].includes(code) || within(0x45, 0xc4),
      `unknown opcode ${code}`,
    );
  return { code, index, raw: [...input.subarray(start, at)] };
}

function readFunction(parameterCount) {
  const end = number() + at;
  const locals = list(() => Array(number()).fill(number()))
    .flat()
    .map((type, offset) => ({ type, index: parameterCount + offset }));
  const instructions = [];
  while (at < end) instructions.push(instruction());

  const frame = instructions
    .slice(instructions.findIndex(({ code }) => code === GLOBAL_GET))
    .find(isLocal)?.index;
  const rank = ({ index }) => (index === frame ? -1 : index);
  const [groups, indexes] = [[], new Map()];
  let next = parameterCount;
  const declare = (type) => (
    groups.at(-1)?.type === type ? groups.at(-1).count++ : groups.push({ type, count: 1 }),
    next++
  );
  for (const { type, index } of locals.sort((a, b) => b.type - a.type || rank(a) - rank(b))) {
    while (next < FIRST_LOCAL[type]) declare(I32);
    indexes.set(index, declare(type));
  }
  for (const one of instructions.filter(isLocal))
    one.raw = [one.code, ...leb(indexes.get(one.index) ?? one.index)];
  return { head: counted(groups.map(({ type, count }) => [...leb(count), type])), instructions };
}

// Returns the positions of the functions in their new order.
function bySimilarity(functions) {
  const users = new Map();
  const grams = functions.map(({ instructions }, position) => {
    const text = Buffer.from(instructions.flatMap(({ raw }) => raw)).toString('latin1');
    const all = new Set(Array.from(text, (_, start) => text.slice(start, start + GRAM_BYTES)));
    for (const gram of all)
      users.has(gram) ? users.get(gram).push(position) : users.set(gram, [position]);
    return [...all].map((gram) => users.get(gram));
  });
  const [order, scores] = [[], new Float64Array(functions.length)];
  while (order.length < functions.length) {
    let best = 0;
    for (let other = 0; other < scores.length; other++)
      if ((scores[other] *= DECAY) > scores[best]) best = other;
    order.push(best);
    scores[best] = -Infinity;
    for (const others of grams[best].filter(({ length }) => length < COMMON_FUNCTIONS)) {
      for (const other of others) scores[other] += 1 / (grams[other].length + grams[best].length);
    }
  }
  return order;
}

const sections = new Map();
while (at < input.length) sections.set(input[at++], { start: at, content: bytes() });
const read = (id, item) => ((at = sections.get(id).start), number(), list(item));

const parameterCounts = read(TYPES, () => [at++, bytes(), bytes()][1].length);
const importCount = read(
  IMPORTS,
  () => (bytes(), bytes(), assert.equal(number(), 0), number()),
).length;
const types = read(FUNCTIONS, number);
const functions = read(CODE, (_, position) => readFunction(parameterCounts[types[position]]));
const order = bySimilarity(functions);
const moved = (index) =>
  leb(index < importCount ? index : importCount + order.indexOf(index - importCount));
const body = ({ head, instructions }) =>
  counted([
    ...head,
    ...instructions.flatMap(({ code, index, raw }) =>
      code === CALL ? [code, ...moved(index)] : raw,
    ),
  ]);

function element() {
  const start = at;
  const kind = number();
  assert.ok(kind === 0 || kind === 2, 'an active segment with indexes of functions');
  if (kind === 2) number();
  while (instruction().code !== 0x0b);
  if (kind === 2) at++;
  return [...input.subarray(start, at), ...counted(list(number).map(moved))];
}

const changed = {
  [FUNCTIONS]: order.map((position) => leb(types[position])),
  [EXPORTS]: read(EXPORTS, () => [
    ...counted(bytes()),
    input[at],
    ...(number() === 0 ? moved : leb)(number()),
  ]),
  [ELEMENTS]: read(ELEMENTS, element),
  [CODE]: order.map((position) => body(functions[position])),
};
const parts = [...sections].map(([id, { content }]) => {
  assert.ok(changed[id] || [TYPES, IMPORTS, ...UNCHANGED].includes(id), `unknown section ${id}`);
  return Buffer.from([id, ...counted(changed[id] ? counted(changed[id]) : content)]);
});
const output = Buffer.concat([input.subarray(0, 8), ...parts]);
assert.ok(WebAssembly.validate(output));
writeFileSync(file, output);
