// The console says only what has happened, and loses no typed text. Another client writes while a
// person edits. All tests share one node and one page.

import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterEach, test } from 'node:test';
import { open, ROOT } from './cluster.mjs';
import { pictures } from './console-pictures.mjs';

const POLICY = join(ROOT, 'examples/tracker/policy.toml');
const SURVIVED = 'a write that this page had not shown has survived';
const CHANGED = 'Nothing was changed: the key has changed since this page read it';
const NEEDLESS = 'Nothing was written, because it would change nothing.';
const DISCARD = 'Discard the text that you have typed?';

const { cluster, device } = await open('--nodes', '1', '--policy', POLICY);
const operator = cluster.console.split('token=')[1];
const page = await (await device()).newPage();
const errors = [];
const questions = [];
let isAgreeing = true;
page.on('pageerror', (error) => errors.push(error));
page.on('dialog', (dialog) => {
  questions.push(dialog.message() || dialog.type());
  return isAgreeing ? dialog.accept() : dialog.dismiss();
});
// On a busy machine, a listing can miss its deadline.
await page.addLocatorHandler(page.getByRole('button', { name: 'Try again' }), (button) =>
  button.click(),
);
await page.goto(cluster.console);
await cluster.run(['keyspace', 'create', 'last', '--conflict', 'lww']);

afterEach(() => {
  isAgreeing = true;
  assert.deepEqual(errors.splice(0), []);
});

const press = (name) => page.getByRole('button', { name, exact: true }).first().click();
const follow = (name) => page.getByRole('link', { name, exact: true }).first().click();
const sees = (text) => page.getByText(text).first().waitFor();
const notices = (text) => page.locator('#notice', { hasText: text }).waitFor();
const settled = () => page.locator('#notice:not([aria-busy])').waitFor({ state: 'attached' });
const typed = () => page.locator('textarea').first().inputValue();
const formOf = (button) => page.locator(`form:has(button:text-is("${button}"))`).first();

// Opens a page, and waits until the earlier one is gone.
async function visit(route) {
  const earlier = await page.$('main > .page');
  await page.goto(`${cluster.url()}/console/#/${route}`);
  await page.waitForFunction((element) => !element.isConnected, earlier);
}

// Runs an action that must ask a question, answers it with no, and returns the question.
async function declined(action) {
  isAgreeing = false;
  await Promise.all([page.waitForEvent('dialog'), action()]);
  isAgreeing = true;
  return questions.at(-1);
}

async function edit(text) {
  await press('Edit');
  await page.fill('textarea', text);
}

// Sends a request as another client, and returns the JSON of the response.
async function call(method, path, body, headers = {}) {
  const response = await fetch(`${cluster.url()}/v1/${path}`, {
    method,
    body: Buffer.isBuffer(body) ? body : JSON.stringify(body),
    headers: { ...headers, authorization: `Bearer ${operator}` },
  });
  const text = await response.text();
  assert.ok(response.ok || (method === 'GET' && response.status === 404), text);
  return text ? JSON.parse(text) : undefined;
}
const operate = (at, operation) => call('POST', `data/${at}`, operation);
const remove = (at) => call('DELETE', `data/${at}?as=document`);
const valueOf = async (at) => (await call('GET', `data/${at}?as=document`)).value;

// Lets `handle` take the page's next request of this method. The route stays, because a request
// that the page sends while the last route is being removed can hang.
async function onNext(method, handle) {
  let isTaken = false;
  await page.route('**/v1/**', (route) => {
    if (isTaken || route.request().method() !== method) return route.fallback();
    isTaken = true;
    return handle(route);
  });
}

// Lets the request reach the node, and loses its response.
const cutResponse = (route) => route.fetch().then(() => route.abort());

test('an edit of a deleted key is refused, revives nothing, and keeps its text', async () => {
  const keys = {
    'docs/gone/document': { document: { title: 'Milk' } },
    'last/gone/document': { document: { title: 'Milk' } },
    'app/gone/plain': { put: { title: 'Milk' } },
  };
  for (const [at, creation] of Object.entries(keys)) {
    await operate(at, creation);
    await visit(`data/${at}`);
    await edit('{"title": "Tea"}');
    await remove(at);
    await press('Save');
    await notices('Nothing was changed: the key was deleted');
    assert.deepEqual([await typed(), await valueOf(at)], ['{"title": "Tea"}', undefined]);
  }
  await pictures(page, 'deleted');
});

test('a delete between the write and the next read is reported, with the typed text', async () => {
  await operate('docs/gone/late', { document: { title: 'Milk' } });
  await visit('data/docs/gone/late');
  await edit('{"title": "Tea"}');
  await onNext('POST', async (route) => {
    const response = await route.fetch();
    await remove('docs/gone/late');
    await route.fulfill({ response });
  });
  await press('Save');
  await notices(/the key does not exist now.*"Tea"/);
});

test('an edit of a plain value undoes the change of another client only on request', async () => {
  for (const at of ['docs/plain/ada', 'core/plain/ada']) {
    await operate(at, { put: { city: 'Oslo', phone: 1 } });
    await visit(`data/${at}`);
    await edit('{"city": "Turin", "phone": 1}');
    await operate(at, { put: { city: 'Oslo', phone: 2 } });
    await press('Save');
    await notices(CHANGED);
    await notices('"phone": 2');
    assert.deepEqual(await valueOf(at), { city: 'Oslo', phone: 2 });
    if (at.startsWith('docs')) await pictures(page, 'changed');

    await page.fill('textarea', '{"city": "Turin", "phone": 2}');
    await press('Save anyway');
    await notices('Saved.');
    assert.deepEqual(await valueOf(at), { city: 'Turin', phone: 2 });
  }
});

test('an edit, a delete or a creation does not replace a field that another client has written', async () => {
  const at = 'docs/fields/lamp';
  await visit(`data/${at}`);
  await page.fill('textarea', '{"price": 1}');
  await operate(at, { document: { price: 5, stock: 9 } });
  await press('Save');
  await notices('price: 5');

  await press('Read the key again');
  await edit('{"price": 6, "stock": 9}');
  await operate(at, { patch: { price: 7 } });
  await press('Save');
  await notices('price: 7');
  await page.locator('#origin', { hasText: 'price: 7' }).waitFor();
  await press('Cancel');
  await press('Delete key');
  await page.getByRole('button', { name: 'Delete anyway' }).waitFor();
  await operate(at, { patch: { stock: 8 } });
  assert.match(await declined(() => press('Delete anyway')), /changed once more/);
  await notices('"stock": 8');
  assert.deepEqual(await valueOf(at), { price: 7, stock: 8 });
  await press('Delete anyway');
  await notices('Deleted.');
});

test('a sibling that survives a merge or a delete is reported', async () => {
  const at = 'app/siblings/ada';
  for (const put of ['first', 'second']) await operate(at, { put });
  await visit(`data/${at}`);
  await sees('2 siblings');
  await operate(at, { put: 'third' });
  await press('Keep this one');
  await notices(SURVIVED);
  await sees('"third"');
  await pictures(page, 'survived');

  await operate(at, { put: 'fourth' });
  await press('Delete key');
  await page.locator('h2', { hasText: 'JSON' }).waitFor();
  await notices(SURVIVED);
  assert.equal(await valueOf(at), 'fourth');
});

test('values that the node stores in another form count as saved', async () => {
  await visit('data/docs/forms/odd');
  const odd =
    '"z": {"b": {}, "\\u0061": null}, "text": "\\u00e9\\/", "n": 1.50e1, "list": [{"b": 1, "a": 2}]';
  await page.fill('textarea', `{${odd}}`);
  await press('Save');
  await notices('Saved.');
  await edit(`{"more": {${odd}}, "z": {}, "n": []}`);
  await press('Save');
  await page.locator('pre.value', { hasText: 'more' }).waitFor();
  await notices('Saved.');
});

test('a new field of any type ends with its document', async () => {
  const at = 'app/visits/ada';
  await call('POST', `data/${at}?expires_in=100000`, { document: { pages: 1 } });
  const { lifetime } = await call('GET', `data/${at}`);
  await visit(`data/${at}`);
  await press('Fields');
  const creation = page.locator('.stack:has(> label:has-text("Create it as"))');
  const creations = {
    JSON: () => creation.locator('textarea').fill('"x"'),
    counter: () => creation.locator('input').fill('2'),
    set: () => creation.locator('input').fill('a'),
    flag: () => {},
  };
  for (const [type, fill] of Object.entries(creations)) {
    await page.fill('input[name=field]', type);
    await press('Add field');
    await creation.locator('label select').selectOption(type);
    await fill();
    await creation.getByRole('button', { name: /^(Save|Add|Turn on)$/ }).click();
    await page.getByRole('button', { name: `Remove ${type}` }).waitFor();
    await notices('Saved.');
  }
  assert.deepEqual((await call('GET', `data/${at}`)).lifetime, lifetime);
});

test('nothing discards typed text without a question', async () => {
  const at = 'docs/drafts/note';
  await operate(at, { document: { text: 'old' } });
  await operate(at, { path: ['visits'], counter_add: 1 });
  await visit(`data/${at}`);
  await edit('{"draft');
  assert.equal(await declined(() => press('Fields')), DISCARD);
  assert.equal(await declined(() => follow('Nodes')), DISCARD);
  await page.waitForURL(/drafts\/note$/);
  assert.equal(await declined(() => press('Log out')), DISCARD);
  assert.equal(await declined(() => page.evaluate(() => location.reload())), 'beforeunload');
  assert.equal(await typed(), '{"draft');

  await press('Fields');
  await edit('"draft"');
  await page.fill('input[name=amount]', '1');
  assert.match(await declined(() => press('Add')), /typed in another field/);
  await page.fill('input[name=amount]', '');
  assert.equal(await declined(() => press('JSON')), DISCARD);
  await onNext('POST', (route) => route.abort());
  await press('Save');
  await notices('The change may or may not have been made');
  assert.equal(await declined(() => press('Read the key again')), DISCARD);
  assert.deepEqual([await typed(), await valueOf(at)], ['"draft"', { text: 'old', visits: 1 }]);

  // Text that is saved is no reason for a question.
  questions.length = 0;
  await press('Save');
  await notices('Saved.');
  await visit('data/docs/drafts/new');
  assert.deepEqual(questions, []);
  await page.fill('textarea', '{"draft');
  assert.equal(await declined(() => page.selectOption('#value select', 'text')), DISCARD);
  assert.deepEqual(
    [await typed(), await page.inputValue('#value select')],
    ['{"draft', 'document'],
  );

  for (const city of ['Oslo', 'Turin']) await operate('app/drafts/merge', { put: { city } });
  await visit('data/app/drafts/merge');
  await page.fill('textarea', '{"draft');
  const unchosen = await page.$('input[type=radio]:not(:checked)');
  assert.equal(await declined(() => unchosen.click()), DISCARD);
  assert.deepEqual([await typed(), await unchosen.isChecked()], ['{"draft', false]);
});

test('a save without a change writes nothing, and says so', async () => {
  const keys = { 'docs/same/document': { document: { a: 1 } }, 'app/same/plain': { put: [1] } };
  for (const [at, creation] of Object.entries(keys)) {
    await operate(at, creation);
    const before = await call('GET', `data/${at}`);
    await visit(`data/${at}`);
    await press('Edit');
    await press('Save');
    await notices(NEEDLESS);
    assert.deepEqual(await call('GET', `data/${at}`), before);
  }
});

test('a collection lists the indexes above it, and a refused index names its remedy', async () => {
  await operate('docs/user:1:todos/a', { document: { zip: '10007' } });
  await call('PUT', 'keyspaces/docs/indexes/above', { collection: 'user', paths: ['zip'] });
  await call('PUT', 'keyspaces/docs/indexes/beside', { collection: 'use', paths: ['zip'] });
  await visit('data/docs/user:1:todos');
  await page.locator('#indexes > *').waitFor();
  assert.deepEqual(await page.locator('#indexes td:first-child').allTextContents(), ['above']);

  await page.getByLabel('Name of the index').fill('above');
  await page.getByLabel('Fields of the index').fill('city');
  await press('Create index');
  await sees('shoal index drop docs above');
});

test('a filter ignores spaces around its field, and says how to find a string of digits', async () => {
  await operate('docs/places/a', { document: { zip: '10007' } });
  await visit('data/docs/places');
  await page.fill('input[name=path]', 'zip ');
  await page.fill('input[name=operand]', '10007');
  await press('Filter');
  await sees('No key matches. If the field holds strings, write "10007" with the quotes.');
  assert.equal(await page.textContent('#conditions code'), 'zip = 10007');
  await pictures(page, 'quotes');
});

test('a file has the type of its name, and a text is shown in its charset', async () => {
  writeFileSync(join(cluster.directory, 'pic.png'), await page.screenshot());
  await cluster.run(['file', 'put', 'docs/named', 'pic.png']);
  await visit('data/docs/named');
  await follow('pic.png');
  await page.getByRole('img', { name: /^Preview/ }).waitFor();

  const latin = Buffer.from('Grüße', 'latin1');
  const types = { 'named.txt': 'text/plain; charset=ISO-8859-1', 'unnamed.txt': 'text/plain' };
  for (const [name, type] of Object.entries(types)) {
    await cluster.run(['file', 'put', 'docs/named', '-', '--name', name, '--type', type], latin);
    await visit('data/docs/named');
    await follow(name);
    await page.locator('#preview', { hasText: 'Grüße' }).waitFor();
  }
  await sees('It is shown as ISO 8859-1.');
});

test('an edited text in another charset is stored with the type of its new bytes', async () => {
  const headers = { 'content-type': 'text/plain; charset=iso-8859-1' };
  await call('PUT', 'data/last/texts/old', Buffer.from('Grüße', 'latin1'), headers);
  await visit('data/last/texts/old');
  await press('Edit');
  await press('Save');
  await notices(NEEDLESS);
  await edit('Grüße €');
  await press('Save');
  await notices('Saved.');
  assert.deepEqual(await valueOf('last/texts/old'), {
    base64: Buffer.from('Grüße €').toString('base64'),
    content_type: 'text/plain; charset=utf-8',
  });
});

test('the table of keys fetches no chunk, and files are found behind other keys', async () => {
  const others = Array.from({ length: 12 }, (_, at) => ({ at: `docs/mixed/!${at}`, put: at }));
  await call('POST', 'batch', others);
  await cluster.run(['file', 'put', 'docs/mixed', '-', '--name', 'large'], Buffer.alloc(600000));
  await cluster.run(['file', 'put', 'docs/hollow', '-', '--name', 'empty']);

  const bodies = [];
  const record = (response) =>
    /\/v1\/(data|query|batch)/.test(response.url()) && bodies.push(response.body());
  page.on('response', record);
  await visit('data/docs/mixed?keys=true');
  await sees(/^16 keys$/);
  page.off('response', record);
  const received = Buffer.concat(await Promise.all(bodies)).length;
  assert.ok(received < 100000, `${received} bytes`);
  await pictures(page, 'chunks');

  await follow('Files');
  await sees(/^1 file$/);
  await visit('data/docs/hollow');
  await page.getByRole('link', { name: 'empty' }).waitFor();
});

test('the table of keys has the values of every kind of keyspace', async () => {
  const routes = {
    'core/listed/a': 'core/listed',
    'cache/listed': 'cache?prefix=listed',
    'last/listed/a': 'last?across=true',
  };
  for (const [at, route] of Object.entries(routes)) {
    await operate(at, { put: { at } });
    await visit(`data/${route}`);
    await page.getByRole('cell', { name: at, exact: true }).waitFor();
  }
});

// Opens a new group whose only member is an admin. Returns its id, and a function that reads the
// roles.
async function visitGroup(admin) {
  const { id } = await call('POST', 'groups', { kind: 'project' });
  await call('PUT', `groups/${id}/members/${admin}`, { role: 'admin' });
  await visit(`groups/${id}`);
  await formOf('Change').waitFor();
  const roles = async () => (await call('GET', `groups/${id}`)).members.map(({ role }) => role);
  return { id, roles };
}

test('no role of a member changes unnoticed, and a refused role leaves the menu', async () => {
  const admin = 'a'.repeat(32);
  const { id, roles } = await visitGroup(admin);
  await page.fill('input[name=user]', admin);
  await formOf('Add').locator('select').selectOption('viewer');
  await press('Add');
  await notices('already a member, with the role admin');
  assert.equal(await page.inputValue('input[name=user]'), admin);

  const menu = formOf('Change').locator('select');
  const shows = (role) =>
    menu.locator(`option[value=${role}]:checked`).waitFor({ state: 'attached' });
  await menu.selectOption('viewer');
  assert.match(await declined(() => press('Change')), /only admin/);
  await settled();
  await shows('admin');

  await menu.selectOption('viewer');
  const refusal = { status: 403, json: { code: 'forbidden', detail: 'no grant' } };
  await onNext('PUT', (route) => route.fulfill(refusal));
  await press('Change');
  await notices('Nothing was changed: no grant');
  await shows('admin');
  assert.deepEqual(await roles(), ['admin']);

  await menu.selectOption('editor');
  await call('DELETE', `groups/${id}/members/${admin}`);
  await press('Change');
  await notices('the user now is no member');
  assert.deepEqual(await roles(), []);
});

test('an invitation without a response is listed, and a code stays until its invitation ends', async () => {
  const { id } = await visitGroup('b'.repeat(32));
  await formOf('Invite').locator('select').selectOption('editor');
  await onNext('POST', cutResponse);
  await press('Invite');
  await notices('The change may or may not have been made');
  await press('Withdraw');
  await notices('Saved.');

  await page.fill('input[name=user]', 'half@typed');
  await press('Invite');
  const code = page.getByText(`${id}.`);
  await code.waitFor();
  await settled();
  await declined(() => press('Publish'));
  await settled();
  await press('Publish');
  await page.getByRole('button', { name: 'Unpublish' }).waitFor();
  assert.deepEqual(
    [await code.count(), await page.inputValue('input[name=user]')],
    [1, 'half@typed'],
  );
  await pictures(page, 'invitation');
  await press('Withdraw');
  await code.waitFor({ state: 'detached' });
});

test('a pasted link logs in, a damaged token is called invalid, and a login keeps typed text', async () => {
  await visit('data/docs/login/draft');
  await page.fill('textarea', '{"kept": true}');
  await page.goto(`${cluster.url()}/console/#token=shoal_wrong`);
  await sees('The token was refused.');
  assert.match(page.url(), /#\/data\/docs\/login\/draft$/);
  await page.fill('input[name=token]', 'shoal_abc…');
  await press('Log in');
  await sees('Invalid token: it contains “…”');
  await pictures(page, 'invalid-token');

  await page.goto(cluster.console);
  await press('Save');
  await notices('Saved.');
  assert.deepEqual(await valueOf('docs/login/draft'), { kept: true });

  await Promise.all([page.waitForEvent('load'), press('Log out')]);
  await page.getByRole('button', { name: 'Log in' }).waitFor();
  await page.goto(cluster.console);
  await sees('Document of 1 field');
  assert.doesNotMatch(page.url(), /token/);
});
