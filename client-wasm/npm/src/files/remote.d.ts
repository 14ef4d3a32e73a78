// Files for servers, as `Client.files` returns them. Guide: docs/guides/files.md.

export interface FileInfo {
  /**
   * The `prefix` and 96 hex digits, which end with a digest of the content, name and type. Store it
   * in a document.
   */
  readonly id: string;
  /** The name and the media type, as the uploader gave them. Do not trust them. */
  readonly name: string;
  readonly type: string;
  /** In bytes, at most 1 GiB. */
  readonly size: number;
}

export interface FileOptions {
  /** At most 1,024 bytes. By default that of a `File`, or else empty. */
  name?: string;
  /** At most 256 bytes. By default that of a `Blob`, or else `application/octet-stream`. */
  type?: string;
  /** The start of the id, for a grant with `keys=`. At most 256 bytes, without `~`. */
  prefix?: string;
}

export interface FileCallOptions {
  signal?: AbortSignal;
  /** For each request, so that large files need no more than small ones. */
  timeoutMs?: number;
}

/**
 * A part of a file. Only the chunks that it touches are read. The part ends with the file, so it is
 * empty if it starts beyond that. An offset that is negative or fractional, or a `start` after the
 * `end`, is `bad_request`.
 */
export interface ByteRange {
  /** The offset of the first byte. Default: 0. */
  start?: number;
  /** The offset before which the part ends, as in `Blob.slice`. Default: the size of the file. */
  end?: number;
}

/**
 * The files of one collection. A malformed id is `bad_request`, and a key with other content
 * `wrong_type`.
 */
export interface Files {
  /**
   * Stores a new file, with a few chunks of 256 KiB in memory at a time. Fails with `limit` above
   * 1 GiB, and with `bad_request` in a keyspace that cannot hold files. After a failure or an
   * abort, it first tries to delete what it has sent.
   */
  put(
    data: Uint8Array | ArrayBuffer | Blob | ReadableStream<Uint8Array> | AsyncIterable<Uint8Array>,
    options?: FileOptions & FileCallOptions,
  ): Promise<FileInfo>;
  /**
   * Fails with `not_found`, or with `incomplete` if a chunk is missing or wrong. The blob has the
   * file's type only if that is a raster image, audio, video or PDF.
   */
  get(id: string, options?: ByteRange & FileCallOptions): Promise<Blob>;
  /**
   * Yields the verified chunks in order, cut to the range. Fails as `get` does, possibly after some
   * chunks.
   */
  stream(id: string, options?: ByteRange & FileCallOptions): AsyncGenerator<Uint8Array, void>;
  /** Resolves to `null` if the file is deleted, or its upload has not finished. */
  info(id: string, options?: FileCallOptions): Promise<FileInfo | null>;
  /** Yields the files in the order of their ids, with one request for each. */
  list(options?: { prefix?: string } & FileCallOptions): AsyncGenerator<FileInfo, void>;
  /** Deletes a file, if it exists. Repeat it after a failure. */
  delete(id: string, options?: FileCallOptions): Promise<void>;
  /**
   * Deletes the chunks that belong to no file and are over 7 days old, and resolves to their
   * number. Needs all regions.
   */
  sweep(options?: { prefix?: string } & FileCallOptions): Promise<number>;
}
