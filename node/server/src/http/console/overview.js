// The first page: the totals, this node's last hour, and the members.

import { chart } from './chart.js';
import {
  badge,
  bytes,
  card,
  faint,
  link,
  make,
  number,
  percentDone,
  remark,
  table,
  total,
  update,
} from './dom.js';
import { regionsView } from './regions.js';
import { totalsCard } from './totals.js';

const HEADS = ['Node', 'Health', 'Zone', 'Share of the data', 'Requests', 'Response time'];
const FAULTS = { disk_full: 'disk full', disk_stalled: 'disk hangs', store_failed: 'store failed' };

const zone = (role) => (role?.region ? `${role.region}/${role.zone}` : role?.zone);

export function overviewPage(page) {
  const charts = [
    throughputChart('Single keys', ['reads', 'writes']),
    latencyChart(['reads', 'writes']),
    throughputChart('Queries and transactions', ['queries', 'transactions']),
    latencyChart(['queries', 'transactions']),
    chart({
      title: 'Disk',
      series: [{ name: 'used', of: (sample) => sample.disk_used_bytes }],
      format: bytes,
      base: 1024,
      detail: ({ disk_free_bytes: free }) => (free === null ? '' : `${bytes(free)} free`),
    }),
  ];
  const about = remark();
  const members = make('div', { id: 'members' });
  const grid = make(
    'div',
    { class: 'charts' },
    charts.map(({ element }) => element),
  );
  const world = make('div', { id: 'regions' });
  const worldCard = card('Regions', world);
  const totals = totalsCard();
  const body = make(
    'div',
    { class: 'page', hidden: true },
    totals.element,
    grid,
    about,
    worldCard,
    card('Nodes', members),
  );
  page.append(make('h1', { class: 'unseen' }, 'Overview'), body);

  let earlier;
  return ({ status, nodes, history, metrics, regions, at, isLimited }) => {
    body.hidden = false;
    totals.element.hidden = isLimited;
    if (!isLimited) totals.refresh();
    worldCard.hidden = !regions?.links.length;
    if (!worldCard.hidden) update(world, regionsView(regions));
    grid.hidden = about.hidden = !history;
    if (history) charts.forEach(({ show }) => show(history));
    update(
      about,
      `The charts show ${status.name} since its start, for one hour at most: its disk, and the requests that clients sent to it. Each page of a query counts as one.`,
    );

    const now = metrics && { at, replicas: replicaTimes(metrics) };
    const all = total(nodes, (node) => node.place?.partitions_after ?? 0);
    const absentFirst = nodes.toSorted((one, other) => one.responds - other.responds);
    const rows = absentFirst.map((node) => [
      name(node),
      health(node),
      zone(node.place?.role ?? node.member),
      share(node, all),
      ...load(node, earlier, now),
    ]);
    const legend = remark(
      `Requests are those that ${status.name} has sent to each replica in the last seconds.`,
    );
    update(
      members,
      rows.length > 0 ? [table(HEADS, rows), legend] : faint('No node is known yet.'),
    );
    earlier = now;
  };
}

// `kinds` are members of a sample in `/v1/history`.
const throughputChart = (title, kinds) =>
  chart({
    title,
    series: kinds.map((name) => ({ name, of: (sample) => sample[name].per_second })),
    format: (rate) => `${number(rate)}/s`,
  });

const latencyChart = (kinds) =>
  chart({
    title: 'Latency: 99 % within',
    series: kinds.map((name) => ({ name, of: (sample) => sample[name].p99_ms })),
    format: (ms) => `${number(ms)} ms`,
  });

const name = (node) =>
  node.isOwn
    ? [make('b', {}, node.name), faint(' this node')]
    : node.url && node.responds
      ? link(node.url, node.name)
      : node.name;

const bar = (percent, kind = '') =>
  make('span', { class: `bar ${kind}` }, make('i', { style: `width: ${percent}%` }));

function health({ responds, isDown, member, place, holdsData, transfer }) {
  if (!responds) return isDown ? badge('down', 'bad') : badge('no response', 'warn');
  if (FAULTS[member.condition]) return badge(FAULTS[member.condition], 'bad');
  if (transfer)
    return [
      badge(`receiving, ${percentDone(transfer)} %`, 'warn'),
      ' ',
      bar(percentDone(transfer)),
    ];
  if (member.catching_up) return badge('catching up', 'warn');
  if (place?.role?.state === 'leaving') return badge('leaving', 'warn');
  if (place?.role?.state === 'left') return badge('has left');
  return holdsData ? badge('up', 'good') : badge('waits to join', 'warn');
}

function share({ place, responds, holdsData }, all) {
  if (!place || !holdsData) return faint(holdsData ? '–' : 'none');
  const { partitions_before: before, partitions_after: after, staged } = place;
  const percent = (count) => `${number((100 * count) / Math.max(1, all))} %`;
  const filled = bar((100 * after) / Math.max(1, all), responds ? '' : 'absent');
  return [
    filled,
    before === after ? percent(after) : `${percent(before)} → ${percent(after)}`,
    staged && faint(' staged'),
  ];
}

// Returns the rate of a replica's responses between two readings of the metrics, and their mean
// time.
function load({ name }, earlier, now) {
  if (!earlier || !now || now.at === earlier.at) return [faint('–'), faint('–')];
  const added = (what) =>
    Math.max(
      0,
      (now.replicas.get(`${what} ${name}`) ?? 0) - (earlier.replicas.get(`${what} ${name}`) ?? 0),
    );
  const rate = `${number((1000 * added('count')) / (now.at - earlier.at))}/s`;
  return [
    rate,
    added('count') > 0 ? `${number((1000 * added('sum')) / added('count'))} ms` : faint('–'),
  ];
}

function replicaTimes(metrics) {
  const lines = metrics.matchAll(
    /^shoal_replica_duration_seconds_(sum|count)\{node="(.*)"\} (\S+)$/gm,
  );
  return new Map([...lines].map(([, what, node, value]) => [`${what} ${node}`, Number(value)]));
}
