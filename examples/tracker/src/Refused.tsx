// Writes that the nodes have refused. They stay in this browser until the user decides.

import type { Rejected } from 'shoal-client';
import { useShoal } from 'shoal-client/react';
import { rejectedText } from 'shoal-client/yjs';
import { db } from './db';

const REASONS: Record<string, string> = {
  forbidden: 'no permission',
  uncertain: 'may have been saved',
};

export function Refused() {
  const writes = useShoal(db.outbox);
  if (writes.length === 0) return null;

  // In the original order, because an update may need the insert before it.
  const retry = () => writes.forEach(({ id }) => db.outbox.retry(id));
  const discard = () =>
    confirm('Discard these changes?') && writes.forEach(({ id }) => db.outbox.discard(id));

  return (
    <section className="refused" role="alert">
      <div className="row">
        <b>These changes were refused</b>
        <button className="quiet" onClick={discard}>
          Discard
        </button>
        <button onClick={retry}>Retry</button>
      </div>
      <ul>
        {writes.map((write) => (
          <li key={write.id}>
            <span className="tag">{write.path.split(':').at(-1)}</span> <q>{contentOf(write)}</q>{' '}
            <span className="hint">{REASONS[write.code] ?? write.message}</span>
          </li>
        ))}
      </ul>
    </section>
  );
}

function contentOf(write: Rejected) {
  if (write.operation === 'delete') return 'deleted';
  if (write.path.endsWith(':texts')) return rejectedText(write) || 'edited';
  if (write.path.endsWith(':votes')) return '+1';
  const { name, title, text, state, priority } = write.value as Record<string, string>;
  return [name, title, text, state, priority].filter(Boolean).join(', ');
}
