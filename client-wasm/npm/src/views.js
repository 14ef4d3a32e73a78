// Converts the engine's readings of keys (`client-wasm/src/plain.rs`) to JavaScript values.

// One reading. `view` is decoded once, so all its users get the same objects.
export class Reading {
  // `told`: a JSON text, and the bytes to which it refers by their positions.
  constructor(told) {
    const [text, ...bytes] = told;
    const { view, pending, writes, context } = JSON.parse(text);
    Object.assign(this, { view: decoded(view, bytes), pending, writes, context, told: this });
  }
}

// The reading of a key that certainly does not exist.
export const NOTHING = { view: [], pending: false, writes: [], context: '' };

// Returns the live content at a path of map fields.
export const at = (view, path) =>
  path.reduce((views, field) => {
    const fields = pick(views, [], 'map') ?? {};
    return Object.hasOwn(fields, field) ? fields[field] : [];
  }, view);

// Returns the content of one type at a path; `undefined` if there is none.
export const pick = (view, path, type) => at(view, path).find((one) => one.type === type)?.value;

// Returns the live content by type: usually one type, several after concurrent writes of different types.
function decoded(view, bytes) {
  if (view === null) return [];
  if (view.conflict) return view.conflict.flatMap((view) => decoded(view, bytes));
  const [[type, value]] = Object.entries(view);
  return [{ type, value: VALUES[type](value, bytes), expiresAt: view.expires }];
}

const VALUES = {
  register: (values, bytes) => values.map((value) => argument(value, bytes)),
  flag: (isOn) => isOn,
  set: (elements, bytes) => new Set(elements.map((element) => argument(element, bytes))),
  counter: number,
  map: (fields, bytes) => Object.fromEntries(Object.entries(fields).map(([field, view]) => [field, decoded(view, bytes)])),
};

// Returns the value of a register, the element of a set, or the amount of an addition; `undefined` if there is
// none.
export function argument(about, bytes) {
  if (about === null) return undefined;
  if (typeof about === 'string') return about;
  if (about.int !== undefined) return number(about.int);
  if (about.json === undefined) return bytes[about.bytes];
  try {
    return JSON.parse(about.json);
  } catch {
    return about.json;
  }
}

// Returns a number if that is exact, otherwise a BigInt.
export function number(digits) {
  const plain = Number(digits);
  return Number.isSafeInteger(plain) ? plain : BigInt(digits);
}

export const unhex = (text) => Uint8Array.from(text.match(/../g) ?? [], (pair) => parseInt(pair, 16));
