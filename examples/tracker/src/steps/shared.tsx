import { createRoot } from 'react-dom/client';
import { open } from 'shoal-client';
import { List } from './List';

const db = open({ nodes: import.meta.env.VITE_NODES.split(',') });

createRoot(document.getElementById('root')!).render(<List db={db} path="docs/list" />);
