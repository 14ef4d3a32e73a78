// Renumbers the locals and functions of a WebAssembly module, so that it compresses better. No
// instruction changes otherwise.
//
//   node arrange.mjs MODULE.wasm      rewrites the file
//
// Brotli replaces repeated bytes by a reference, which is shorter if the repetition is near. Two
// steps make more and nearer repetitions (docs/design/browser.md#the-download):
//
// 1. `renumberLocals` gives equal code equal bytes in all functions. It saves 3 KB.
// 2. `orderBySimilarity` puts similar functions next to each other. It saves 7 KB.
//
// Anything that this script does not know is an error. Source: the binary format of WebAssembly
// 2.0.

import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';

// The magic number and the version.
const HEADER_BYTES = 8;
const SECTION = { types: 1, imports: 2, functions: 3, exports: 7, elements: 9, code: 10 };
// These sections name no function: tables, memories, globals, data and its count.
const OTHER_SECTIONS = [4, 5, 6, 11, 12];
// The kind of an import or export.
const KIND_FUNCTION = 0;
const TYPE = { i32: 0x7f, i64: 0x7e };
const OPCODE = { end: 0x0b, call: 0x10, localGet: 0x20, localTee: 0x22, globalGet: 0x23 };
// The number of immediates of each instruction with the prefix 0xfc, by its second opcode.
const PREFIXED_IMMEDIATES = [0, 0, 0, 0, 0, 0, 0, 0, 2, 1, 2, 1, 2, 1, 2, 1, 1, 1];

// The index of the first local of each type. Few functions have more parameters or locals before
// it.
const FIRST_LOCAL = { [TYPE.i32]: 6, [TYPE.i64]: 20 };
// Functions are similar if they share sequences of this many bytes (n-grams).
const GRAM_BYTES = 6;
// A sequence that occurs in this many functions says nothing about their similarity.
const COMMON_FUNCTIONS = 300;
// Each step back in the new order multiplies the weight of a function by this factor.
const DECAY = 0.6;

/** Reads the values of the binary format, one after the other. */
class Reader {
  at = 0;

  constructor(bytes) {
    this.bytes = bytes;
  }

  isAtEnd() {
    return this.at >= this.bytes.length;
  }

  byte() {
    return this.bytes[this.at++];
  }

  take(count) {
    this.at += count;
    return this.bytes.subarray(this.at - count, this.at);
  }

  /** Reads an integer in LEB128: seven bits in each byte, the lowest first. */
  number() {
    const byte = this.byte();
    return byte < 0x80 ? byte : (byte & 0x7f) + 0x80 * this.number();
  }

  /** Reads a length, and that many bytes. */
  sized() {
    return this.take(this.number());
  }

  /** Reads a count, and that many items. */
  list(readItem) {
    return Array.from({ length: this.number() }, (_, position) => readItem(this, position));
  }

  /** Returns the bytes that were read since the position `start`. */
  since(start) {
    return [...this.bytes.subarray(start, this.at)];
  }
}

function encodeNumber(value) {
  return value < 0x80 ? [value] : [(value & 0x7f) | 0x80, ...encodeNumber(value >> 7)];
}

/** Encodes a count and the items. Each item is a byte, or an array of bytes. */
function encodeList(items) {
  return [...encodeNumber(items.length), ...items.flat()];
}

/** Returns the content of each section by its id, in the order of the file. */
function readSections(module) {
  const reader = new Reader(module.subarray(HEADER_BYTES));
  const known = [...Object.values(SECTION), ...OTHER_SECTIONS];
  const sections = new Map();
  while (!reader.isAtEnd()) {
    const id = reader.byte();
    assert.ok(known.includes(id), `unknown section ${id}`);
    sections.set(id, reader.sized());
  }
  return sections;
}

/** Reads the type of a function, and returns its number of parameters. */
function readParameterCount(reader) {
  reader.byte(); // The mark of a function type.
  const parameters = reader.sized();
  reader.sized(); // The results.
  return parameters.length;
}

function skipImport(reader) {
  reader.sized(); // The name of the module.
  reader.sized(); // The name in that module.
  assert.equal(reader.byte(), KIND_FUNCTION, 'only functions are imported');
  reader.number(); // The type.
}

/** Reads the immediates of an instruction. If it has only one integer, returns that. */
function readImmediates(reader, opcode) {
  const within = (low, high) => opcode >= low && opcode <= high;

  const hasOneInteger =
    within(0x02, 0x04) || // block, loop, if
    within(0x0c, 0x0d) || // br, br_if
    opcode === OPCODE.call ||
    within(0x20, 0x26) || // locals, globals, table.get, table.set
    within(0x3f, 0x42) || // memory.size, memory.grow, integer constants
    opcode === 0xd0; // ref.null
  if (hasOneInteger) return reader.number();

  if (opcode === 0x11 || opcode === 0x1c || within(0x28, 0x3e)) {
    // call_indirect, select with a type, loads and stores
    reader.number();
    reader.number();
  } else if (opcode === 0x0e) {
    // br_table: the targets, and the default
    reader.list(() => reader.number());
    reader.number();
  } else if (opcode === 0x43) {
    reader.take(4); // f32.const
  } else if (opcode === 0x44) {
    reader.take(8); // f64.const
  } else if (opcode === 0xfc) {
    // Saturating conversions, and operations on ranges of memories and tables
    const count = PREFIXED_IMMEDIATES[reader.number()];
    assert.ok(count !== undefined, 'unknown opcode after the prefix 0xfc');
    for (let read = 0; read < count; read++) reader.number();
  } else {
    // unreachable, nop, else, end, return, drop, select, ref.is_null, and all arithmetic
    const others = [0x00, 0x01, 0x05, OPCODE.end, 0x0f, 0x1a, 0x1b, 0xd1];
    assert.ok(others.includes(opcode) || within(0x45, 0xc4), `unknown opcode ${opcode}`);
  }
  return undefined;
}

function readInstruction(reader) {
  const start = reader.at;
  const opcode = reader.byte();
  const index = readImmediates(reader, opcode);
  return { opcode, index, bytes: reader.since(start) };
}

/** Returns a copy of an instruction that refers to another local or function. */
function withIndex({ opcode }, index) {
  return { opcode, index, bytes: [opcode, ...encodeNumber(index)] };
}

function usesLocal({ opcode }) {
  return opcode >= OPCODE.localGet && opcode <= OPCODE.localTee;
}

/** Reads the body of a function: the type of each local, and the instructions. */
function readBody(bytes) {
  const reader = new Reader(bytes);
  const groups = reader.list(() => {
    const count = reader.number();
    const type = reader.byte();
    return Array(count).fill(type);
  });

  const instructions = [];
  while (!reader.isAtEnd()) instructions.push(readInstruction(reader));
  return { localTypes: groups.flat(), instructions };
}

function encodeBody({ localTypes, instructions }, newIndexOf) {
  // Neighbouring locals of one type are declared together.
  const groups = [];
  for (const type of localTypes) {
    if (groups.at(-1)?.type !== type) groups.push({ type, count: 0 });
    groups.at(-1).count++;
  }
  const locals = encodeList(groups.map(({ type, count }) => [...encodeNumber(count), type]));

  const code = instructions.flatMap((instruction) => {
    if (instruction.opcode !== OPCODE.call) return instruction.bytes;
    return withIndex(instruction, newIndexOf(instruction.index)).bytes;
  });
  return encodeList([...locals, ...code]);
}

/**
 * Lets the locals of one type begin at the same index in all functions, with the frame pointer
 * first. Locals are numbered after the parameters, so equal code would otherwise differ with the
 * number of parameters.
 */
function renumberLocals({ localTypes, instructions }, parameterCount) {
  // A function begins by reading the stack pointer, a global, and keeps its frame in a local.
  const prologue = instructions.findIndex(({ opcode }) => opcode === OPCODE.globalGet);
  const framePointer = instructions.slice(prologue).find(usesLocal)?.index;

  // i32 has the highest code of all types, so it comes first.
  const locals = localTypes.map((type, offset) => ({ type, index: parameterCount + offset }));
  const rank = ({ index }) => (index === framePointer ? -1 : index);
  locals.sort((a, b) => b.type - a.type || rank(a) - rank(b));

  const newTypes = [];
  const newIndexes = new Map();
  for (const { type, index } of locals) {
    // Unused locals fill the gap before the first local of a type.
    const firstIndex = FIRST_LOCAL[type] ?? 0;
    while (parameterCount + newTypes.length < firstIndex) newTypes.push(TYPE.i32);
    newIndexes.set(index, parameterCount + newTypes.length);
    newTypes.push(type);
  }

  const renumbered = instructions.map((instruction) => {
    // Parameters keep their indexes.
    const isMoved = usesLocal(instruction) && newIndexes.has(instruction.index);
    return isMoved ? withIndex(instruction, newIndexes.get(instruction.index)) : instruction;
  });
  return { localTypes: newTypes, instructions: renumbered };
}

/** Returns the distinct sequences of `GRAM_BYTES` bytes in the code of a function. */
function gramsOf({ instructions }) {
  const code = Buffer.from(instructions.flatMap(({ bytes }) => bytes)).toString('latin1');
  const grams = new Set();
  for (let start = 0; start < code.length; start++) {
    grams.add(code.slice(start, start + GRAM_BYTES));
  }
  return grams;
}

/**
 * Returns the positions of the functions in their new order. The choice is greedy: next comes the
 * function that is most similar to those just before it.
 */
function orderBySimilarity(bodies) {
  const grams = bodies.map(gramsOf);
  const functionsByGram = new Map();
  for (const [position, ownGrams] of grams.entries()) {
    for (const gram of ownGrams) {
      if (!functionsByGram.has(gram)) functionsByGram.set(gram, []);
      functionsByGram.get(gram).push(position);
    }
  }

  const order = [];
  // How similar each function is to the end of `order`; -Infinity once it is in `order`.
  const scores = new Float64Array(bodies.length);
  while (order.length < bodies.length) {
    let best = 0;
    for (let position = 0; position < scores.length; position++) {
      scores[position] *= DECAY;
      if (scores[position] > scores[best]) best = position;
    }
    order.push(best);
    scores[best] = -Infinity;

    // Divide by the sizes. Otherwise large functions would be the most similar to everything.
    for (const gram of grams[best]) {
      const sharing = functionsByGram.get(gram);
      if (sharing.length >= COMMON_FUNCTIONS) continue;
      for (const other of sharing) scores[other] += 1 / (grams[other].size + grams[best].size);
    }
  }
  return order;
}

/** Reads an export, and returns its bytes with the new index of its function. */
function rewriteExport(reader, newIndexOf) {
  const name = reader.sized();
  const kind = reader.byte();
  const index = reader.number();
  const newIndex = kind === KIND_FUNCTION ? newIndexOf(index) : index;
  return [...encodeList([...name]), kind, ...encodeNumber(newIndex)];
}

/** Reads a segment of a table, and returns its bytes with the new indexes of its functions. */
function rewriteElement(reader, newIndexOf) {
  const start = reader.at;
  const form = reader.number();
  assert.ok(form === 0 || form === 2, 'an active segment with indexes of functions');

  // The head stays: the offset in the table, and in form 2 also the table and the kind of its
  // items.
  if (form === 2) reader.number();
  let instruction;
  do {
    instruction = readInstruction(reader);
  } while (instruction.opcode !== OPCODE.end);
  if (form === 2) reader.byte();
  const head = reader.since(start);

  const functions = reader.list(() => encodeNumber(newIndexOf(reader.number())));
  return [...head, ...encodeList(functions)];
}

function arrange(module) {
  const sections = readSections(module);
  const itemsOf = (id, readItem) => new Reader(sections.get(id)).list(readItem);

  const parameterCounts = itemsOf(SECTION.types, readParameterCount);
  const importCount = itemsOf(SECTION.imports, skipImport).length;
  const types = itemsOf(SECTION.functions, (reader) => reader.number());
  const bodies = itemsOf(SECTION.code, (reader, position) => {
    return renumberLocals(readBody(reader.sized()), parameterCounts[types[position]]);
  });

  // Imported functions have the first indexes, and keep them.
  const order = orderBySimilarity(bodies);
  const newIndexOf = (index) => {
    return index < importCount ? index : importCount + order.indexOf(index - importCount);
  };

  // Rewrite every section that lists functions or refers to them.
  const changed = new Map([
    [SECTION.functions, order.map((position) => encodeNumber(types[position]))],
    [SECTION.exports, itemsOf(SECTION.exports, (reader) => rewriteExport(reader, newIndexOf))],
    [SECTION.elements, itemsOf(SECTION.elements, (reader) => rewriteElement(reader, newIndexOf))],
    [SECTION.code, order.map((position) => encodeBody(bodies[position], newIndexOf))],
  ]);
  const parts = [module.subarray(0, HEADER_BYTES)];
  for (const [id, original] of sections) {
    const content = changed.has(id) ? Buffer.from(encodeList(changed.get(id))) : original;
    parts.push(Buffer.from([id, ...encodeNumber(content.length)]), content);
  }
  return Buffer.concat(parts);
}

const file = process.argv[2];
const arranged = arrange(readFileSync(file));
assert.ok(WebAssembly.validate(arranged), 'the arranged module is valid');
writeFileSync(file, arranged);
