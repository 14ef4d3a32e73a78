// Sends the queued uploads and deletes of an account, and bounds its cache.
//
// Shape: each tab repeats one *step* under a Web Lock: it reads a job from the store, sends at most
// one chunk, and stores the progress. So any tab continues where another has ended, and a tab
// without a token blocks no other.
// Invariants: a step never overwrites a delete that came meanwhile. Only a commit (the write of the
// manifest) or a delete takes a file out of the queue.

import { ShoalError } from '../errors.js';
import { Turns, onAbort, sleep } from '../http/call.js';
import { transportOf } from '../http/transport.js';
import { Observable, closed } from '../observable.js';
import { remember } from '../replica/store.js';
import { CHUNK_BYTES, DAY_MS, chunkAt, infoOf, mayCommit, splitPath } from './format.js';
import { FileKeys } from './remote.js';
import { openFileStore } from './store.js';

// Enough for a chunk at 50 kbit/s.
const CHUNK_MS = 60_000;
const PAUSE_FIRST_MS = 500;
const PAUSE_MS_MAX = 30_000;
// A smaller file counts as this much of the cache, which bounds the number of entries.
const ENTRY_BYTES_MIN = 16 * 1024;
// Errors that say nothing about the file, so that its job is tried again, as after a retryable one.
const TRANSIENT = ['unauthenticated', 'other_user', 'storage', 'closed'];

export const isUpload = (entry) => entry?.state === 'queued' && !entry.isDelete;
export const sentBytesOf = ({ size, sha256 = [] }) => Math.min(size, sha256.length * CHUNK_BYTES);
// Whether nodes may have the manifest of an upload.
export const mayBeCommitted = (job) => Boolean(job.upload) && sentBytesOf(job) === job.size;

export class FileQueue extends Observable {
  cacheBytes = 100 * 1024 * 1024;
  // The queued entries, oldest first.
  jobs = [];
  // Functions that get the key of a file whose delete was queued or refused, in any tab.
  onDelete = new Set();
  downloads = new Turns();
  #db;
  // The name of the database, the lock, the channel and the count for `logout`; none if files stay
  // in memory.
  #name;
  #store;
  #channel;
  #storingCount = 0;
  #lastAt = 0;

  constructor(db) {
    super();
    this.#db = this.source = db;
    this.closed = db.http.closed;
    onAbort(this.closed, () => {
      this.changed();
      this.#store?.then(
        (store) => (store.close(), this.#channel?.close()),
        () => {},
      );
    });
    this.#run();
  }

  async store() {
    if (this.isOver) throw closed();
    return (this.#store ??= this.#open().catch((error) => {
      this.#store = null;
      return Promise.reject(error);
    }));
  }

  async #open() {
    const name = await this.#db.storeName();
    if (this.isOver) throw closed();
    const store = await openFileStore((this.#name = name && `${name}/files`));
    if (name) {
      this.#channel = new BroadcastChannel(this.#name);
      this.#channel.onmessage = ({ data }) => this.refresh(data).catch(() => {});
    }
    return store;
  }

  keysOf(path, signal = this.closed) {
    return new FileKeys(transportOf(this.#db), splitPath(path), { signal, chunkMs: CHUNK_MS });
  }

  // Returns the time in milliseconds, and never the same one twice.
  stamp() {
    return (this.#lastAt = Math.max(this.#lastAt + 1, Date.now()));
  }

  // Queues the upload that `prepare` resolves to, and returns it. The file counts as unsent
  // meanwhile.
  async add(prepare, blob) {
    this.#count(1);
    try {
      const job = { state: 'queued', at: this.stamp(), ...(await prepare()) };
      const add = () => this.change(job.key, () => job, { blob });
      // If the disk is full, the cache makes room.
      await add().catch(() => this.#evict(0).then(add));
      return job;
    } finally {
      this.#count(-1);
    }
  }

  // Changes a job, and tells all tabs.
  async change(key, next, { blob, isDelete } = {}) {
    await (await this.store()).change(key, next, blob);
    if (this.isOver) return;
    this.#channel?.postMessage(isDelete && key);
    await this.refresh(isDelete && key);
  }

  async refresh(deletedKey) {
    const jobs = await (await this.store()).list('queued');
    if (this.isOver) return;
    this.jobs = jobs.sort((one, other) => one.at - other.at);
    this.#count(0);
    if (this.#name) remember(this.#name, this.#unsentCount());
    if (deletedKey) for (const listener of [...this.onDelete]) listener(deletedKey);
    this.changed();
  }

  #unsentCount() {
    return this.jobs.filter((job) => !job.isCancel).length;
  }

  #count(storingChange) {
    this.#storingCount += storingChange;
    this.#db.volatileFiles = this.#storingCount + (this.#name ? 0 : this.#unsentCount());
  }

  async cache(key, { info, blob }) {
    if (info.size > this.cacheBytes) return;
    await (
      await this.store()
    ).change(key, (entry) => (entry ? undefined : this.#cached(info)), blob);
    await this.#evict();
  }

  async touch(key) {
    await (
      await this.store()
    ).change(key, (entry) => (entry?.state === 'cached' ? this.#cached(entry) : undefined));
  }

  #cached(file) {
    return file.size > this.cacheBytes
      ? null
      : { ...infoOf(file), state: 'cached', at: this.stamp() };
  }

  // Removes the least recently used files.
  async #evict(leftBytes = this.cacheBytes) {
    const store = await this.store();
    for (const { key, size } of (await store.list('cached')).sort(
      (one, other) => other.at - one.at,
    )) {
      leftBytes -= Math.max(size, ENTRY_BYTES_MIN);
      if (leftBytes < 0)
        await store.change(key, (entry) => (entry?.state === 'cached' ? null : undefined));
    }
  }

  // Waits before a further attempt, or until the client has come online.
  async pause(failuresCount, signal, msMax = PAUSE_MS_MAX) {
    const db = this.#db;
    const wake = new AbortController();
    const wasOnline = db.status.state === 'online';
    const stops = [
      onAbort(signal, () => wake.abort()),
      db.subscribe(() => !wasOnline && db.status.state === 'online' && wake.abort()),
    ];
    await sleep(
      Math.min(PAUSE_FIRST_MS * 2 ** failuresCount, msMax) * (1 - Math.random() / 2),
      wake.signal,
    );
    for (const stop of stops) stop();
  }

  async #run() {
    // The jobs that have failed wait for the others, whose partitions may be available.
    const failed = new Set();
    const step = async () => {
      await this.refresh();
      const due = this.jobs.filter((job) => !job.error);
      if (due.every(({ key }) => failed.has(key))) failed.clear();
      const job = due.find(({ key }) => !failed.has(key));
      if (!job) return;
      failed.add(job.key);
      await (job.isDelete ? this.#delete(job) : this.#upload(job));
      failed.delete(job.key);
    };

    for (let failuresCount = 0; !this.isOver;) {
      try {
        if (this.jobs.length === 0) await this.refresh();
        await this.until(() => this.jobs.some((job) => !job.error));
        await (this.#name ? navigator.locks.request(this.#name, step) : step());
        failuresCount = 0;
      } catch {
        await this.pause(failuresCount++, this.closed);
      }
    }
  }

  async #delete({ key, path, id, isCancel }) {
    let isRefused = false;
    try {
      await this.keysOf(path).deleteFile(id);
    } catch (error) {
      if (this.#isTransient(error)) throw error;
      // A cancelled upload was never visible, so it does not matter that its delete is refused.
      isRefused = !isCancel;
      if (isRefused) console.warn(`Shoal cannot delete the file ${path}/${id}: ${error.message}`);
    }
    await this.change(key, () => null, { isDelete: isRefused });
  }

  async #upload(job) {
    let next;
    try {
      next = await this.#advance(job);
    } catch (cause) {
      if (this.#isTransient(cause)) throw cause;
      // Other errors are those of reading the blob.
      const error = [
        cause instanceof ShoalError ? cause.code : 'storage',
        cause.message,
        cause.problem,
      ];
      next = { ...(mayBeCommitted(job) ? job : await this.#reset(job)), error };
    }
    await this.change(job.key, (entry) =>
      isUpload(entry) ? (next ?? this.#cached(job)) : undefined,
    );
    if (next) return;
    await this.#evict();
    this.#sweep(job).catch(() => {});
  }

  // Returns the job after one step; nothing if the file is committed.
  async #advance(job) {
    const keys = this.keysOf(job.path);
    if (!job.upload) return { ...job, ...(await keys.begin()) };

    if (!mayBeCommitted(job)) {
      const [, blob] = await (await this.store()).read(job.key);
      if (!blob) throw new Error('the browser has lost the file');
      const hash = await keys.append(job, await chunkAt(blob, sentBytesOf(job)));
      return mayCommit(job.upload, keys.now)
        ? { ...job, sha256: [...job.sha256, hash] }
        : this.#reset(job);
    }

    try {
      await keys.commit(job);
    } catch (error) {
      if (error.code !== 'incomplete') throw error;
      return this.#reset(job);
    }
  }

  // Gives up the chunks of a job. A sweep deletes those that this client cannot.
  async #reset(job) {
    if (job.upload)
      await this.keysOf(job.path)
        .discard(job)
        .catch(() => {});
    return { ...job, upload: null, sha256: [] };
  }

  // Deletes the chunks of abandoned uploads, at most once a day for each path and prefix.
  async #sweep({ path, prefix = '' }) {
    const claim = (last) =>
      Math.abs(Date.now() - last?.at) < DAY_MS ? undefined : { state: 'swept', at: Date.now() };
    if (await (await this.store()).change(JSON.stringify([path, prefix, 'swept']), claim))
      await this.keysOf(path).sweep(prefix);
  }

  #isTransient(error) {
    return this.isOver || error.retryable || TRANSIENT.includes(error.code);
  }
}
