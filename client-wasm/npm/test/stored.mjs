// Everything that an origin has stored in a browser, as JSON: its IndexedDB databases and its
// `localStorage`. Unlike a copy of a profile, that does not depend on the browser's version.
//
// Bytes are `{ $bytes }`, an `ArrayBuffer` is `{ $buffer }`, and `undefined` is `{ $undefined }`.

// Returns the stored data of the page's origin.
export function saveOrigin(page) {
  return page.evaluate(async () => {
    const done = (request) =>
      new Promise((resolve, reject) => {
        request.onsuccess = () => resolve(request.result);
        request.onerror = () => reject(request.error);
      });
    const base64 = (bytes) => btoa(String.fromCharCode(...bytes));
    const tagged = (value) => {
      if (value === undefined) return { $undefined: true };
      if (value === null || typeof value !== 'object') return value;
      if (value instanceof Uint8Array) return { $bytes: base64(value) };
      if (value instanceof ArrayBuffer) return { $buffer: base64(new Uint8Array(value)) };
      if (Array.isArray(value)) return value.map(tagged);
      if (value.constructor !== Object) throw new Error(`cannot save a ${value.constructor.name}`);
      return Object.fromEntries(Object.entries(value).map(([name, one]) => [name, tagged(one)]));
    };

    const databases = [];
    for (const { name, version } of await indexedDB.databases()) {
      const database = await done(indexedDB.open(name));
      const tables = [];
      for (const table of database.objectStoreNames) {
        const store = database.transaction(table).objectStore(table);
        const [keys, values] = await Promise.all([done(store.getAllKeys()), done(store.getAll())]);
        const records = keys.map((key, at) => tagged([key, values[at]]));
        tables.push({ name: table, autoIncrement: store.autoIncrement, records });
      }
      database.close();
      databases.push({ name, version, tables });
    }
    return { databases, localStorage: { ...localStorage } };
  });
}

// Stores the result of `saveOrigin` in an origin that has no data yet.
export function restoreOrigin(page, saved) {
  return page.evaluate(async (saved) => {
    const bytes = (text) => Uint8Array.from(atob(text), (character) => character.charCodeAt(0));
    const untagged = (value) => {
      if (value === null || typeof value !== 'object') return value;
      if ('$undefined' in value) return undefined;
      if ('$bytes' in value) return bytes(value.$bytes);
      if ('$buffer' in value) return bytes(value.$buffer).buffer;
      if (Array.isArray(value)) return value.map(untagged);
      return Object.fromEntries(Object.entries(value).map(([name, one]) => [name, untagged(one)]));
    };

    Object.assign(localStorage, saved.localStorage);
    for (const { name, version, tables } of saved.databases) {
      const request = indexedDB.open(name, version);
      request.onupgradeneeded = () => {
        for (const { name, autoIncrement, records } of tables) {
          const store = request.result.createObjectStore(name, { autoIncrement });
          for (const [key, value] of untagged(records)) store.put(value, key);
        }
      };
      await new Promise((resolve, reject) => {
        request.onsuccess = resolve;
        request.onerror = () => reject(request.error);
      });
      request.result.close();
    }
  }, saved);
}
