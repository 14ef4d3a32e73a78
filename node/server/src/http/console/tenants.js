// The page of tenants: what each credential uses of this node, where it is throttled, and the
// storage quotas.

import { badge, bytes, card, faint, make, number, remark, table } from './dom.js';
import { polled } from './polling.js';

const HEADS = [
  'Credential',
  'Weight',
  'Operations/s',
  'CPU',
  'Written',
  'Memory',
  'Watches',
  'Connections',
  'Throttling',
];

export function tenantsPage(page) {
  const use = make('div', { id: 'tenants' });
  const storage = make('div', { id: 'quotas' });
  page.append(
    make('h1', { class: 'unseen' }, 'Tenants'),
    card('Use of this node', use),
    card('Storage quotas', storage),
  );

  let earlier;
  const showUse = ({ tenants }) => {
    const seconds = earlier && (performance.now() - earlier.at) / 1000;
    const rows = tenants.map((one) => useRow(one, earlier?.tenants.get(one.credential), seconds));
    earlier = {
      at: performance.now(),
      tenants: new Map(tenants.map((one) => [one.credential, one])),
    };
    const advice = [
      'All users of a signing key or issuer count as one credential. Change its limits with ',
      make('code', {}, 'shoal token set'),
      ' or in the policy.',
    ];
    return [
      table(HEADS, rows),
      remark(
        'CPU is in percent of one processor. Refusals are counted since the node started. ',
        advice,
      ),
    ];
  };
  const refreshUse = polled(use, '/v1/tenants', showUse);
  const refreshQuotas = polled(storage, '/v1/quotas', showQuotas);
  return () => Promise.all([refreshUse(), refreshQuotas()]);
}

function useRow(now, before, seconds) {
  // A counter falls when the node restarts.
  const rate = (name, format) =>
    before ? format(Math.max(0, now[name] - before[name]) / seconds) : faint('…');
  const within = (text, limit) => [text, limit !== null && faint(` of ${number(limit)}`)];
  const hasGrown = (kind, cause) => now[kind][cause] > before?.[kind][cause];
  const refusal =
    (kind, text) =>
    ([cause, count]) =>
      count > 0 &&
      make(
        'div',
        { class: hasGrown(kind, cause) ? 'bad' : 'faint' },
        `${number(count)} ${text} (${cause})`,
      );
  const throttling = [
    ...Object.keys(now.delayed).map(
      (cause) => hasGrown('delayed', cause) && make('div', { class: 'warn' }, `waits for ${cause}`),
    ),
    ...Object.entries(now.overloaded).map(refusal('overloaded', 'overloaded')),
    ...Object.entries(now.quota_exceeded).map(refusal('quota_exceeded', 'over quota')),
  ];
  return [
    now.credential,
    number(now.limits.weight),
    within(rate('operations', number), now.limits.rate),
    rate('cpu_seconds', (part) => `${(100 * part).toFixed(1)}\u00a0%`),
    rate('written_bytes', (count) => `${bytes(count)}/s`),
    bytes(now.memory_bytes),
    within(number(now.watches), now.limits.watches),
    within(number(now.connections), now.limits.connections),
    throttling.some(Boolean) ? throttling : faint('none'),
  ];
}

function showQuotas({ quotas }) {
  if (quotas.length === 0)
    return remark(
      'There is no storage quota. Set one with ',
      make('code', {}, 'shoal quota set KEYSPACE --bytes 10GB'),
      '.',
    );
  return table(['Scope', 'Used', 'Limit', 'State'], quotas.map(quotaRow));
}

function quotaRow({
  scope,
  limit_bytes: limit,
  used_bytes: used,
  deleted_bytes: deleted,
  fullest,
  exceeded,
}) {
  if (used === null) return [scope, faint('not measured yet'), bytes(limit), faint('–')];
  const bar = make(
    'span',
    { class: 'bar' },
    make('i', { style: `width: ${Math.min(100, (100 * used) / limit)}%` }),
  );
  const state =
    exceeded > 0
      ? badge(fullest ? `${number(exceeded)} full` : 'full', 'bad')
      : badge('within the limit', 'good');
  const uncharged = deleted ? faint(` (${bytes(deleted)} of deleted keys do not count)`) : null;
  return [
    scope,
    [bar, bytes(used), fullest && faint(` in ${fullest}, the fullest`), uncharged],
    bytes(limit),
    state,
  ];
}
