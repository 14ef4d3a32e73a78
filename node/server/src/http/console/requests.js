// The page of the costliest requests in the whole cluster, as `shoal top` prints them.

import { card, faint, link, make, number, remark, table } from './dom.js';
import { polled } from './polling.js';

const HEADS = ['Request', 'Total', 'Count', 'Slowest', 'Examined', 'Returned', 'Index', 'By'];

export function requestsPage(page) {
  const costs = make('div', { id: 'costs' });
  page.append(make('h1', { class: 'unseen' }, 'Requests'), card('Costliest requests', costs));
  return polled(costs, '/v1/top', showCosts);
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
