// A hook for React: returns the snapshot of any observable of the client, and renders again when it
// changes. `select` returns another part of it, as `() => note.siblings` does. It must return the
// same object as long as nothing changes.

import { useSyncExternalStore } from 'react';

export const useShoal = (source, select = source.getSnapshot) =>
  useSyncExternalStore(source.subscribe, select, select);
