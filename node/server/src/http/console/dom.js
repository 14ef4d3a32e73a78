// Builds elements, and formats numbers. Text is never read as HTML.

const SVG = new Set(['svg', 'g', 'path', 'line', 'circle', 'text']);
const FOCUSABLE = 'a, button, [tabindex]';

const isShown = (child) => child !== null && child !== undefined && child !== false;

// Returns an element. An attribute that is a function listens to the event of that name.
export function make(name, attributes = {}, ...children) {
  const element = SVG.has(name)
    ? document.createElementNS('http://www.w3.org/2000/svg', name)
    : document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) {
    if (typeof value === 'function') element.addEventListener(key, value);
    else if (key === 'style') element.style.cssText = value;
    else if (isShown(value)) element.setAttribute(key, value);
  }
  element.append(...children.flat(Infinity).filter(isShown));
  return element;
}

// Replaces the children of an element if they differ. The keyboard's focus keeps its place.
export function update(element, ...children) {
  const fresh = make('div', {}, children);
  if (fresh.innerHTML === element.innerHTML) return;
  const focused = [...element.querySelectorAll(FOCUSABLE)].indexOf(document.activeElement);
  element.replaceChildren(...fresh.childNodes);
  element.querySelectorAll(FOCUSABLE)[focused]?.focus({ preventScroll: true });
}

export const link = (href, ...text) => make('a', { href }, text);
export const faint = (...text) => make('span', { class: 'faint' }, text);
export const remark = (...text) => make('p', { class: 'faint' }, text);
export const badge = (text, kind = '') => make('span', { class: `badge ${kind}` }, text);
export const card = (title, ...children) =>
  make('section', { class: 'card' }, title && make('h2', {}, title), children);
export const button = (text, click, attributes = {}) =>
  make('button', { type: 'button', click, ...attributes }, text);
export const input = (name, label, attributes = {}) =>
  make('input', {
    name,
    'aria-label': label,
    placeholder: label,
    autocomplete: 'off',
    autocapitalize: 'off',
    ...attributes,
  });

// Returns a menu. `options` has the text for each value.
export const choice = (name, options) =>
  make(
    'select',
    { name },
    Object.entries(options).map(([value, text]) => make('option', { value }, text)),
  );
export const labelled = (text, control) =>
  make('label', { class: 'labelled' }, faint(text), control);

// Shows the parts of a text that are between backticks as code.
export const withCode = (text) =>
  text.split(/`([^`]+)`/).map((part, at) => (at % 2 ? make('code', {}, part) : part));

// Shows an error. That of a query that needs an index has a command, which one click selects.
export function problem({ message, command }) {
  const text = sentence(message);
  return make(
    'p',
    { class: 'problem', role: 'alert' },
    command ? [text.split(command)[0], make('code', {}, command)] : text,
  );
}

// Returns a form. `submit` gets its fields by name.
export function form(submit, ...children) {
  const listener = (event) => {
    event.preventDefault();
    submit(event.target.elements);
  };
  return make('form', { class: 'line', submit: listener }, children);
}

// Returns a listener that runs one action at a time, and shows its result or its error in `place`.
export const reporting =
  (place, action) =>
  async (...inputs) => {
    if (place.ariaBusy) return;
    place.ariaBusy = 'true';
    try {
      place.replaceChildren((await action(...inputs)) ?? '');
    } catch (error) {
      place.replaceChildren(problem(error));
    }
    place.ariaBusy = null;
    place.scrollIntoView({ block: 'nearest' });
  };

// Returns a row of a table. On a phone, each cell is shown with the head of its column.
const row = (heads, cells) =>
  make(
    'tr',
    {},
    cells.map((cell, at) => make('td', { 'data-head': heads[at] }, make('div', {}, cell))),
  );

export function table(heads, rows, attributes = {}) {
  const head = make(
    'thead',
    {},
    make(
      'tr',
      {},
      heads.map((text) => make('th', { scope: 'col' }, text)),
    ),
  );
  return make(
    'table',
    attributes,
    head,
    make(
      'tbody',
      {},
      rows.map((cells) => row(heads, cells)),
    ),
  );
}

export const sentence = (text) =>
  text.charAt(0).toUpperCase() + text.slice(1) + (text.endsWith('.') ? '' : '.');
export const number = (value) =>
  value.toLocaleString(
    'en',
    value < 100 ? { maximumSignificantDigits: 2 } : { maximumFractionDigits: 0 },
  );
export const counted = (count, noun) => `${number(count)} ${noun}${count === 1 ? '' : 's'}`;
export const short = (text, length) => (text.length > length ? `${text.slice(0, length)}…` : text);
export const total = (list, of) => list.reduce((sum, one) => sum + of(one), 0);
export const byName = (one, other) => one.name.localeCompare(other.name, 'en', { numeric: true });

export function bytes(count) {
  const unit = count >= 1 ? Math.min(4, Math.floor(Math.log2(count) / 10)) : 0;
  return `${+(count / 1024 ** unit).toPrecision(3)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][unit]}`;
}

export function span(seconds) {
  if (seconds < 120) return `${Math.round(seconds)} s`;
  return seconds < 7200 ? `${Math.round(seconds / 60)} min` : `${Math.round(seconds / 3600)} h`;
}

// Describes the partitions that a node receives or repairs.
export function progressText({ left, bytes_done, bytes_left, bytes_per_s, seconds_left }) {
  const time = seconds_left === null ? 'time unknown' : `about ${span(seconds_left)}`;
  if (bytes_left === 0)
    return `${bytes(bytes_done)} done, ${counted(left, 'partition')} left to compare, ${time}`;
  const speed = seconds_left === null ? '' : ` at ${bytes(bytes_per_s)}/s`;
  return `${bytes(bytes_done)} done, ${bytes(bytes_left)} left, ${time}${speed}`;
}

export const percentDone = ({ bytes_done, bytes_left }) =>
  Math.floor((100 * bytes_done) / (bytes_done + bytes_left));
