// What lies between the two devices: their networks, and the nodes. An application needs none of
// this.

const EVERY_MS = 2000;

const find = (id) => document.getElementById(id);
// Each has `name`, `running` and `origin`; from `shoal dev` also `paused`, and the number of its
// cut links, `cuts`.
let nodes = [];
let devices = [];
let canControl = false;
let refusal;

// The network of one device. While its switch is off, its WebSockets are closed and no new one
// opens.
// The position is stored, because all tabs share a device's connection, and a reload must not send
// its writes.
export class Network {
  onchange = () => {};

  constructor(device, toggle) {
    const key = `shoal-demo-${device}`;
    const sockets = new Set();
    const apply = () => {
      toggle.checked = localStorage.getItem(key) !== 'off';
      if (!toggle.checked) for (const socket of sockets) socket.close();
      this.onchange();
    };
    toggle.onchange = () => {
      localStorage.setItem(key, toggle.checked ? 'on' : 'off');
      apply();
    };
    addEventListener('storage', (event) => event.key === key && apply());
    apply();

    this.WebSocket = class extends WebSocket {
      constructor(url) {
        if (!toggle.checked) throw new Error('the network is switched off');
        super(url);
        sockets.add(this);
        this.addEventListener('close', () => sockets.delete(this));
      }
    };
  }
}

// Moves the secrets out of the link that `shoal dev` prints. It ends in `#dev=PORT-SECRET`, which
// allows stopping, starting and isolating nodes, and with a policy in `&token=TOKEN`.
export function takeLink() {
  const given = new URLSearchParams(location.hash.slice(1));
  if (/^\d+-[0-9a-f]+$/.test(given.get('dev'))) localStorage.setItem('shoal-dev', given.get('dev'));
  if (given.has('token')) sessionStorage.setItem('shoal-token', given.get('token'));
  history.replaceState(null, '', location.pathname);
  addEventListener('hashchange', () => location.reload());
}

// Keeps showing the nodes, and a wire from each device (`{ id, db }`) to its node.
export async function showCluster(all) {
  devices = all;
  for (const { db } of devices) db.subscribe(showWires);
  for (;;) {
    await refresh('list');
    await new Promise((done) => setTimeout(done, EVERY_MS));
  }
}

// Shows a copy of a template for each value. A row stays in the page as long as its `id`, so that
// it keeps the focus.
export function showRows(list, template, values, fill) {
  const ids = new Set(values.map(({ id }) => id));
  const rows = new Map([...list.children].map((row) => [row.dataset.id, row]));
  for (const [id, row] of rows) if (!ids.has(id)) row.remove();
  values.forEach((value, at) => {
    const row = rows.get(value.id) ?? find(template).content.firstElementChild.cloneNode(true);
    row.dataset.id = value.id;
    if (list.children[at] !== row) list.insertBefore(row, list.children[at]);
    fill(row, value);
  });
}

async function refresh(order) {
  // This fails if the page has no link, or if its `shoal dev` has ended.
  const controlled = await askDev(order).catch(() => null);
  canControl = controlled !== null;
  nodes =
    controlled ??
    (await askNodes().catch(() => nodes.map((node) => ({ ...node, running: false }))));

  showRows(
    find('nodes'),
    'node',
    nodes.map((node) => ({ id: node.name, ...node })),
    showNode,
  );
  showSplit();
  showWires();
  const running = nodes.filter((node) => node.running);
  const isOwnStopped = nodes.some(
    ({ origin, running }) => !running && new URL(origin).port === location.port,
  );
  find('console').href = `${(isOwnStopped && running[0]?.origin) || ''}/console/`;
  find('advice').textContent = refusal ?? advice(running.length, nodes.length);
}

// Gives an order to `shoal dev`, and returns the nodes as they are afterwards.
async function askDev(order) {
  const [port, secret] = localStorage.getItem('shoal-dev').split('-');
  const request = {
    method: 'POST',
    headers: { authorization: `Bearer ${secret}` },
    body: JSON.stringify(order),
  };
  const outcome = await (await fetch(`http://127.0.0.1:${port}/`, request)).json();
  if (order !== 'list') refusal = outcome.failed?.message;
  return (
    outcome.nodes?.map((node) => ({
      ...node,
      running: node.running && !node.paused,
      cuts: node.cut_from.length,
      origin: `http://${node.address}`,
    })) ?? nodes
  );
}

// Returns the nodes as one of them knows them by gossip.
async function askNodes() {
  const ask = async (origin) =>
    (await fetch(`${origin}/shoal.json`, { signal: AbortSignal.timeout(EVERY_MS) })).json();
  const cluster = await ask('').catch(() => Promise.any(nodes.map(({ origin }) => ask(origin))));
  return cluster.nodes
    .map(({ name, alive, websocket: [url = location.href] }) => ({
      name,
      running: alive,
      origin: new URL(url.replace(/^ws/, 'http')).origin,
    }))
    .sort((a, b) => a.name.localeCompare(b.name, 'en', { numeric: true }));
}

function showNode(row, { name, running, paused, cuts }) {
  const isolated = 2 * cuts >= nodes.length;
  row.classList.toggle('isolated', isolated);
  row.classList.toggle('running', running);
  row.querySelector('h2').textContent = name;
  row.querySelector('p').textContent = running
    ? isolated
      ? 'isolated'
      : 'running'
    : paused
      ? 'paused'
      : canControl
        ? 'stopped'
        : 'unreachable';
  const action = running ? 'Stop' : 'Start';
  const button = Object.assign(row.querySelector('button'), {
    hidden: !canControl,
    textContent: action,
    ariaLabel: `${action} ${name}`,
  });
  orderOnClick(button, () => ({ [action.toLowerCase()]: name }));
}

// The split cuts off the node that Bob uses, so that his next write finds no quorum there.
function showSplit() {
  const isSplit = nodes.some(({ cuts }) => cuts > 0);
  const button = Object.assign(find('split'), {
    hidden: !canControl || nodes.length < 2,
    textContent: `${isSplit ? 'Heal' : 'Split'} the cluster`,
  });
  const victim = () =>
    nodes.find(({ name }) => name === devices.at(-1).db.status.node) ?? nodes.at(-1);
  orderOnClick(button, () =>
    isSplit ? 'heal' : { isolate: { nodes: [victim().name], from: [] } },
  );
}

function orderOnClick(button, order) {
  button.onclick = async () => {
    if (button.ariaDisabled) return;
    button.ariaDisabled = 'true';
    await refresh(order());
    button.ariaDisabled = null;
  };
}

// Draws each wire in a square of 100, with the device on the left. The style sheet turns it.
function showWires() {
  for (const { id, db } of devices) {
    const at =
      db.status.state === 'online' ? nodes.findIndex(({ name }) => name === db.status.node) : -1;
    const end = (100 * (at + 0.5)) / nodes.length;
    const wire = find(`${id}-wire`);
    wire.firstElementChild.setAttribute(
      'd',
      at < 0 ? 'M0 50 H55' : `M0 50 C60 50 40 ${end} 100 ${end}`,
    );
    wire.classList.toggle('cut', at < 0);
    wire.classList.toggle('busy', at >= 0 && db.status.pending > 0);
  }
}

function advice(running, all) {
  if (running === 0) return 'No node responds. Writes wait on the devices.';
  if (nodes.some(({ cuts }) => cuts > 0))
    return 'Writes need a majority of the nodes. Devices look for the side that has one.';
  if (running === all)
    return canControl
      ? 'No node is a leader. Stop any of them.'
      : 'To stop nodes from here, open the link that “shoal dev” prints.';
  if (running === all - 1 && all >= 3)
    return 'Writes go on. The missing node catches up when it returns.';
  return 'Writes that reach too few nodes wait on the devices.';
}
