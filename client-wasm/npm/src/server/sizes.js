// Refuses what is too large for any node, before it is uploaded.

import { ShoalError } from '../errors.js';
import { checkSize } from '../files/format.js';
import { builtin, isNode } from './transport/runtime.js';

// The largest bodies that a node accepts.
const BODY_BYTES_MAX = 2 << 20;
const TRANSACTION_BODY_BYTES_MAX = 8 << 20;

/**
 * Throws `limit` if a request has too large a body.
 * @param {{ path: string, body?: string | Uint8Array }} request
 */
export function checkBody({ path, body = '' }) {
  const isTransaction = path.startsWith('transaction');
  const bytesMax = isTransaction ? TRANSACTION_BODY_BYTES_MAX : BODY_BYTES_MAX;
  // A string has at least as many bytes as its length. The node finds the rest.
  if (body.length <= bytesMax) return;

  const otherName = path.startsWith('data/') ? 'value' : 'frame';
  const name = isTransaction ? 'transaction_bytes' : otherName;
  const message =
    `limit \`${name}\` exceeded: a node takes requests of at most ${bytesMax} bytes; ` +
    'a single value can have 1 MiB by default, so store larger data as a file, ' +
    'or write a document by several patches';
  throw new ShoalError('limit', message);
}

/**
 * Throws `limit`, and closes the stream, if `data` streams too large a file from the disk.
 * @param {any} data
 */
export function checkStream(data) {
  try {
    checkSize(bytesOnDisk(data));
  } catch (error) {
    data.destroy();
    throw error;
  }
}

/**
 * Returns the bytes that a stream of `fs.createReadStream` has left; 0 for any other data.
 * @param {any} data
 * @returns {number}
 */
function bytesOnDisk(data) {
  if (!isNode) return 0;
  const fs = builtin('fs');
  if (!(data instanceof fs.ReadStream)) return 0;
  try {
    // This must not wait: a stream that fails without a reader ends the process.
    const { size } = data.path === undefined ? fs.fstatSync(data.fd) : fs.statSync(data.path);
    return Math.min(size, data.end + 1) - (data.start ?? 0) - data.bytesRead;
  } catch {
    // The stream reports the same error when it is read.
    return 0;
  }
}
