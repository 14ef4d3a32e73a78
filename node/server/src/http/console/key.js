// The page of one key: reads it, and sends each change together with what the page has shown. So a
// change never replaces a write that the person has not seen.

import { address, fetchJson, query, readable, send } from './api.js';
import { button, card, make, problem, remark, sentence, short, update } from './dom.js';
import { explanation } from './explain.js';
import { fileCard, fileOf } from './files.js';
import { contents, member, parse } from './json.js';
import { creation, view } from './values.js';

// A larger context does not fit into a header.
const HEADER_BYTES_MAX = 4096;
// The operations that take something away, and so need the context.
const REPLACING = ['put', 'document', 'delete', 'set_remove', 'flag'];

export async function keyPage(page, keyspace, parts) {
  const place = address(parts);
  const notice = make('div', { id: 'notice', role: 'status', tabindex: -1 });
  const value = make('div', { id: 'value', class: 'page' });
  const origin = make('div', { id: 'origin' });
  const isConsistent = keyspace.consistent === true;
  const preferences = {};

  async function show() {
    const found = (record) => ({ record, context: member(record, 'context') });
    const absent = (error) =>
      error.code === 'not_found' ? { context: error.context } : Promise.reject(error);
    const { record, context } = await send(`/v1/data/${place}`).then(parse).then(found, absent);
    const key = {
      ...changes(place, record, context, isConsistent),
      attempt,
      preferences,
      expiresAt: record && member(record, 'lifetime')?.expires_at,
      onlyRegisters: isConsistent,
      prefersDocuments: keyspace.conflict === 'delete_wins',
    };
    const file = record && fileOf(parts, JSON.parse(record.source));
    value.replaceChildren(
      ...(file ? [fileCard(file)] : []),
      record
        ? present(record, key, short(parts.map(readable).join('/'), 200))
        : card('This key does not exist', creation(key)),
    );
    // The dots of a consistent key are ballots, which tell a person nothing.
    if (isConsistent) return;
    fetchJson(`/v1/explain/${place}`).then(
      (known) => update(origin, explanation(known)),
      (error) => update(origin, card('Where this comes from', remark(sentence(error.message)))),
    );
  }

  // Makes a change and shows its result. After a failure, the page keeps what the person has typed.
  async function attempt(change, done = 'Saved.') {
    value.inert = true;
    try {
      await change();
      await show().then(
        () => update(notice, make('p', { class: 'done' }, done)),
        (error) =>
          update(
            notice,
            problem({ message: `${done} But the key cannot be read now: ${error.message}` }),
          ),
      );
    } catch (error) {
      const reread = button(
        'Read the key again',
        () => attempt(() => {}, 'This is the current content.'),
        { class: 'quiet' },
      );
      const isInDoubt = [0, 504].includes(error.status);
      notice.replaceChildren(
        problem({ message: explained(error, isInDoubt) }),
        isInDoubt || error.status === 412 ? reread : '',
      );
    }
    value.inert = false;
    notice.focus();
  }

  page.append(notice, value, origin);
  await show();
}

function explained(error, isInDoubt) {
  if (isInDoubt) return `the change may or may not have been made: ${error.message}`;
  return `nothing was changed: ${error.status === 412 ? 'the key has changed since this page read it' : error.message}`;
}

function present(record, key, name) {
  const all = contents(record);
  const lease = member(record, 'lease');
  const remove = () => confirm(`Delete ${name}?`) && key.attempt(key.remove, 'Deleted.');
  return card(
    null,
    all.length > 1 &&
      make(
        'p',
        { class: 'warn' },
        'Concurrent writes gave this key several types. Delete it, and write the content that shall stay.',
      ),
    lease &&
      make(
        'p',
        { class: 'warn' },
        `This key is a held lock, with fence ${lease.fence} and a lease of ${lease.seconds} s. Deleting it takes the lock from its holder. After an edit, the key is no lock until it is deleted.`,
      ),
    all.map((content) => view(content, key)),
    make(
      'div',
      { class: 'line foot' },
      button('Delete key', remove, { class: 'danger' }),
      record.members.has('version') &&
        make('span', { class: 'faint' }, `Version ${record.members.get('version').source}`),
    ),
  );
}

// Returns the functions that change a key, which was read as `record` or was absent. Operands are
// JSON as text.
function changes(place, record, context, isConsistent) {
  const version = record?.members.get('version')?.source;
  const condition = version ? { 'if-match': `"${version}"` } : { 'if-none-match': '*' };
  const seen = isConsistent ? condition : { 'shoal-context': context ?? 'none' };
  const request = (method, body, headers, parameters = {}) =>
    send(`/v1/data/${place}${query(parameters)}`, { method, body, headers });

  function operate(name, operand, path = [], parameters = {}) {
    const members = {
      [name]: operand,
      path: path.length > 0 && JSON.stringify(path),
      context: REPLACING.includes(name) && JSON.stringify(context),
    };
    const body = Object.entries(members)
      .filter(([, json]) => json)
      .map(([name, json]) => `"${name}":${json}`);
    return request(
      'POST',
      `{${body.join(',')}}`,
      { 'content-type': 'application/json' },
      parameters,
    );
  }

  function put({ json, bytes, text, contentType, expiresAt }, path = []) {
    const parameters = { expires_at: expiresAt };
    const needsBody = path.length > 0 || (!isConsistent && context?.length > HEADER_BYTES_MAX);
    if (json && needsBody) return operate('put', json, path, parameters);
    if (path.length > 0) throw new Error('the console writes only JSON into a field of a map');
    return request(
      'PUT',
      json ?? bytes ?? text,
      { ...seen, 'content-type': contentType ?? 'application/json' },
      parameters,
    );
  }

  // Writes a patch of patch.js. The context limits it to the values that the page has shown, and
  // the lifetime keeps the expiry of the document and its fields.
  async function patch({ operations, atomic }) {
    if (operations.length === 0) return;
    const others = JSON.stringify({ atomic, context, lifetime: member(record, 'lifetime') });
    const body = `{"patch":[${operations.join(',')}],${others.slice(1)}`;
    await request('POST', body, { 'content-type': 'application/json' });
  }

  return {
    operate,
    patch,
    put,
    remove: () => (isConsistent ? request('DELETE', undefined, seen) : operate('delete', 'true')),
  };
}
