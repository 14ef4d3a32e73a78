// The page of one key. It says only what it has read, and so reads the key around each change.
//
// The read before finds a change of another client that the write would undo: where the last write
// wins, a context does not prevent that. The read after shows whether the key is as the person
// wanted it. Until a change is made, the page keeps what the person has typed.

import { address, fetchJson, readable } from './api.js';
import { StoredKey } from './changes.js';
import { button, card, make, problem, remark, sentence, short, update } from './dom.js';
import { mayDiscard } from './drafts.js';
import { contentAt, differAt } from './effects.js';
import { explanation } from './explain.js';
import { fileCard, fileOf } from './files.js';
import { member, pretty } from './json.js';
import { contentJson } from './patch.js';
import { creation, view } from './values.js';

// What the page says when a change with this verb has had its effect.
const DONE = { Save: 'Saved.', Merge: 'Merged.', Remove: 'Removed.', Delete: 'Deleted.' };
const CHANGED = 'nothing was changed: the key has changed since this page read it';
const DELETED = 'nothing was changed: the key was deleted, or has expired, since this page read it';
// Most characters that a notice shows of the other client's change.
const CHANGED_LENGTH_MAX = 20000;

export async function keyPage(page, keyspace, parts) {
  const place = address(parts);
  const notice = make('div', { id: 'notice', class: 'stack', role: 'status', tabindex: -1 });
  const value = make('div', { id: 'value', class: 'page' });
  const origin = make('div', { id: 'origin' });
  const isConsistent = keyspace.consistent === true;
  const stored = new StoredKey(place, isConsistent);
  const preferences = {};
  // The read that the page shows.
  let shown;

  function show(read) {
    shown = read;
    const { record } = read;
    const key = {
      operate: (...operation) => stored.operate(...operation),
      put: (value, path) => stored.put(value, path),
      create: (json) => stored.create(json),
      patch: (patch) => stored.patch(patch),
      remove: () => stored.remove(),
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
        ? present(read, key, short(parts.map(readable).join('/'), 200))
        : card('This key does not exist', creation(key)),
    );
    showOrigin();
  }

  function showOrigin() {
    // The dots of a consistent key are ballots, which tell a person nothing.
    if (isConsistent) return;
    fetchJson(`/v1/explain/${place}`).then(
      (known) => update(origin, explanation(known)),
      (error) => update(origin, card('Where this comes from', remark(sentence(error.message)))),
    );
  }

  // Runs an action that can replace the editors, and shows the notice that it returns. `form` has
  // the text that the action saves.
  async function run(action, form) {
    if (value.inert || !mayDiscard(value, form)) return;
    value.inert = true;
    notice.replaceChildren();
    const outcome = await action().catch(failure);
    notice.append(...[outcome].flat().filter(Boolean));
    value.inert = false;
    notice.focus();
  }

  // Makes the change that `describe` returns. `about` has its `verb`, and the `form` with its text.
  function attempt(describe, { verb = 'Save', form } = {}) {
    return run(() => makeChange({ describe, verb, form }), form);
  }

  // With `accepted`, the person has chosen to replace what that read has.
  async function makeChange(request, accepted) {
    if (request.form && !request.form.isConnected) throw new Error('the editor was closed');
    const change = request.describe();
    const latest = await stored.read(shown.context);
    if (change.isShownBy(latest.contents)) {
      show(latest);
      return make('p', { class: 'note' }, 'Nothing was written, because it would change nothing.');
    }
    if (shown.record && !latest.record) {
      showOrigin();
      return [problem({ message: DELETED }), rereading()];
    }

    // Siblings keep both writes.
    const replaced = keyspace.conflict === 'siblings' ? [] : change.replaced;
    const known = accepted ?? shown;
    const undone = replaced.filter((path) => differAt(known.contents, latest.contents, path));
    if (undone.length > 0) {
      // A busy key changes each time, so the person can go on without having seen its content.
      const insists = accepted && confirm(`The key has changed once more. ${request.verb} anyway?`);
      if (!insists) return objection(request, latest, undone);
    }

    const { context } = await change.send(accepted ? latest : shown, latest);
    return outcomeOf(change, request, context);
  }

  // Shows what a change would undo, and lets the person decide.
  function objection(request, latest, paths) {
    // The editors keep the older read, but the cards below them say what is current.
    showOrigin();
    const insist = () => run(() => makeChange(request, latest), request.form);
    const current = paths.map((path) => currentText(latest.contents, path)).join('\n');
    return [
      problem({ message: CHANGED }),
      quoted('It now has:', short(current, CHANGED_LENGTH_MAX)),
      rereading(button(`${request.verb} anyway`, insist, { class: 'danger' })),
    ];
  }

  // Reads the key after a write with this context, and says whether it shows the change.
  async function outcomeOf(change, { verb, form }, context) {
    const typed = form?.querySelector('textarea')?.value;
    try {
      show(await stored.read(context));
    } catch (error) {
      const message = `the change was written, but the key cannot be read now: ${error.message}`;
      return [problem({ message }), rereading()];
    }
    if (change.isShownBy(shown.contents) !== false) return make('p', { class: 'done' }, DONE[verb]);

    const result = shown.record
      ? 'the key now differs from it: a write that this page had not shown has survived'
      : 'the key does not exist now';
    return [
      make('p', { class: 'note warn' }, `The change was written, but ${result}.`),
      typed && quoted('Your text:', typed),
    ];
  }

  function failure(error) {
    if (error.isInDoubt) return [problem(error), rereading()];
    if (error.status === 412) return [problem({ message: CHANGED }), rereading()];
    if (error.code === 'not_found') return [problem({ message: DELETED }), rereading()];
    return problem({ message: `nothing was changed: ${error.message}` });
  }

  // Returns a line with the button that reads the key again, and further buttons.
  function rereading(...others) {
    const reread = async () => {
      try {
        show(await stored.read());
      } catch (error) {
        return [problem(error), rereading()];
      }
      return make('p', { class: 'note' }, 'This is the current content.');
    };
    const again = button('Read the key again', () => run(reread), { class: 'quiet' });
    return make('div', { class: 'line' }, again, others);
  }

  page.append(notice, value, origin);
  show(await stored.read());
}

const quoted = (title, text) =>
  card(null, make('h3', {}, title), make('pre', { class: 'value', tabindex: 0 }, text));

// Returns what a key or a field holds, as text.
function currentText(contents, path) {
  const content = contentAt(contents, path).at(-1);
  const text = content ? (content.values?.at(-1).text ?? pretty(contentJson(content))) : 'absent';
  return path.length > 0 ? `${path.join('.')}: ${text}` : text;
}

function present({ record, contents: all }, key, name) {
  const lease = member(record, 'lease');
  const remove = () => confirm(`Delete ${name}?`) && key.attempt(key.remove, { verb: 'Delete' });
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
