/**
 * The key with which an application's backend signs tokens for its users.
 * `shoal signing-key create NAME --grant write:app/user` registers one and prints it. Protect it like a password.
 *
 * ```js
 * const key = new SigningKey(process.env.SHOAL_SIGNING_KEY);
 * app.get('/token', (request, response) => response.send(key.sign(request.user, [grant`write:app/user:${request.user}`])));
 * ```
 *
 * In the page:
 *
 * ```js
 * async function token({ signal }) {
 *   const response = await fetch('/token', { signal, cache: 'no-store' });
 *   if (response.status === 401) return null;
 *   if (!response.ok) throw new Error(`status ${response.status}`);
 *   return response.text();
 * }
 * const shoal = open({ nodes, account: user, token });
 * ```
 */
export class SigningKey {
  /** Reads a JSON Web Key (RFC 8037). Throws if the text is not one. */
  constructor(jwk: string | object);

  /**
   * Returns a token (RFC 7519) for `user` with these grants, valid for `lifetime` seconds (default: 600). Nodes
   * refuse a token with grants that the key does not have. `audience` is for nodes with the setting
   * `token_audience`.
   */
  sign(user: string, grants: string[], options?: { lifetime?: number; audience?: string }): string;
}

/**
 * A template tag that puts names into a grant: grant`write:app/user:${name}`. Use it for every name that a user has
 * chosen. Grants are percent-encoded, so in a plain template the user `%61da` would get the collection of `ada`.
 *
 * Throws a `TypeError` if a name is empty or contains `:`, `/` or `*`. The grant of `ada` also covers `ada:x`.
 */
export function grant(texts: TemplateStringsArray, ...names: string[]): string;

export interface IndexDefinition {
  /** One to four fields, as in a query. `['state', 'placed']` serves queries that name one `state`, and sort or filter by `placed`. */
  paths: readonly string[];
  /** The collection, with those below it as in grants. Default: all of them. */
  collection?: string;
  /** Whether it serves queries of the whole keyspace. */
  across?: boolean;
}

export interface Index extends Readonly<IndexDefinition> {
  readonly name: string;
  /** Whether all replicas have built it. */
  readonly ready: boolean;
  /** The part that is built, from 0 to 1. */
  readonly progress: number;
}

/**
 * The secondary indexes of a keyspace, of which it can have 8. Browsers need none for the collections that they keep.
 * Calls fail with a `ShoalError`: `offline` if no node responds, `forbidden` if the token lacks `admin` for a change, or `admin:*` to create a keyspace.
 *
 * ```js
 * await new Indexes({ nodes, keyspace: 'docs', token }).create('due', { collection: 'todos', paths: ['due'] }, { wait: true });
 * ```
 */
export class Indexes {
  constructor(options: { nodes: string | URL | (string | URL)[]; keyspace: string; token?: string });
  /** Creates an index, which the nodes build in the background. With `wait`, resolves when it is ready. */
  create(name: string, definition: IndexDefinition, options?: { wait?: boolean; signal?: AbortSignal }): Promise<Index>;
  get(name: string, options?: { signal?: AbortSignal }): Promise<Index>;
  list(options?: { signal?: AbortSignal }): Promise<Index[]>;
  /** Drops an index, and returns what it was. */
  drop(name: string, options?: { signal?: AbortSignal }): Promise<Index>;
}
