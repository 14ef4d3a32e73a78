import { createRoot } from 'react-dom/client';
import { useShoal } from 'shoal-client/react';
import { db } from '../db';
import { profile, signIn } from '../login';
import { List } from './List';

async function invite(group: string) {
  const { code } = await db.groups.invite(group, { role: 'editor' });
  prompt('Send this link to one person', `${location.origin}/#${code}`);
}

async function join() {
  await db.groups.accept(location.hash.slice(1));
  location.replace('/');
}

function App() {
  const projects = useShoal(db.groups.mine);
  if (!profile) return <button onClick={signIn}>Sign in</button>;
  if (location.hash) return <button onClick={join}>Join</button>;
  return (
    <>
      <button onClick={() => db.groups.create('project')}>New project</button>
      {projects?.map(({ id, role }) => (
        <fieldset key={id}>
          <List db={db} path={`docs/project:${id}:issues`} />
          {role === 'admin' && <button onClick={() => invite(id)}>Invite</button>}
        </fieldset>
      ))}
    </>
  );
}

createRoot(document.getElementById('root')!).render(<App />);
