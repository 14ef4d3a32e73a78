// PouchDB's own server: `express-pouchdb` with LevelDB in the given directory. It also serves the
// test page and the library, so that both have the same origin. Prints its port when it is ready.
//
// Express stays at version 4: `express-pouchdb` assigns to `request.query`, which 5 forbids.

import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { join } from 'node:path';
import express from 'express';
import expressPouch from 'express-pouchdb';
import PouchDB from 'pouchdb';

const [directory] = process.argv.slice(2);
const library = readFileSync(createRequire(import.meta.url).resolve('pouchdb/dist/pouchdb.min.js'));
const databases = PouchDB.defaults({ prefix: join(directory, 'data-') });
const files = { inMemoryConfig: true, logPath: join(directory, 'log.txt') };

const app = express();
app.get('/', (_, response) => response.type('html').send('<!doctype html><title>PouchDB</title>'));
app.get('/pouchdb.js', (_, response) => response.type('js').send(library));
app.use('/db', expressPouch(databases, { mode: 'minimumForPouchDB', ...files }));
const server = app.listen(0, '127.0.0.1', () => console.log(server.address().port));
