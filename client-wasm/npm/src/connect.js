// Opens the replica of a browser: finds the cluster and the account, and with them the store.

import { ShoalError, within } from './errors.js';
import { discover } from './link.js';
import { load } from './module.js';
import { Shoal } from './shoal.js';
import { MemoryStore, openStore, recall, remember } from './store.js';
import { accountOf, fetchToken, tokensOf } from './token.js';

// How long a browser that has been here before waits to hear that the cluster, or the user, is another one now.
const CLUSTER_MS = 200;
const ACCOUNT_MS = 2000;
const MISTAKEN = { auth: 'other-user', problem: 'another user has logged in: reload' };

export async function connect(options = {}) {
  const { nodes = globalThis.location?.origin, storage = 'browser', wasm, signal } = options;
  const { transport = 'auto', webSocket = globalThis.WebSocket, token } = options;
  const urls = [nodes].flat().filter(Boolean);
  if (urls.length === 0) throw new ShoalError('config', 'name a node: connect({ nodes: "http://host:7400" })');

  const [clusterPlace, accountPlace] = [`shoal/${urls[0]}`, `shoal/${urls[0]}/account`];
  const isNamed = options.account != null;
  const user = !isNamed && token && fetchToken(token).then(accountOf);
  const [cluster, account] = await Promise.all([
    freshOrLast(discover(urls).then(JSON.stringify), clusterPlace, CLUSTER_MS).then(JSON.parse),
    user ? freshOrLast(user, accountPlace, ACCOUNT_MS) : String(options.account ?? ''),
    load(wasm),
  ]);

  // Each account has its own store, so that the next person who uses this browser does not find the data of the last one.
  const name = `shoal/${cluster.cluster}/${account}`;
  const onOtherCluster = () => discover(urls).then((other) => remember(clusterPlace, JSON.stringify(other)), () => {});
  const onLogout = () => recall(accountPlace) === account && remember(accountPlace);

  // The account may be the last one of this browser. The first token shows whether that user is still here.
  let isGuess = Boolean(user && account);
  const onOwner = (owner) => {
    if (!owner || !isGuess) return;
    isGuess = false;
    if (owner !== account) shoal.abandon(MISTAKEN);
  };
  const shoal = new Shoal(name, { urls, transport, webSocket, token: tokensOf(account, isNamed, token, onOwner), onOtherCluster, onLogout }, cluster);
  await shoal.open(storage === 'memory' ? new MemoryStore() : await openStore(name));
  if (user) user.then(onOwner, () => {});
  signal?.addEventListener('abort', () => shoal.close());
  if (signal?.aborted) shoal.close();
  signal?.throwIfAborted();
  return shoal;
}

// Returns the text of the promise `fresh`, and stores it at `place`. If it is empty, fails or takes longer than `ms`,
// returns the text that was stored before, if there is one.
async function freshOrLast(fresh, place, ms) {
  const last = recall(place);
  fresh.then((text) => text && remember(place, text), () => {});
  return last ? (await within(ms, '', () => fresh).catch(() => {})) || last : fresh;
}
