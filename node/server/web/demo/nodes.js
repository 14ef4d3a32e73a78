// Buttons that stop and start the nodes of `shoal dev`. This is a toy of the demo, and no part of the client.
//
// The link that `shoal dev` prints ends in `#dev=PORT-SECRET`: the port on which it takes orders, and the secret for them.

const EVERY_MS = 2000;
const PLACE = 'shoal-dev';

const find = (id) => document.getElementById(id);
const buttons = new Map();
let refusal;

function takeLink() {
  const given = location.hash.match(/^#dev=(\d+-[0-9a-f]+)$/);
  if (!given) return;
  localStorage.setItem(PLACE, given[1]);
  history.replaceState(null, '', location.pathname);
}

// Gives an order, and shows the nodes as they are afterwards.
async function give(order) {
  try {
    const [port, secret] = localStorage.getItem(PLACE).split('-');
    const request = { method: 'POST', headers: { authorization: `Bearer ${secret}` }, body: JSON.stringify(order) };
    const { nodes, failed } = await (await fetch(`http://127.0.0.1:${port}/`, request)).json();
    if (order !== 'list') refusal = failed?.message;
    if (nodes) show(nodes);
  } catch {
    // The page has no link, or its `shoal dev` has ended.
    find('nodes').replaceChildren();
    find('advice').textContent = 'To stop and start nodes from here, open the link to the demo that “shoal dev” has printed.';
  }
}

function show(nodes) {
  const all = nodes.map(({ name, running }) => {
    if (!buttons.has(name)) buttons.set(name, document.createElement('button'));
    const button = Object.assign(buttons.get(name), { className: running ? 'running' : '', textContent: `${running ? 'Stop' : 'Start'} ${name}` });
    button.onclick = async () => {
      if (button.ariaDisabled) return;
      button.ariaDisabled = 'true';
      await give({ [running ? 'stop' : 'start']: name });
      button.ariaDisabled = null;
    };
    return button;
  });
  // Buttons that stay in the page keep the keyboard's focus.
  const shown = find('nodes').children;
  if (shown.length !== all.length || all.some((button, at) => button !== shown[at])) find('nodes').replaceChildren(...all);

  const running = nodes.filter((node) => node.running);
  const own = running.find(({ address }) => address.endsWith(`:${location.port}`));
  find('console').href = own || running.length === 0 ? '/console/' : `http://${running[0].address}/console/`;
  find('advice').textContent = refusal ?? advice(nodes.length - running.length, nodes.length);
}

function advice(stopped, all) {
  if (stopped === 0) return 'Stop a node and change the list: it goes on working.';
  if (stopped === 1 && all >= 3) return 'The other nodes take the changes, and the stopped one gets them when it returns.';
  return 'Changes that reach too few nodes wait in this browser. Start the nodes, and they are delivered.';
}

async function watch() {
  await give('list');
  setTimeout(watch, EVERY_MS);
}

if (['127.0.0.1', 'localhost'].includes(location.hostname)) {
  takeLink();
  addEventListener('hashchange', takeLink);
  find('cluster').hidden = false;
  watch();
}
