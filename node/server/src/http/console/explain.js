// Draws `GET /v1/explain`: the writes that make up a key, the earlier ones that each may have
// replaced, and the replicas.

import { badge, card, faint, make, remark, short, table } from './dom.js';

// More boxes than this make no picture.
const BOXES_COUNT_MAX = 12;

export function explanation(known) {
  if (known.live.length + known.gone.length === 0) return [];
  const writer = (id) => known.writers[id] ?? `session ${id.slice(-4)}`;
  return [card('Where this comes from', picture(known, writer)), card('Replicas', replicas(known))];
}

function picture({ live, live_count: liveCount, gone }, writer) {
  const earlier = gone.slice(0, BOXES_COUNT_MAX);
  const current = live.slice(0, BOXES_COUNT_MAX);
  const past = ([by, first, last]) =>
    make(
      'li',
      {},
      make('b', {}, writer(by)),
      faint(
        first === last
          ? `write ${last}`
          : first === 1
            ? `writes up to ${last}`
            : `writes ${first} to ${last}`,
      ),
    );
  const present = ({ path, content, writer: by, number, written_at: at }) =>
    make(
      'li',
      {},
      make('code', {}, short([...path, content].join(': '), 80)),
      make(
        'span',
        {},
        make('b', {}, writer(by)),
        faint(
          number ? `, write ${number}` : ', all its additions',
          at && `, ${new Date(at).toLocaleString()}`,
        ),
      ),
    );

  // The boxes of a column have equal heights, so the middle of each is a fraction of the whole.
  const middle = (at, all) => (100 * (at + 0.5)) / all.length;
  const overlaps =
    ([by, first, last]) =>
    ([other, from, to]) =>
      by === other && first <= to && from <= last;
  const edges = current.flatMap((piece, to) =>
    earlier.map((range, from) => {
      const start = middle(from, earlier);
      const end = middle(to, current);
      return (
        piece.had_seen_at_most?.some(overlaps(range)) &&
        make('path', { d: `M0,${start}C50,${start} 50,${end} 100,${end}` })
      );
    }),
  );

  const column = (kind, boxes, otherwise) =>
    make(
      'ul',
      { class: kind },
      boxes.length > 0 ? boxes : make('li', { class: 'none' }, otherwise),
    );
  const left = gone.length - earlier.length + liveCount - current.length;
  return [
    make(
      'div',
      { class: 'lineage' },
      make('h3', {}, 'Replaced or deleted'),
      make('span', { class: 'faint', 'aria-hidden': 'true' }, '→'),
      make('h3', {}, 'Current'),
      column('past', earlier.map(past), 'no earlier write'),
      make(
        'div',
        {},
        make(
          'svg',
          { viewBox: '0 0 100 100', preserveAspectRatio: 'none', 'aria-hidden': 'true' },
          edges,
        ),
      ),
      column('present', current.map(present), 'nothing'),
    ),
    remark(
      edges.some(Boolean) &&
        'A line means that the write on the right may have replaced those on the left; a key does not record more than that. ',
      'Each writer numbers its writes to all keys together.',
      left > 0 && ` The picture leaves out ${left} more.`,
    ),
  ];
}

function replicas({ replicas, hints, pending_handoffs: pending }) {
  const cells = ({ name, role, state, digest }) => {
    const waiting = [
      ...pending.filter(({ to }) => to === name).map(({ by }) => by),
      ...hints.filter(({ target }) => target === name).map(({ holder }) => holder),
    ];
    const health =
      state === 'complete'
        ? badge('has everything', 'good')
        : badge(state === '-' ? 'not asked' : state, 'warn');
    return [
      name,
      role,
      [
        health,
        waiting.length > 0 && faint(` awaits a handoff from ${[...new Set(waiting)].join(', ')}`),
      ],
      make('code', {}, digest?.slice(0, 8) ?? '–'),
    ];
  };
  return table(
    ['Node', 'Role', 'State', 'Digest'],
    replicas.toSorted((one, other) => one.name.localeCompare(other.name)).map(cells),
    { id: 'replicas' },
  );
}
