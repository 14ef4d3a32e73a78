// The page of the ring: the primaries of each partition of a keyspace, and the replicas that move.
//
// The 256 partitions go clockwise from the top. Each is a spoke with one cell for each replica, in
// the colour of its node, and with the first node of its preference list outermost. A replica that
// has not reached its new node is pale. A mark outside the ring shows each partition that moves.

import { encoded, fetchJson, readable } from './api.js';
import { badge, card, faint, make, number, remark, table, update } from './dom.js';
import { polled } from './polling.js';

// Distances from the centre, in the units of the drawing.
const HOLE_RADIUS = 50;
const RING_RADIUS = 90;
const MARKS_RADII = [93, 98];
const HEADS = ['Node', 'Partitions', 'Receives', 'Gives up'];

export async function ringPage(page, [part]) {
  page.append(make('h1', { class: 'unseen' }, 'Ring'));
  const names = (await fetchJson('/v1/keyspaces')).map(({ name }) => name);
  if (names.length === 0) return page.append(card(null, 'There is no keyspace yet.'));

  const keyspace = part ? readable(part) : names[0];
  const chooser = make(
    'select',
    { change: ({ target }) => (location.hash = `#/ring/${encoded(target.value)}`) },
    names.map((name) => make('option', { selected: name === keyspace }, name)),
  );
  const holders = make('div', { id: 'holders' });
  const ring = interactiveRing();
  const side = make(
    'div',
    { class: 'stack' },
    make('label', {}, 'Partitions of the keyspace ', chooser),
    holders,
    ring.detail,
    remark(
      'Each spoke is a partition, with one cell for each of its replicas. While nodes join or ' +
        'leave, a replica is pale until it has reached its new node, and the mark outside its ' +
        'spoke then turns green. The old nodes keep their copies until all have arrived.',
    ),
  );
  page.append(card(null, make('div', { class: 'ring' }, ring.element, side)));

  const path = `/v1/keyspaces/${encoded(keyspace)}/ring`;
  return polled(holders, path, ({ partitions }, cluster) => {
    const nodes = nodesOn(partitions, cluster.nodes);
    ring.show(partitions, nodes);
    const rows = nodes.map((node) => nodeCells(node, partitions));
    return table(HEADS, rows);
  });
}

// Returns the nodes that the partitions name, each with a colour.
function nodesOn(partitions, known) {
  const ids = new Set(partitions.flatMap(({ primaries, leaving }) => [...primaries, ...leaving]));
  // The ring can be newer than the list of nodes.
  const unknown = [...ids].filter((id) => !known.some((node) => node.id === id));
  const nodes = [...known, ...unknown.map((id) => ({ id, name: id, responds: true }))];

  // Steps of the golden angle keep any number of hues apart.
  const colored = nodes.map((node, at) => ({
    ...node,
    color: `oklch(${[0.6, 0.76, 0.68][at % 3]} 0.13 ${(215 + 137.5 * at) % 360})`,
  }));
  return colored.filter(({ id }) => ids.has(id));
}

function nodeCells({ id, name, color, responds }, partitions) {
  const count = (list) => partitions.filter((partition) => partition[list].includes(id)).length;
  const incoming = count('received') + count('receiving');
  return [
    [
      make('i', { class: 'swatch', style: `background: ${color}` }),
      name,
      !responds && [' ', badge('no response', 'bad')],
    ],
    number(count('primaries')),
    incoming > 0 ? `${count('received')} of ${incoming}` : faint('–'),
    count('leaving') > 0 ? number(count('leaving')) : faint('–'),
  ];
}

// Returns the drawing, the line that describes one partition, and the function that shows a ring in
// both. The pointer and the arrow keys choose that partition.
function interactiveRing() {
  const cells = make('g');
  const outline = make('path', { class: 'chosen' });
  const drawing = make(
    'svg',
    { viewBox: '-100 -100 200 200', 'aria-hidden': 'true' },
    cells,
    outline,
  );
  const detail = make('p', { id: 'partition', role: 'status' });
  let ring;
  let chosen = 0;

  function choose(index) {
    if (!ring) return;
    const count = ring.partitions.length;
    chosen = (index + count) % count;
    outline.setAttribute('d', sector(chosen / count, 1 / count, [HOLE_RADIUS, RING_RADIUS]));
    update(detail, described(chosen, ring));
  }

  function pointermove({ clientX, clientY }) {
    const box = drawing.getBoundingClientRect();
    const right = clientX - (box.left + box.width / 2);
    const up = box.top + box.height / 2 - clientY;
    choose(Math.floor((ring?.partitions.length * Math.atan2(right, up)) / (2 * Math.PI)));
  }

  function keydown({ key }) {
    choose(chosen + ({ ArrowLeft: -1, ArrowRight: 1 }[key] ?? 0));
  }

  function show(partitions, nodes) {
    ring = { partitions, nodes };
    update(cells, replicaPaths(partitions, nodes), markPaths(partitions), caption(partitions));
    choose(chosen);
  }

  const attributes = { id: 'ring', tabindex: 0, role: 'img', 'aria-label': 'The ring' };
  return { element: make('div', { ...attributes, pointermove, keydown }, drawing), detail, show };
}

// Returns two paths for each node: the replicas that it has, and those that it waits for.
function replicaPaths(partitions, nodes) {
  const width = 1 / partitions.length;
  const shapes = new Map(nodes.map(({ id }) => [id, { held: '', awaited: '' }]));
  for (const [index, { primaries, receiving }] of partitions.entries()) {
    const depth = (RING_RADIUS - HOLE_RADIUS) / primaries.length;
    for (const [rank, id] of primaries.entries()) {
      const outer = RING_RADIUS - rank * depth;
      const state = receiving.includes(id) ? 'awaited' : 'held';
      shapes.get(id)[state] += sector(index * width, width, [outer - 0.94 * depth, outer]);
    }
  }
  return nodes.map(({ id, color }) =>
    Object.entries(shapes.get(id)).map(([state, d]) =>
      make('path', { class: state, d, style: `fill: ${color}` }),
    ),
  );
}

function markPaths(partitions) {
  const width = 1 / partitions.length;
  const marks = { warn: '', good: '' };
  for (const [index, { receiving, received }] of partitions.entries()) {
    if (receiving.length + received.length === 0) continue;
    marks[receiving.length > 0 ? 'warn' : 'good'] += sector(index * width, width, MARKS_RADII);
  }
  return Object.entries(marks).map(([kind, d]) => make('path', { class: kind, d }));
}

// Returns the text in the middle of the ring.
function caption(partitions) {
  const arrived = partitions.flatMap(({ received }) => received).length;
  const moving = arrived + partitions.flatMap(({ receiving }) => receiving).length;
  const [figure, words] =
    moving > 0
      ? [`${arrived} of ${moving}`, 'replicas have moved']
      : [partitions.length, 'partitions, none moves'];
  return [make('text', { class: 'figure' }, figure), make('text', { y: 11 }, words)];
}

function described(index, { partitions, nodes }) {
  const { primaries, leaving, receiving, received } = partitions[index];
  const names = (ids) => ids.map((id) => nodes.find((node) => node.id === id).name).join(', ');
  return [
    make('b', {}, `Partition ${index}`),
    ` belongs to ${names(primaries)}.`,
    receiving.length > 0 && ` It is on its way to ${names(receiving)}.`,
    received.length > 0 && ` It has reached ${names(received)}.`,
    leaving.length > 0 && ` It will leave ${names(leaving)}.`,
  ];
}

// Returns the path of a cell. `start` and `width` are fractions of the circle. A cell is so narrow
// that straight edges look like arcs.
function sector(start, width, [inner, outer]) {
  const point = (turn, radius) => {
    const angle = 2 * Math.PI * turn;
    return `${(radius * Math.sin(angle)).toFixed(2)},${(-radius * Math.cos(angle)).toFixed(2)}`;
  };
  const end = start + width;
  return `M${point(start, inner)} ${point(start, outer)} ${point(end, outer)} ${point(end, inner)}Z`;
}
