import { createRoot } from 'react-dom/client';
import { useShoal } from 'shoal-client/react';
import { db, signOut } from '../db';
import { profile, signIn } from '../login';
import { List } from './List';

function App() {
  const { user } = useShoal(db);
  if (!profile) return <button onClick={signIn}>Sign in</button>;
  return (
    <>
      {profile.name} <button onClick={signOut}>Sign out</button>
      {user && <List db={db} path={`docs/user:${user}:list`} />}
    </>
  );
}

createRoot(document.getElementById('root')!).render(<App />);
