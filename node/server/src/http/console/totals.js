// The keys, bytes and requests of the whole cluster.

import { fetchJson } from './api.js';
import {
  bytes,
  card,
  counted,
  faint,
  make,
  number,
  problem,
  remark,
  table,
  total,
  update,
} from './dom.js';

export const totalsRemark = ({ nodes, responded }) =>
  remark(
    make(
      'span',
      { class: responded < nodes && 'warn' },
      `${responded} of ${counted(nodes, 'node')} responded.`,
    ),
    ' Keys are estimates that count each key once, and lag behind the latest writes.',
  );

// Returns a card, and the function that brings it up to date.
export function totalsCard() {
  const content = make('div', { id: 'totals' });
  let earlier;
  let isLoading = false;

  function show(totals) {
    const now = { ...totals, at: performance.now() };
    // A node that restarts or falls silent takes its counts out of the sums.
    const rate = (kind) =>
      earlier?.responded === now.responded && now[kind] >= earlier[kind]
        ? `${number((1000 * (now[kind] - earlier[kind])) / (now.at - earlier.at))}/s`
        : faint('–');
    const keys = [
      now.keyspaces.some(({ keys }) => keys === null) && 'at least ',
      number(total(now.keyspaces, ({ keys }) => keys ?? 0)),
    ];
    update(
      content,
      table(
        ['Keys', 'Size of all replicas', 'Reads', 'Writes'],
        [[keys, bytes(now.bytes), rate('reads'), rate('writes')]],
        { class: 'record' },
      ),
      totalsRemark(now),
    );
    earlier = now;
  }

  function refresh() {
    if (isLoading) return;
    isLoading = true;
    fetchJson('/v1/totals')
      .then(show, (error) => update(content, problem(error)))
      .finally(() => (isLoading = false));
  }
  return { element: card('Whole cluster', content), refresh };
}
