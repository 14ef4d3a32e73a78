// An example application with Vite, TypeScript and React. app.test.mjs builds and opens it.

import { createRoot } from 'react-dom/client';
import { open, type Collection, type Shoal } from 'shoal-client';
import { useShoal } from 'shoal-client/react';
import { edit } from './libraries';

function Visits({ shoal, list }: { shoal: Shoal; list: Collection }) {
  const { state } = useShoal(shoal);
  const visits = useShoal(list.counter('visits'));
  const note = list.register<string>('note');
  const notes = useShoal(note, () => note.siblings);
  return (
    <>
      <button onClick={() => list.counter('visits').add(1)}>
        {state}: {String(visits)}
      </button>
      <p>{notes.join(' or ')}</p>
    </>
  );
}

const nodes = new URLSearchParams(location.search).get('nodes') ?? undefined;
const shoal = open({ nodes });
Object.assign(globalThis, { shoal, edit });
const list = await shoal.collection('app/vite').loaded();
createRoot(document.getElementById('root')!).render(<Visits shoal={shoal} list={list} />);
