// The last chapters of the story: whatever goes wrong, the tracker keeps a user's text, and says
// what has happened. Leaves screenshots in target/screenshots for a person to look at.
//
// Dan is the admin of a new project. Eve's role changes, and her network can be cut. Her page has
// no service worker, as under `npm run dev`.

import assert from 'node:assert/strict';
import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { network } from './network.mjs';
import { clientOf } from './site.mjs';

const SCREENSHOTS = join(import.meta.dirname, '../../target/screenshots');
const PICTURE = join(import.meta.dirname, '../../docs/images/tracker.png');
const OTHER_FILE = join(import.meta.dirname, 'package.json');
const TITLES = '.issues li a';
const TEXT = '.cm-content';
const COMMENT = '[aria-label=Comment]';
const NEW_ISSUE = '[aria-label="New issue"]';

const evesNetwork = await network();
let cluster;
let url;
let project;
let dan;
let eve;
// Clients with the tokens of the two, for what they do on other devices.
let asDan;
let asEve;

async function screenshot(tab, name) {
  mkdirSync(SCREENSHOTS, { recursive: true });
  await tab.page.bringToFront();
  await tab.page.screenshot({ path: join(SCREENSHOTS, `tracker-${name}.png`) });
}

async function linkFor(role) {
  return `${url}#/join/${(await asDan.invite(project, role)).code}`;
}

async function makeEve(role) {
  await asDan.addMember(project, (await asEve.me()).user, role);
}

async function takeEveOffline() {
  await eve.shows('.sync', 'Synced');
  evesNetwork.cut([0, 1, 2].map((node) => cluster.base + node));
  await eve.says('Offline');
}

// A node may accept her writes until its copy of the group expires.
async function untilNodesRefuseEve() {
  const headers = { authorization: `Bearer ${await cluster.run(['dev', 'token', 'Eve'])}` };
  const put = async (address, headers) =>
    (await fetch(address, { method: 'PUT', headers, body: '1' })).status;
  for (const node of [0, 1, 2]) {
    const address = `${cluster.url(node)}/v1/data/docs/project:${project}:texts/probe`;
    await dan.until(403, put, address, { ...headers, 'content-type': 'application/json' });
  }
}

async function attach(tab, path) {
  await (await tab.page.$('[aria-label="Attach files"]')).uploadFile(path);
  await tab.until('', () => document.querySelector('[type=file]').value);
}

async function press(tab, key, count) {
  for (let pressed = 0; pressed < count; pressed++) await tab.page.keyboard.press(key);
}

// The members are in the order of their ids.
function showsRoles(tab, ...roles) {
  const look = () =>
    [...document.querySelectorAll('.members select')].map(({ value }) => value).sort();
  return tab.until(roles, look);
}

async function keysOf(path) {
  return (await asDan.scanPage(path)).rows.map(({ key }) => key).sort();
}

const countReplicas = async () =>
  (await indexedDB.databases()).filter(({ name }) => /^shoal.*"]$/.test(name)).length;

// `begin` resolves to the `cluster`, the `url` of the tracker, and `arrive`, which opens a browser.
export function mishaps(chapter, begin) {
  chapter('mishaps: two users begin a project', async () => {
    const stage = await begin();
    ({ cluster, url } = stage);
    dan = await stage.arrive('Dan', undefined, url);
    await dan.signIn('Dan');
    await dan.enter('Project name', 'Harbor');
    await dan.enter('New issue', 'Dock');
    await dan.click('Dock');
    project = await dan.page.evaluate(() => location.hash.split('/')[2]);
    asDan = clientOf(cluster, await cluster.run(['dev', 'token', 'Dan']));
    asEve = clientOf(cluster, await cluster.run(['dev', 'token', 'Eve']));

    eve = await stage.arrive('Eve', evesNetwork, 'about:blank');
    await eve.page.evaluateOnNewDocument(() => delete Navigator.prototype.serviceWorker);
    await eve.page.goto(await linkFor('editor'));
    await eve.signIn('Eve');
    await eve.click('Join');
    await eve.shows(`${TITLES}, .sync`, 'Synced', 'Dock');
  });

  chapter('mishaps: an editor that cannot be loaded leaves the rest of the page', async () => {
    evesNetwork.cut();
    await eve.click('Dock');
    await eve.says('The editor for the description could not be loaded');
    await eve.shows('.title', 'Dock');
    await screenshot(eve, 'no-editor');
    evesNetwork.restore();
    await eve.click('Reload');
    await eve.shows(TEXT, 'No description');
  });

  chapter('mishaps: entries that are typed quickly arrive whole', async () => {
    await eve.type(NEW_ISSUE, 'alpha one\nbeta two\n  \ngamma three\n');
    await dan.shows(TITLES, 'gamma three', 'beta two', 'alpha one', 'Dock');
  });

  chapter('mishaps: a title is kept after a reload, and after going back', async () => {
    await eve.click('alpha one');
    await eve.shows('.title', 'alpha one');
    await eve.type('.title', ' more');
    await eve.page.reload();
    await eve.shows('.title', 'alpha one more');
    await eve.type('.title', ' time');
    await eve.page.evaluate(() => history.back());
    await dan.shows(TITLES, 'gamma three', 'beta two', 'alpha one more time', 'Dock');
  });

  chapter('mishaps: a comment that is too long stays in its field', async () => {
    const long = 'Größe '.repeat(1350).trim();
    await dan.type(COMMENT, '');
    // Typing it would take long, and Firefox lets the driver insert only one character at a time.
    await dan.page.evaluate((text) => document.execCommand('insertText', false, text), long);
    await dan.page.keyboard.press('Enter');
    await dan.shows(`${COMMENT}, .comments [role=alert]`, long, 'Too long.');
    await screenshot(dan, 'too-long');

    const key = `${Date.now()}-0:${(await asDan.me()).user}`;
    const comment = { issue: 'any', text: long };
    await assert.rejects(asDan.putDocument(`docs/project:${project}:comments/${key}`, comment), {
      code: 'forbidden',
      message: /the field `text` is too long: 10799 bytes/,
    });
  });

  chapter('mishaps: typed text outlasts a lost right, and the members follow', async () => {
    await dan.click('members');
    await showsRoles(dan, 'admin', 'editor');
    await eve.click('Dock');
    await eve.shows('.title', 'Dock');
    await eve.type(COMMENT, 'Half a thought');
    await eve.type(NEW_ISSUE, 'Crane');

    await makeEve('viewer');
    await showsRoles(dan, 'admin', 'viewer');
    await eve.shows('.unsaved q', 'Half a thought', 'Crane');
    await eve.says('You no longer have permission');
    await screenshot(eve, 'demoted');
    await eve.page.reload();
    await eve.shows('.title', 'Dock');

    await makeEve('editor');
    await eve.shows(`${NEW_ISSUE}, ${COMMENT}`, 'Crane', 'Half a thought');
    await eve.shows('.unsaved q');
    await dan.click('issues');
  });

  const description = 'The server must not retry. Budget: 700';

  chapter('mishaps: refused text is shown as it was written, with its place', async () => {
    await takeEveOffline();
    await eve.type(TEXT, 'The serverr');
    await press(eve, 'Backspace', 1);
    await eve.type(TEXT, ' must retry. Budget: 500');
    await press(eve, 'Backspace', 3);
    await eve.type(TEXT, '700');
    await press(eve, 'ArrowLeft', 'retry. Budget: 700'.length);
    await eve.page.keyboard.type('not ');
    await eve.shows(TEXT, description);
    // The edits of a page that has ended are read as well.
    await eve.page.reload();
    await eve.shows(TEXT, description);
    await attach(eve, PICTURE);
    await attach(eve, OTHER_FILE);

    await makeEve('viewer');
    await untilNodesRefuseEve();
    evesNetwork.restore();
    await eve.shows('.sync', 'Synced');
    await eve.shows('.refused .place', ...Array(3).fill('Harbor › Dock'));
    await eve.says(description);
    await screenshot(eve, 'refused');
  });

  chapter('mishaps: one refused file is discarded, and another one retried', async () => {
    await eve.click('Discard', 'package.json');
    await eve.until(2, () => document.querySelectorAll('.refused li').length);
    await makeEve('editor');
    await eve.click('Retry', 'tracker.png');
    await eve.shows('.refused q', description);
    await eve.click('Retry all');
    await eve.shows('.sync, .refused q', 'Synced');

    await dan.click('Dock');
    await dan.shows(`${TEXT}, .attachments .name`, description, 'tracker.png');
    await dan.until(true, () => document.querySelector('.attachments img')?.naturalWidth > 0);
    await dan.click('Detach');
    await eve.shows('.attachments .name');
    assert.equal(dan.questions.at(-1), 'Delete tracker.png for all members?');
  });

  chapter('mishaps: what was added to a deleted issue is shown, and then deleted', async () => {
    const paths = ['texts', 'comments'].map((name) => `docs/project:${project}:${name}`);
    paths.push(`docs/project:${project}:attachments`, `files/project:${project}:attachments`);
    const stored = async () => (await Promise.all(paths.map(keysOf))).flat();
    await dan.shows('.sync', 'Synced');
    const before = await stored();

    await eve.click('beta two');
    await eve.shows('.title', 'beta two');
    await takeEveOffline();
    await eve.type(TEXT, 'Steps to follow');
    await eve.enter('Comment', 'Seen twice');
    await attach(eve, OTHER_FILE);
    await eve.type(COMMENT, 'And also');
    await dan.click('beta two');
    await dan.shows('.title', 'beta two');
    await dan.click('Delete issue');
    await dan.shows(`.sync, ${TITLES}`, 'Synced', 'gamma three', 'alpha one more time', 'Dock');

    evesNetwork.restore();
    const texts = ['And also', 'Steps to follow', 'Seen twice', 'package.json'];
    await eve.shows('.unsaved q', ...texts);
    await eve.shows('.unsaved .place', ...texts.map(() => 'Harbor › beta two'));
    await screenshot(eve, 'deleted');
    await eve.page.reload();
    for (const text of texts) await eve.click('Discard', text);
    await eve.shows('.sync, .unsaved q', 'Synced');
    let left;
    do left = (await stored()).filter((key) => !before.includes(key));
    while (left.length > 0);
  });

  chapter('mishaps: a link does not change the role of a member, and says so', async () => {
    await eve.page.goto(await linkFor('admin'));
    await eve.click('Join');
    await eve.says('You are already a member, as editor');
    await screenshot(eve, 'member');
    await eve.click('Open the project');
  });

  chapter('mishaps: two admins change the name and the introduction', async () => {
    await makeEve('admin');
    await eve.click('about');
    await eve.shows('[name=name]', 'Harbor');
    await takeEveOffline();
    await eve.type('[name=name]', ' East');
    await eve.click('Save');
    await dan.click('about');
    await dan.type('[name=text]', 'Ships and cranes');
    await dan.click('Save');
    await dan.shows('.sync, form .hint', 'Synced');
    await eve.says('1 unsent');

    evesNetwork.restore();
    for (const each of [dan, eve])
      await each.shows('[name=name], [name=text]', 'Harbor East', 'Ships and cranes');
  });

  chapter('mishaps: a former member keeps typed text, and leaves the list', async () => {
    await dan.click('members');
    await showsRoles(dan, 'admin', 'admin');
    await asEve.removeMember(project, 'me');
    await showsRoles(dan, 'admin');
    await eve.says('You are no longer a member');
    // The picture is of a phone. Puppeteer cannot resize a page of Firefox 140.
    if (process.env.TRACKER_BROWSER !== 'firefox') {
      await eve.page.setViewport({ width: 390, height: 780 });
    }
    await screenshot(eve, 'removed');
    await eve.click('Discard', 'Crane');
    await eve.shows('.unsaved :is(.place, q)', 'Harbor East › Dock', 'Half a thought');

    await dan.click('Leave');
    await dan.says('A project needs an admin');
    await dan.click('about');
    await dan.click('Delete project');
    await dan.says('Start a project');
  });

  chapter('mishaps: no replica stays behind after switching accounts and signing out', async () => {
    // Unsaved text keeps Eve's replica at first. It goes with Cy's, at the next switch.
    await eve.click('Account of Eve');
    await eve.signIn('Cy', 'Switch account');
    assert.match(eve.questions.at(-1), /your data stays on this device/);
    await eve.shows('.sync, .unsaved q', 'Synced');
    await eve.until(2, countReplicas);
    await eve.click('Account of Cy');
    await eve.signIn('Dan', 'Switch account');
    await eve.shows('.sync', 'Synced');
    await eve.until(1, countReplicas);

    await eve.click('Account of Dan');
    await eve.signIn('Eve', 'Switch account');
    await eve.shows('.unsaved q', 'Half a thought');
    await eve.click('Account of Eve');
    await eve.click('Sign out');
    await eve.says('Plan work with your team');
    await eve.until(0, countReplicas);
    assert.doesNotMatch(await eve.page.evaluate(() => JSON.stringify(localStorage)), /thought/);
  });
}
