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
 * const shoal = await connect({ nodes, account: user, token });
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
