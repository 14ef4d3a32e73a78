// Follows the cursor of a listing or a query, one page for each click.

import { button, counted, faint, make, problem, update } from './dom.js';

const PAGE_ROWS = 50;
// Most requests for a page that already shows something. Listing collections reads their content.
const PAGE_REQUESTS_MAX = 30;
// A query that finds little waits for a click after it has examined this many rows.
const PAGE_EXAMINED_MAX = 100000;

// Fills `results`. `fetchPage` gets a cursor and a limit, and `render` makes a table of all rows so
// far. Without a `noun`, the rows are not counted.
export function paged(results, { noun, none, fetchPage, render }) {
  const found = make('div');
  const foot = make('div', { class: 'line foot', role: 'status' });
  results.replaceChildren(found, foot);
  const rows = [];
  const indexes = new Set();
  let cursor;
  let examined = 0;
  let isComplete = true;

  // A response can be short or empty and still have a successor.
  async function fill() {
    const before = rows.length;
    const examinedMax = examined + PAGE_EXAMINED_MAX;
    let requests = 0;
    do {
      const next = await fetchPage({ cursor, limit: before + PAGE_ROWS - rows.length });
      rows.push(...next.rows);
      cursor = next.cursor;
      isComplete &&= next.complete;
      examined += next.examined ?? 0;
      if (next.index !== undefined) indexes.add(next.index);
      if (next.rows.length > 0) show();
      if (rows.length > before) requests++;
    } while (
      cursor &&
      rows.length < before + PAGE_ROWS &&
      requests < PAGE_REQUESTS_MAX &&
      examined < examinedMax &&
      foot.isConnected
    );
  }

  function show() {
    const scrolled = found.firstChild?.scrollLeft;
    found.replaceChildren(render(rows));
    found.firstChild.scrollLeft = scrolled;
  }

  async function more() {
    const before = rows.length;
    const hadFocus = foot.contains(document.activeElement);
    update(foot, faint('Loading…'));
    try {
      await fill();
    } catch (error) {
      // A malformed or forbidden request would fail again.
      const mayPass = error.command || ![400, 403].includes(error.status);
      update(
        foot,
        problem(error),
        mayPass && button(error.command ? 'Run again' : 'Try again', more, { class: 'quiet' }),
      );
      return;
    }

    const count =
      rows.length === 0 && !cursor
        ? none
        : noun && `${counted(rows.length, noun)}${cursor ? ' so far' : ''}`;
    const again = button('Try again', () => paged(results, { noun, none, fetchPage, render }), {
      class: 'quiet',
    });
    const doubt = !isComplete && [
      make('span', { class: 'warn' }, 'A row is too large to be read, and is missing.'),
      again,
    ];
    const used = [...indexes]
      .map((name) => (name ? `with the index ${name}` : 'without an index'))
      .join(' and ');
    update(
      foot,
      cursor && button('Show more', more),
      count && faint(count),
      doubt,
      used &&
        make(
          'span',
          { id: 'cost', class: 'faint' },
          `${counted(examined, 'row')} examined ${used}`,
        ),
    );
    if (hadFocus) found.querySelector('tbody')?.rows[before]?.querySelector('a').focus();
  }
  return more();
}
