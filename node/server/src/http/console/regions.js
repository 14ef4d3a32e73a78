// The regions on a circle with the round trips between them, and a table of the lag in each
// direction.

import { faint, link, make, number, short, span, table } from './dom.js';

// As in the alert ShoalRegionLags.
const LAG_SECONDS_MAX = 60;
// With more regions, the labels of the lines would cover each other.
const LABELLED_COUNT_MAX = 5;

const isReached = (one) => one.round_trip_us !== null;
const lags = (one) => one.lag_s === null || one.lag_s > LAG_SECONDS_MAX;
const roundTrip = (one) => `${number(one.round_trip_us / 1000)} ms`;

export const regionsView = (state) => [
  picture(state),
  table(['Writes', 'Round trip', 'Lag', 'Last compared'], state.links.map(row)),
];

function picture({ regions, links }) {
  const places = new Map(
    regions.map(({ name }, at) => {
      const angle = (Math.PI * (2 * at - 1)) / regions.length;
      return [name, [Math.round(170 * Math.sin(angle)), Math.round(-110 * Math.cos(angle))]];
    }),
  );

  const line = (there) => {
    const both = [there, links.find(({ from, to }) => from === there.to && to === there.from)];
    const [x1, y1] = places.get(there.from);
    const [x2, y2] = places.get(there.to);
    const reached = both.find(isReached);
    const kind = reached ? (both.some(lags) ? 'warn' : 'good') : 'bad';
    // Diagonals cross in their middles.
    const part = regions.length > 3 ? 0.38 : 0.5;
    const label = make(
      'text',
      { x: x1 + (x2 - x1) * part, y: y1 + (y2 - y1) * part },
      reached ? roundTrip(reached) : 'no response',
    );
    return [
      make('line', { x1, y1, x2, y2, class: kind }),
      regions.length <= LABELLED_COUNT_MAX && label,
    ];
  };
  const circle = ({ name, nodes, responded }) => {
    const [x, y] = places.get(name);
    const kind = responded === nodes ? 'good' : responded > 0 ? 'warn' : 'bad';
    return [
      make('circle', { cx: x, cy: y, r: Math.min(38, 340 / regions.length), class: kind }),
      make('text', { x, y: y - 8, 'font-weight': 700 }, short(name || 'unnamed', 16)),
      make('text', { x, y: y + 10, class: kind }, `${responded} of ${nodes}`),
    ];
  };
  const label = regions
    .map(({ name, nodes, responded }) => `${name}: ${responded} of ${nodes} nodes respond`)
    .join('; ');
  return make(
    'svg',
    { viewBox: '-220 -150 440 300', role: 'img', 'aria-label': label },
    links.filter(({ from, to }) => from < to).map(line),
    regions.map(circle),
  );
}

function row(one) {
  const lag =
    one.lag_s === null ? 'unknown' : one.lag_s < 10 ? `${one.lag_s.toFixed(1)} s` : span(one.lag_s);
  return [
    `${one.from} → ${one.to}`,
    isReached(one) ? roundTrip(one) : link('#/runbooks/lost-region', 'no response'),
    lags(one) ? make('a', { href: '#/runbooks/slow-link', class: 'warn' }, lag) : lag,
    one.compared_s === null ? faint('–') : `${span(one.compared_s)} ago`,
  ];
}
