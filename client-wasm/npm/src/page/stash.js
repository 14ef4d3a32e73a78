// Keeps puts in `localStorage` while a page may end, because IndexedDB does not finish its
// transactions then.
//
// Invariant: the next page repeats a put even if it was stored. So this is only for keys that never
// get another value.

import { recall, remember } from '../replica/store.js';
import { binary } from '../values/json.js';

export function stashOf(shoal, name) {
  const prefix = `${name}/stash/`;
  const places = () => {
    try {
      return Object.keys(localStorage).filter((place) => place.startsWith(prefix));
    } catch {
      return [];
    }
  };
  const removeAfter = (write, place) =>
    write.then(
      () => remember(place),
      () => {},
    );

  return {
    // Keeps a put until `write` is durable.
    add(path, key, bytes, write) {
      const place = prefix + JSON.stringify([path, key]);
      if (!shoal.isOver && remember(place, binary(bytes))) removeAfter(write, place);
    },
    repeat() {
      for (const place of places()) {
        const [path, key] = JSON.parse(place.slice(prefix.length));
        const bytes = Uint8Array.from(recall(place) ?? '', (character) => character.charCodeAt(0));
        if (bytes.length > 0)
          removeAfter(shoal.collection(path, { keep: false }).register(key).put(bytes), place);
      }
    },
    clear: () => places().forEach((place) => remember(place)),
  };
}
