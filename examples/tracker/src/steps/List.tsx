import type { Shoal } from 'shoal-client';
import { useShoal } from 'shoal-client/react';

type Item = { id: string; title: string; done: boolean; created: number };

export function List({ db, path }: { db: Shoal; path: string }) {
  const items = db.documents<Item>(path);
  const rows = useShoal(items.live({ order: 'created' }));
  const { state, pending } = useShoal(db);

  function add(form: FormData) {
    items.insert({ title: String(form.get('title')), done: false, created: Date.now() });
  }

  return (
    <form action={add}>
      {rows.map(({ id, title, done }) => (
        <p key={id}>
          <button type="button" onClick={() => items.update(id, { done: !done })}>
            {done ? '☑' : '☐'}
          </button>{' '}
          {title}
        </p>
      ))}
      <input name="title" placeholder="New item" required /> {state}, {pending} unsent
    </form>
  );
}
