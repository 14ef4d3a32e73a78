// Reads and writes the keys of files over the JSON API. Types and their documentation: remote.d.ts.
//
// Shape: `Files` is what servers use. It shares the steps of `FileKeys` with the queue of a
// browser.
// Source: docs/formats/files.md. Invariants: a manifest is written after its chunks, and deleted
// before them, so a reader that finds it finds a whole file. Each step can be repeated.

import { ShoalError } from '../errors.js';
import { admissionOf } from '../http/admission.js';
import { Call, only } from '../http/call.js';
import { encodeAddress } from '../http/transaction.js';
import * as format from './format.js';
import { inPlace, noteServed } from './places.js';
import { Window } from './window.js';

// A node reads the values also for a listing of keys, so a long page would read the chunks that a
// walk wants to skip.
const WALK_KEYS = 16;
const PAGE_KEYS = 256;
const DELETES_AT_ONCE = 4;

export class Files {
  #transport;
  #keys;
  #checkStream;

  constructor(transport, path, own, checkStream) {
    this.#checkStream = checkStream;
    this.#transport = transport;
    const parts = format.splitPath(path);
    this.#keys = (options, names) => new FileKeys(transport, parts, only(options, names), own);
  }

  async put(data, options = {}) {
    // A stream can be a slow upload, which must not keep out the other calls.
    if (data?.[Symbol.asyncIterator]) return this.#put(data, options);
    return inPlace(this.#transport, options, () => this.#put(data, options));
  }

  async #put(data, options) {
    const keys = this.#keys(options, 'name type prefix');
    const file = { ...format.describe(data, options), size: 0 };
    this.#checkStream(data);
    const chunks = format.chunksOf(data);
    const writes = keys.window();
    try {
      // Reading begins before any wait, because a stream of Node.js that fails without a reader
      // ends the process.
      let chunk = await nextOf(chunks, options.signal);
      Object.assign(file, await keys.begin());
      for (let index = 0; chunk; chunk = await nextOf(chunks, options.signal)) {
        file.size = format.checkSize(file.size + chunk.length);
        writes.add(keys.append(file, chunk, index++));
        while (!writes.hasRoom) file.sha256.push(await writes.take());
      }
      while (!writes.isEmpty) file.sha256.push(await writes.take());
      await keys.commit(file);
      return format.infoOf({ ...file, id: await format.idOf(file) });
    } catch (error) {
      chunks.return().catch(() => {});
      // A chunk that is still on its way would be stored after the delete.
      await writes.discard();
      // A sweep deletes the chunks that this leaves.
      if (file.upload)
        await this.#keys({ timeoutMs: options.timeoutMs })
          .delete(file.stem)
          .catch(() => {});
      throw error;
    }
  }

  async get(id, options) {
    const keys = this.#keys(options, 'start end');
    const range = checkRange(options);
    return (await inPlace(this.#transport, options, () => keys.download(id, range))).blob;
  }

  async *stream(id, options) {
    const keys = this.#keys(options, 'start end');
    const range = checkRange(options);
    yield* keys.chunks(await keys.existing(id), range);
  }

  async info(id, options) {
    const file = await this.#keys(options).find(id);
    return file && format.infoOf(file);
  }

  async *list(options = {}) {
    const keys = this.#keys(options, 'prefix');
    for await (const { stem, hasManifest } of keys.walk(options.prefix)) {
      const file = hasManifest && (await keys.manifest(stem).catch(ignoring('wrong_type')));
      if (file) yield format.infoOf(file);
    }
  }

  async delete(id, options) {
    const keys = this.#keys(options);
    await inPlace(this.#transport, options, () => keys.deleteFile(id));
  }

  async sweep(options = {}) {
    return this.#keys(options, 'prefix').sweep(options.prefix);
  }
}

// The requests of one call. `chunkMs` is the least time for an attempt that carries a chunk.
// `own` has the writes that reads must show in any region. The queue of a browser has none, because
// it keeps its files.
export class FileKeys {
  #transport;
  #base;
  #options;
  #chunkMs;
  #own;
  // The header `Date` of the last response.
  #date;

  constructor(transport, parts, { signal, timeoutMs, chunkMs }, own) {
    this.#transport = transport;
    this.#base = `${encodeAddress(parts)}/`;
    this.#options = { keyspace: parts[0], signal, timeoutMs };
    this.#chunkMs = chunkMs;
    this.#own = own;
  }

  // The time of the node that has responded last. The clock of a device can be wrong by years.
  get now() {
    const now = Date.parse(this.#date);
    if (!now)
      throw new ShoalError(
        'protocol',
        'the response has no header `Date`; a proxy must pass it on, and expose it to pages',
      );
    return now;
  }

  // Returns the `upload` and `sha256` of a new upload.
  async begin() {
    await this.#checkKeyspace();
    return { upload: format.newUpload(this.now), sha256: [] };
  }

  // Returns a window for the requests of some chunks.
  window() {
    return new Window(this.#options.timeoutMs ?? this.#transport.timeoutMs);
  }

  // Writes a chunk, by default the next one, and returns its hash.
  async append(file, bytes, index = file.sha256.length) {
    const hash = await format.hashOf(bytes);
    const isEqual = async (value) => (await format.hashOf(format.bytesOf(value))) === hash;
    await this.#create(format.chunkKey(file, index), { bytes }, isEqual);
    return hash;
  }

  // Writes the manifest. Fails with `incomplete` if the upload must begin again.
  async commit(file) {
    // Another client can know the stem, and delete the chunks of a running upload.
    let count = 0;
    for await (const keys of this.#chunkKeys(`${file.stem}~${file.upload}~`)) count += keys.length;
    const isOwn = (value) => format.isManifestOf(file, value?.json);
    if (count >= file.sha256.length && format.mayCommit(file.upload, this.now))
      return this.#create(file.stem, { json: format.encodeManifest(file) }, isOwn);

    // An earlier attempt may have committed it, and lost the response.
    if (!isOwn(await this.#read(file.stem, {})))
      throw format.incomplete('the upload has lost chunks, or has taken over 3 days');
  }

  async manifest(stem, level) {
    const value = await this.#read(stem, { level });
    return value ? format.decodeManifest(stem, value.json) : null;
  }

  // Returns the manifest that an id commits to; `null` if its key is absent.
  async find(id) {
    const stem = format.stemOf(id);
    // Each call on a stored file begins with this read.
    const wait = this.#transport.begin(this.#options);
    const read = () => this.manifest(stem);
    const file = await admissionOf(this.#transport).run({ addresses: [this.#base] }, wait, read);
    if (file && file.id !== id)
      throw new ShoalError(
        'wrong_type',
        `the id ${id} is wrong, or another file has taken its place`,
      );
    return file;
  }

  async existing(id) {
    const file = await this.find(id);
    if (!file) throw format.notFound(id);
    return file;
  }

  // Yields the bytes from `start` up to `end`, with one piece for each chunk that has some of them.
  async *chunks(file, { start = 0, end = Infinity } = {}) {
    const stop = Math.min(end, file.size);
    if (start >= stop) return;

    const reads = this.window();
    const first = Math.floor(start / format.CHUNK_BYTES);
    for (let index = first; index * format.CHUNK_BYTES < stop; index++) {
      while (!reads.hasRoom) yield await reads.take();
      // A hash covers a whole chunk, so the first and the last one are cut only after their check.
      const chunkStart = index * format.CHUNK_BYTES;
      const cut = (chunk) => chunk.subarray(Math.max(start - chunkStart, 0), stop - chunkStart);
      reads.add(this.#chunk(file, index).then(cut));
    }
    while (!reads.isEmpty) yield await reads.take();
  }

  async download(id, range) {
    const file = await this.existing(id);
    const parts = [];
    // A browser can move blobs to its disk.
    for await (const bytes of this.chunks(file, range)) parts.push(new Blob([bytes]));
    return { info: format.infoOf(file), blob: format.blobOf(parts, file) };
  }

  // A mistyped id can have the stem of another file, which must stay.
  async deleteFile(id) {
    await this.find(id);
    await this.delete(format.stemOf(id));
  }

  async delete(stem) {
    await this.#send('DELETE', stem, { quorum: 'strict' });
    await this.#deleteChunks(`${stem}~`);
  }

  // Deletes the chunks of an upload that no manifest names, and returns their number.
  discard({ stem, upload }) {
    return this.#deleteChunks(`${stem}~${upload}~`);
  }

  async sweep(prefix) {
    await this.#checkKeyspace();
    const { now } = this;
    let count = 0;
    for await (const { stem, hasManifest, uploads } of this.walk(prefix, 'each')) {
      const old = [...uploads].filter((upload) => format.maySweep(upload, now));
      if (old.length === 0 || (hasManifest && uploads.size === 1)) continue;

      // A manifest that this client cannot read may be of a later format.
      const file = await this.manifest(stem, 'each').catch(ignoring('wrong_type'));
      if (file === undefined) continue;
      for (const upload of old)
        if (upload !== file?.upload) count += await this.discard({ stem, upload });
    }
    return count;
  }

  // Yields `{ stem, hasManifest, uploads }` for each run of keys with one stem.
  async *walk(prefix, level) {
    let run;
    for (let place = {}; place;) {
      const { rows, cursor } = await this.#send('GET', '', {
        keys: true,
        limit: WALK_KEYS,
        prefix: format.checkPrefix(prefix),
        level,
        ...place,
      });
      const keys = rows.map(({ key }) => format.parseKey(key));
      for (const { stem, upload } of keys.filter(({ stem }) => stem)) {
        if (run && run.stem !== stem) yield run;
        if (run?.stem !== stem) run = { stem, hasManifest: !upload, uploads: new Set() };
        if (upload) run.uploads.add(upload);
      }
      const { stem, upload } = keys.at(-1) ?? {};
      // Skip the other chunks of this upload: `~` sorts after all hex digits.
      place = cursor && (upload ? { from: `${stem}~${upload}~~` } : { ...place, cursor });
    }
    if (run) yield run;
  }

  // Returns a whole chunk, which agrees with the manifest.
  async #chunk(file, index) {
    const bytes = format.bytesOf(await this.#read(format.chunkKey(file, index), {}, this.#chunkMs));
    const isWhole =
      bytes.length === Math.min(format.CHUNK_BYTES, file.size - index * format.CHUNK_BYTES);
    if (!isWhole || (await format.hashOf(bytes)) !== file.sha256[index])
      throw format.incomplete(`chunk ${index} of the file ${file.id} is missing or wrong`);
    return bytes;
  }

  async #checkKeyspace() {
    const { body, headers } = await this.#transport.send(
      'GET',
      `keyspaces/${encodeURIComponent(this.#options.keyspace)}`,
      this.#options,
    );
    this.#date = headers.get('date');
    format.checkKeyspace(body);
  }

  async #create(key, content, isEqual) {
    try {
      await this.#send('PUT', key, { quorum: 'strict' }, { ...content, attemptMs: this.#chunkMs });
    } catch (error) {
      // A user with only the right `create` may not overwrite a key. So the repetition of a put
      // whose response was lost is forbidden, although the key has the wanted content.
      if (
        error?.code !== 'forbidden' ||
        !(await isEqual(await this.#read(key, {}, this.#chunkMs).catch(ignoring('forbidden'))))
      )
        throw error;
    }
  }

  // Returns the value of a register, `{}` for another type, and nothing for an absent key.
  async #read(key, parameters, attemptMs) {
    const record = await this.#send('GET', key, parameters, { attemptMs }).catch(
      ignoring('not_found'),
    );
    return record && (record.values?.[0] ?? {});
  }

  async *#chunkKeys(prefix) {
    let page;
    do {
      page = await this.#send('GET', '', {
        keys: true,
        limit: PAGE_KEYS,
        prefix,
        cursor: page?.cursor,
      });
      yield page.rows.map(({ key }) => key).filter((key) => format.parseKey(key).upload);
    } while (page.cursor);
  }

  async #deleteChunks(prefix) {
    let count = 0;
    for await (const keys of this.#chunkKeys(prefix)) {
      count += keys.length;
      while (keys.length > 0)
        await Promise.all(
          keys
            .splice(0, DELETES_AT_ONCE)
            .map((key) => this.#send('DELETE', key, { quorum: 'strict' })),
        );
    }
    return count;
  }

  async #send(method, key, parameters, more) {
    const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value));
    const at = this.#base + encodeAddress([key]);
    const own = this.#own;
    // Only the transport of a server reads bytes that are not in base64.
    const accept = this.#transport.bytesType;
    const scope = key
      ? { headers: { 'shoal-context': own?.contextOf(at), accept } }
      : { prefixes: [at + encodeAddress([parameters.prefix ?? ''])] };
    const reading = method === 'GET' && { guard: own?.guard, ...scope };
    try {
      const { body, headers } = await this.#transport.send(method, `data/${at}?${query}`, {
        ...this.#options,
        ...reading,
        ...more,
      });
      if (!reading)
        own?.note(
          at,
          { context: headers.get('shoal-context'), ...body },
          headers.get('shoal-region'),
        );
      this.#date = headers.get('date');
      noteServed(this.#transport);
      return body;
    } catch (error) {
      if (error?.code === 'not_found') noteServed(this.#transport);
      own?.note(at, { code: error?.code });
      throw error;
    }
  }
}

// Returns the range of bytes that the options of a read name.
function checkRange({ start, end } = {}) {
  for (const [name, offset] of Object.entries({ start, end })) {
    if (offset != null && !(Number.isInteger(offset) && offset >= 0))
      throw new ShoalError(
        'bad_request',
        `invalid ${name} ${offset}: it must be a whole number of bytes, at least 0`,
      );
  }

  const range = { start: start ?? 0, end: end ?? Infinity };
  if (range.start > range.end)
    throw new ShoalError('bad_request', `invalid range: start ${start} is after end ${end}`);
  return range;
}

// Returns the next chunk; nothing at the end. A source that has stalled does not delay an abort.
const nextOf = async (chunks, signal) =>
  (await new Call(format.DAY_MS, signal).wait('the content of the file', () => chunks.next()))
    .value;

const ignoring = (code) => (error) => {
  if (error?.code !== code) throw error;
};
