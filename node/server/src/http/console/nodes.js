// The page for finding faults: how the nodes see each other, the state of repair, and the space of
// this node.

import {
  badge,
  bytes,
  card,
  counted,
  faint,
  make,
  number,
  progressText,
  remark,
  sentence,
  span,
  table,
  total,
  update,
} from './dom.js';

// With more nodes, a cell of the matrix has no space for words.
const WORDY_COUNT_MAX = 6;
const SIGNS = { good: '●', warn: '▲', bad: '✕', faint: '·' };

export function nodesPage(page) {
  const links = make('div', { class: 'scrolls', tabindex: 0 });
  const legend = remark();
  const repair = make('div', { id: 'repair' });
  const space = make('div');
  const running = make('div', { id: 'running' });
  const cards = [
    card('How the nodes see each other', links, legend),
    card('Repair', repair),
    card('Transfers and repairs in progress', running),
    card('Deleted keys', space),
  ];
  const body = make('div', { class: 'page', hidden: true }, cards);
  page.append(make('h1', { class: 'unseen' }, 'Nodes'), body);

  return ({ status, nodes, isLimited }) => {
    body.hidden = false;
    cards[0].hidden = cards[1].hidden = isLimited;
    const isWordy = nodes.length <= WORDY_COUNT_MAX;
    update(links, matrix(nodes, isWordy));
    update(
      legend,
      'Each row shows what one node says about the others',
      isWordy
        ? ', with the time of a round trip.'
        : ': ● reachable, ▲ in doubt, ✕ down, · no response.',
    );
    const heads = [
      'Node',
      'Equal by anti-entropy',
      'Oldest exchange',
      'Pending handoffs to',
      'Has received',
      'Damaged rows',
    ];
    update(
      repair,
      table(heads, nodes.map(repairRow)),
      remark(
        'Anti-entropy finds the differences between replicas. Hinted handoff delivers the writes that another node has missed.',
      ),
    );
    const busy = nodes.filter(
      ({ report }) => report?.progress.left > 0 || report?.failing.length > 0,
    );
    cards[2].hidden = busy.length === 0;
    update(
      running,
      table(['Node', 'Progress', 'Rate limit'], busy.map(progressRow)),
      remark('The command shoal repair rate changes the limit.'),
    );
    update(space, tombstoneGc(status));
  };
}

function matrix(nodes, isWordy) {
  const cell = (viewer, subject) => {
    const [kind, text] = seen(viewer, subject);
    return make(
      'td',
      { class: kind, title: `${viewer.name} about ${subject.name}: ${text}` },
      isWordy ? text : SIGNS[kind],
    );
  };
  const head = make(
    'tr',
    {},
    make('td'),
    nodes.map(({ name }) => make('th', { scope: 'col' }, name)),
  );
  const line = (viewer) =>
    make(
      'tr',
      {},
      make('th', { scope: 'row' }, `${viewer.name} sees`),
      nodes.map((subject) => cell(viewer, subject)),
    );
  return make(
    'table',
    { id: 'links', class: `matrix ${isWordy ? '' : 'dense'}` },
    head,
    nodes.map(line),
  );
}

// Returns the colour and the words for what one node says about another.
function seen(viewer, subject) {
  if (!viewer.view?.responded) return ['faint', 'no response'];
  if (viewer === subject) return ['faint', 'itself'];
  const found = viewer.view.members.find(({ node }) => node === subject.id);
  if (!found) return ['warn', 'unknown'];
  if (found.state !== 'alive') return [found.state === 'suspect' ? 'warn' : 'bad', found.state];
  if (!found.linked) return ['warn', 'no link'];
  return ['good', found.round_trip_us === null ? 'up' : `${number(found.round_trip_us / 1000)} ms`];
}

function repairRow({ name, report }) {
  if (!report)
    return [name, badge('no response', 'bad'), ...Array.from({ length: 4 }, () => faint('?'))];
  const { pairs, clean, oldest_clean_s: oldest } = report.anti_entropy;
  const pending = report.pending_handoffs.filter(
    (one) => one.hints.keys + one.partitions.length > 0,
  );
  const handoff = ({ to, hints }) =>
    hints.keys > 0 ? `${to} (${counted(hints.keys, 'hint')})` : to;
  return [
    name,
    make('span', { class: clean < pairs && 'warn' }, `${clean} of ${pairs}`),
    clean > 0 ? `${span(oldest)} ago` : faint('–'),
    pending.length > 0
      ? make('span', { class: 'warn' }, pending.map(handoff).join(', '))
      : faint('no node'),
    bytes(total(Object.values(report.repaired), (amount) => amount.bytes)),
    make('span', { class: report.damaged_rows > 0 ? 'bad' : 'faint' }, number(report.damaged_rows)),
  ];
}

function progressRow({ name, report: { progress, failing, rate } }) {
  const { bytes_done: done, bytes_left: left } = progress;
  const bar =
    left > 0 &&
    make('span', { class: 'bar' }, make('i', { style: `width: ${(100 * done) / (done + left)}%` }));
  const failure = ({ with: peer, partitions: [first, ...others], cause, for_s, stalled }) => {
    const partitions = `partition ${first.index}${others.length > 0 ? ` and ${others.length} more` : ''}`;
    return make(
      'div',
      { class: stalled ? 'bad' : 'warn' },
      `${stalled ? 'Stalled' : 'Retrying'} for ${span(for_s)} with ${peer} in ${partitions}: ${cause}`,
    );
  };
  return [
    name,
    [bar, progress.left > 0 && progressText(progress), failing.map(failure)],
    `${bytes(rate.bytes_per_s)}/s`,
  ];
}

function tombstoneGc({ name, tombstone_gc: gc, metrics }) {
  const kept = `A deleted key leaves a tombstone for some days. ${name} keeps ${number(metrics.tombstones)}, and has purged ${number(metrics.gc_purged_rows)} since its start.`;
  const free =
    metrics.reclaimable_bytes > 0 &&
    `${bytes(metrics.reclaimable_bytes)} have become free inside the files. A file shrinks when a quarter of it is free.`;
  return [make('p', {}, kept, ' ', free), remark(sentence(`purged so far: ${gc.summary}`))];
}
