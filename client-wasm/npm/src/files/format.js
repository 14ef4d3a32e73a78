// How a file is stored as keys: its id, its chunks and its manifest. This module sends nothing.
//
// Shape: an *upload* is `{ stem, name, type, size, upload, sha256 }`, with a hash for each chunk
// that was sent. A finished one is a manifest. The *stem* begins all keys of a file. Its id is the
// stem and a digest, which a stream has only at its end.
// Source: docs/formats/files.md.

import { ShoalError } from '../errors.js';
import { isText, randomHex } from '../values/json.js';

export const CHUNK_BYTES = 256 * 1024;
const FILE_BYTES_MAX = 4096 * CHUNK_BYTES;
export const DAY_MS = 24 * 3600 * 1000;
const BINARY = 'application/octet-stream';
const KEY = /^([^~]*[0-9a-f]{32})(?:~([0-9a-f]{20})~[0-9a-f]{4})?$/;
const ID = /^[^~]*[0-9a-f]{96}$/;
// Browsers run the scripts of all types that end with `+xml`.
const INERT_TYPE =
  /^(image\/(a?png|jpeg|gif|webp|avif|bmp|hei[cf]|jxl|tiff)|(audio|video)\/[\w.-]+|application\/pdf)(?=;|$)/i;

const hex = (number, digits) => number.toString(16).padStart(digits, '0');
const isShortText = (text, bytesMax) =>
  isText(text) && !/\p{Surrogate}/u.test(text) && new TextEncoder().encode(text).length <= bytesMax;

export const infoOf = ({ id, name, type, size }) => ({ id, name, type, size });
export const blobOf = (parts, { type }) =>
  new Blob(parts, { type: INERT_TYPE.exec(type)?.[0] ?? BINARY });
export const chunkKey = ({ stem, upload }, index) => `${stem}~${upload}~${hex(index, 4)}`;
export const notFound = (id) =>
  new ShoalError('not_found', `the file ${id} is deleted, or its upload has not finished`);
export const incomplete = (message) =>
  Object.assign(new ShoalError('incomplete', message), { retryable: true });

// An upload's id begins with its start time. `now` is a node's clock, in milliseconds. A client may
// commit an upload during its first 3 days, and a sweep deletes its chunks only after 7, so no
// sweep deletes chunks during their commit. The negative ages allow for clock skew.
export const newUpload = (now) => hex(now, 12) + randomHex().slice(24);
export const mayCommit = (upload, now) => isAged(upload, now, -0.5, 3);
export const maySweep = (upload, now) => !isAged(upload, now, -1, 7);

function isAged(upload, now, daysMin, daysMax) {
  const days = (now - parseInt(upload.slice(0, 12), 16)) / DAY_MS;
  return daysMin <= days && days <= daysMax;
}

// Returns the `stem` of a key, and for a chunk its `upload`; neither for a key of no file.
export function parseKey(key) {
  const [, stem, upload] = (isText(key) && KEY.exec(key)) || [];
  return { stem, upload };
}

export function checkId(id) {
  if (!isShortText(id, Infinity) || !ID.test(id))
    throw new ShoalError('bad_request', `invalid file id ${JSON.stringify(id)}`);
  return id;
}

export const stemOf = (id) => checkId(id).slice(0, -64);

export async function idOf({ stem, name, type, size, sha256 }) {
  const hash = (text) => hashOf(new TextEncoder().encode(text));
  return stem + (await hash([size, await hash(name), await hash(type), ...sha256].join(' ')));
}

export function checkPrefix(prefix = '') {
  if (!isShortText(prefix, 256) || prefix.includes('~'))
    throw new ShoalError(
      'bad_request',
      'the prefix must be a text of at most 256 bytes, without `~`',
    );
  return prefix;
}

export function checkSize(size) {
  if (size > FILE_BYTES_MAX) throw new ShoalError('limit', 'limit `file` exceeded: at most 1 GiB');
  return size;
}

// Returns the keyspace and the collection of a path.
export function splitPath(path) {
  const parts = isText(path) ? /^([^/]*)\/(.*)/s.exec(path)?.slice(1) : path;
  if (
    parts?.length === 2 &&
    parts.every((part) => part && isShortText(part, Infinity) && !/^\.\.?$/.test(part))
  )
    return parts;
  throw new ShoalError(
    'bad_request',
    `invalid path ${JSON.stringify(path)}: files are stored in KEYSPACE/COLLECTION`,
  );
}

export function checkKeyspace({ name, conflict, layout, ttl, ttl_max, n, r, w }) {
  const count = (quorum) => (quorum === 'majority' ? Math.floor(n / 2) + 1 : quorum);
  if (
    ['lww', 'delete_wins'].includes(conflict) &&
    layout === 'collection' &&
    !ttl &&
    !ttl_max &&
    count(r) + count(w) > n
  )
    return;
  throw new ShoalError(
    'bad_request',
    `the keyspace ${name} cannot hold files: it needs lww or delete_wins, collections, r + w > n, and no ttl`,
  );
}

// Returns the stem, name, type and size of a new file, without reading its data. The size of a
// stream is 0.
export function describe(data, { name = data?.name ?? '', type = data?.type || BINARY, prefix }) {
  if (!isShortText(name, 1024) || !isShortText(type, 256))
    throw new ShoalError(
      'bad_request',
      '`name` must be a text of at most 1,024 bytes, and `type` one of 256',
    );
  return {
    stem: checkPrefix(prefix) + randomHex(),
    name,
    type,
    size: checkSize(data?.size ?? data?.byteLength ?? 0),
  };
}

export const encodeManifest = ({ name, type, size, upload, sha256 }) => ({
  file: 1,
  name,
  type,
  size,
  chunk_bytes: CHUNK_BYTES,
  upload,
  sha256,
});

// Every reader sees the stem and the `upload` in the keys of the chunks, so a forged manifest can
// have both. This compares all fields.
export const isManifestOf = (file, json) =>
  Object.entries(encodeManifest(file)).every(
    ([name, value]) => JSON.stringify(json?.[name]) === JSON.stringify(value),
  );

// Validates a stored manifest, which any writer of the collection can have forged. Returns it with
// the id of its file.
export async function decodeManifest(stem, json) {
  const { file, name, type, size, chunk_bytes, upload, sha256 } = json ?? {};
  const isHex = (text, digits) => isText(text) && text.length === digits && !/[^0-9a-f]/.test(text);
  const isDescribed =
    file === 1 && isShortText(name, 1024) && isShortText(type, 256) && isHex(upload, 20);
  const isSized =
    Number.isInteger(size) && size >= 0 && size <= FILE_BYTES_MAX && chunk_bytes === CHUNK_BYTES;
  const isHashed =
    isSized &&
    Array.isArray(sha256) &&
    sha256.length === Math.ceil(size / CHUNK_BYTES) &&
    sha256.every((hash) => isHex(hash, 64));
  if (!isDescribed || !isHashed)
    throw new ShoalError('wrong_type', `the key ${stem} holds no file`);
  return { id: await idOf({ ...json, stem }), stem, name, type, size, upload, sha256 };
}

export async function hashOf(bytes) {
  if (!crypto.subtle)
    throw new ShoalError('config', 'files need WebCrypto: open the page by https or as localhost');
  return Array.from(new Uint8Array(await crypto.subtle.digest('SHA-256', bytes)), (byte) =>
    hex(byte, 2),
  ).join('');
}

// Returns the chunk of a blob that begins at the byte `at`.
export async function chunkAt(blob, at) {
  const fail = (error) =>
    Promise.reject(new ShoalError('storage', `the browser cannot read the file: ${error}`));
  return new Uint8Array(
    await blob
      .slice(at, at + CHUNK_BYTES)
      .arrayBuffer()
      .catch(fail),
  );
}

// Returns the bytes of a register's value; none if it is absent or JSON.
export function bytesOf(value) {
  if (value?.bytes) return value.bytes;
  const text = atob(value?.base64 ?? '');
  const bytes = new Uint8Array(text.length);
  for (let at = 0; at < text.length; at++) bytes[at] = text.charCodeAt(at);
  return bytes;
}

// Cuts bytes, a blob or a stream into chunks.
export async function* chunksOf(data) {
  const pieces = data instanceof Blob ? data.stream() : data;
  let chunk = new Uint8Array(CHUNK_BYTES);
  let filled = 0;
  for await (let piece of pieces?.[Symbol.asyncIterator]
    ? pieces
    : [data instanceof Blob ? await data.arrayBuffer() : data]) {
    if (piece instanceof ArrayBuffer) piece = new Uint8Array(piece);
    if (!(piece instanceof Uint8Array))
      throw new ShoalError('bad_request', 'a file is made of bytes, a Blob, or a stream of bytes');
    while (piece.length > 0) {
      const part = piece.subarray(0, CHUNK_BYTES - filled);
      chunk.set(part, filled);
      filled += part.length;
      piece = piece.subarray(part.length);
      if (filled < CHUNK_BYTES) break;
      yield chunk;
      chunk = new Uint8Array(CHUNK_BYTES);
      filled = 0;
    }
  }
  if (filled > 0) yield chunk.subarray(0, filled);
}
