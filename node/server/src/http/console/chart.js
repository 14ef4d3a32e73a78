// A chart of the node's samples over time. The pointer and the arrow keys choose the sample whose
// values are shown.

import { faint, make, span, update } from './dom.js';

const WIDTH = 1000;
const HEIGHT = 100;
// The time axis grows with the samples from this length to one hour.
const SPAN_MS_MIN = 180000;

// `series` are `{name, of}`, where `of` returns the value of a sample or null. `base` is the step
// between units, and `detail` adds a remark on a sample. Returns the element, and the function that
// shows a history in it.
export function chart({ title, series, format, base = 1000, detail = () => '' }) {
  const legend = make('div', { class: 'legend' });
  const top = make('div', { class: 'top' });
  const axis = make('div', { class: 'axis' });
  const drawing = make('svg', {
    viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
    preserveAspectRatio: 'none',
    'aria-hidden': 'true',
  });
  let history = { now: 0, samples: [] };
  let chosen;

  const spanMs = () => Math.max(SPAN_MS_MIN, history.now - (history.samples[0]?.at ?? history.now));
  const x = ({ at }) => WIDTH * (1 - (history.now - at) / spanMs());

  function draw() {
    const { samples } = history;
    const most = roundedUp(
      Math.max(1, ...samples.flatMap((sample) => series.map(({ of }) => of(sample) ?? 0))),
      base,
    );
    const shown = samples.find(({ at }) => at === chosen) ?? samples.at(-1);
    const value = ({ of }) => (shown && of(shown) !== null ? format(of(shown)) : '–');
    // Each stretch begins with a line of no length, so that a single sample is a dot.
    const point = (of) => (sample, at) => {
      if (of(sample) === null) return '';
      const place = `${x(sample).toFixed(1)},${(HEIGHT * (1 - of(sample) / most)).toFixed(1)}`;
      return at > 0 && of(samples[at - 1]) !== null ? `L${place}` : `M${place}h0`;
    };
    const lines = series.map(({ of }, at) =>
      make('path', { class: `series-${at}`, d: samples.map(point(of)).join('') }),
    );
    const dots = series.map(
      ({ of }, at) => shown && make('path', { class: `series-${at} dot`, d: point(of)(shown, 0) }),
    );

    update(
      drawing,
      lines,
      dots,
      chosen && shown && make('line', { x1: x(shown), x2: x(shown), y1: 0, y2: HEIGHT }),
    );
    update(
      legend,
      series.map((one, at) =>
        make('span', { class: `series-${at}` }, faint(one.name), ' ', make('b', {}, value(one))),
      ),
      shown && faint(detail(shown)),
    );
    update(top, samples.length > 0 ? format(most) : 'The first sample comes 10 s after the start.');
    update(
      axis,
      faint(`${span(spanMs() / 1000)} ago`),
      faint(chosen && shown ? new Date(shown.at).toLocaleTimeString() : 'now'),
    );
  }

  function choose(sample) {
    chosen = sample?.at;
    draw();
  }

  function pointermove({ clientX }) {
    const box = drawing.getBoundingClientRect();
    const distance = (sample) => Math.abs(x(sample) - (WIDTH * (clientX - box.left)) / box.width);
    choose(history.samples.toSorted((one, other) => distance(one) - distance(other))[0]);
  }

  function keydown({ key }) {
    const step = { ArrowLeft: -1, ArrowRight: 1 }[key];
    const at = history.samples.findLastIndex((sample) => !chosen || sample.at === chosen);
    if (step) choose(history.samples[Math.max(0, at + step)]);
  }

  const listeners = { pointermove, keydown, pointerleave: () => choose(), blur: () => choose() };
  const plot = make(
    'div',
    { class: 'plot', tabindex: 0, role: 'img', 'aria-label': `${title} over time`, ...listeners },
    top,
    drawing,
  );
  const show = (latest) => {
    history = latest;
    draw();
  };
  return {
    element: make('section', { class: 'card chart' }, make('h2', {}, title), legend, plot, axis),
    show,
  };
}

// Returns the next round number: 1, 2 or 5 times a power of ten, in the value's unit.
function roundedUp(value, base) {
  const unit = base ** Math.floor(Math.log(value) / Math.log(base));
  return unit * ([1, 2, 5, 10, 20, 50, 100, 200, 500].find((step) => step * unit >= value) ?? base);
}
