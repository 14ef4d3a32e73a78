// Example programs that the TypeScript compiler checks; nothing runs them.

import { add, addToSet, connect, ShoalError, type Collection, type Row, type Value } from 'shoal-client';
import { useShoal } from 'shoal-client/react';

interface Note {
  title: string;
  place?: { column: number; tags: string[] };
}

export async function example(): Promise<number> {
  const shoal = await connect({ nodes: ['http://127.0.0.1:7400'], token: async () => 'secret' });
  const app = await shoal.keyspace('app');
  const list = await app.collection('list').sync({ signal: AbortSignal.timeout(5000), onProgress: (keys) => console.log(keys + 1) });

  const note = list.register<Note>('note');
  await note.put({ title: 'a' });
  await note.resolve((siblings) => siblings[0]!);
  // @ts-expect-error a note has a title
  await note.put(5);
  await list.map('card').register<Note | null>('note').put(null);
  // @ts-expect-error JSON has no dates
  list.register<{ at: Date }>('date');
  // @ts-expect-error nor functions
  list.register<{ at(): void }>('function');
  await list.register<Uint8Array>('picture').put(Uint8Array.of(1));
  const anything: Value | null | undefined = list.register('anything').value;

  const card = list.document<Note>('card');
  await card.patch({ title: 'b', place: { column: add(1), tags: addToSet('x') } });
  await card.patch({ place: null });
  await list.document('any').patch({ votes: add(), nested: { id: 1n, gone: null } });
  // @ts-expect-error a title is not a counter
  await card.patch({ title: add(1) });
  const page = await app.find<Note>({ where: { 'place.column': { lt: 3 } }, order: 'title' });
  console.log(page.rows[0]?.collection, useShoal(card)?.title, await list.count({ cursor: page.cursor }));
  // @ts-expect-error the operator is `le`
  list.live({ where: { due: { lte: 3 } } });
  await shoal.versioned<Note>('core/notes/a').patch({ place: { column: 2 } }, { where: { title: 'a' } });

  const visits = list.counter('visits');
  await visits.add(1).acked;
  const tags = list.set<string>('tags');
  await tags.add('x');
  const first: string | undefined = [...(tags.value ?? [])][0];
  await list.map('milk').counter('wanted').add();

  const rows: readonly Row<{ wanted: number }>[] = list.live<{ wanted: number }>({ prefix: 'item/', limit: 10 }).value;
  for await (const sum of visits) if (sum === 3 || first === 'x') break;
  try {
    await app.collection('other').register('k').get({ signal: AbortSignal.timeout(5000) });
    const cache = await shoal.keyspace<Collection>('cache');
    await cache.register('page').put('cached');
    // @ts-expect-error `app` has its keys in collections
    await app.register('page');
  } catch (error) {
    if (error instanceof ShoalError && error.retryable) console.log(error.code);
  }
  const notes: readonly Note[] = useShoal(note, () => note.siblings);
  console.log(anything, notes.length, useShoal(note)?.title, shoal.outbox.rejected[0]?.value);
  const lease = await shoal.lock('core/locks/a', { seconds: 30 });
  await shoal.versioned<string[]>('core/lists/a').fenced(lease.fence).update((items = []) => [...items, 'a']);
  for await (const { value } of shoal.versioned<number>('core/stock/a').watch({ signal: lease.signal })) value?.toFixed();
  if (useShoal(list) === 'forbidden' || useShoal(shoal).auth === 'needs-login' || list.error?.retryable) await shoal.refreshToken();
  await shoal.logout({ force: true });
  return rows.length;
}
