// The page of the costliest requests in the whole cluster, as `shoal top` prints them.

import { fetchJson } from './api.js';
import { card, faint, link, make, number, problem, remark, table, update } from './dom.js';

const HEADS = ['Request', 'Total', 'Count', 'Slowest', 'Examined', 'Returned', 'Index', 'By'];

export function requestsPage(page) {
  const costs = make('div', { id: 'costs' });
  page.append(make('h1', { class: 'unseen' }, 'Requests'), card('Costliest requests', costs));

  // The node logs each refusal, so the page does not ask again after one.
  let isRefused = false;
  let isAsking = false;
  return async () => {
    if (isRefused || isAsking) return;
    isAsking = true;
    try {
      update(costs, showCosts(await fetchJson('/v1/top')));
    } catch (error) {
      isRefused = error.code === 'forbidden';
      const needsAdmin = { message: 'this page needs a token with the grant admin:*' };
      update(costs, problem(isRefused ? needsAdmin : error));
    }
    isAsking = false;
  };
}

function showCosts({ shapes, silent_nodes: silentNodes }) {
  const missing =
    silentNodes.length > 0 &&
    make('p', { class: 'warn' }, `The requests of ${silentNodes.join(', ')} are missing.`);
  const explanation = remark(
    'Sums over all nodes for the last 15 to 30 minutes. All queries and scans count, each page as ',
    'one request. Other requests count only if they were slow. See ',
    link('#/runbooks/slow-requests', 'the runbook'),
    '.',
  );
  if (shapes.length === 0)
    return [missing, make('p', {}, 'There were no queries and no slow requests.'), explanation];
  return [missing, table(HEADS, shapes.map(shapeRow)), explanation];
}

function shapeRow(shape) {
  const place = [shape.keyspace, shape.collection].filter(Boolean).join('/');
  const request = make('code', {}, `${shape.operation} ${place} ${shape.query}`);
  const advice =
    shape.advice &&
    make('div', { class: 'warn' }, 'An index would help: ', make('code', {}, shape.advice));
  const failures = shape.failed > 0 && faint(` (${number(shape.failed)} failed)`);
  return [
    [request, advice],
    duration(shape.total_ms),
    [number(shape.requests), failures],
    duration(shape.max_ms),
    number(shape.examined),
    number(shape.returned),
    shape.index ?? faint('none'),
    shape.by,
  ];
}

function duration(ms) {
  return ms < 1000 ? `${ms.toFixed(1)}\u00a0ms` : `${(ms / 1000).toFixed(1)}\u00a0s`;
}
