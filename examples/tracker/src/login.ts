// Login with an OpenID Connect provider, shared by all tabs.

import { del, get, keys, set } from 'idb-keyval';
import { ErrorResponse, UserManager } from 'oidc-client-ts';

const manager = new UserManager({
  authority: import.meta.env.VITE_ISSUER,
  client_id: import.meta.env.VITE_CLIENT_ID,
  redirect_uri: location.origin + import.meta.env.BASE_URL,
  scope: 'openid profile email offline_access',
  // Some providers issue no refresh token without `consent`.
  prompt: 'login consent',
  automaticSilentRenew: false,
  requestTimeoutInSeconds: 10,
  // In IndexedDB, unlike in localStorage, a tab always reads what another tab has just written.
  userStore: {
    set,
    get: async (key) => (await get(key)) ?? null,
    remove: (key) => del(key).then(() => null),
    getAllKeys: () => keys<string>(),
  },
});

// One tab at a time changes the login, because providers end it if a refresh token is used twice.
const locked = <T>(action: () => Promise<T>) => navigator.locks.request('login', action);

/** Why the provider has just refused a login. */
export let loginError = '';

if (new URLSearchParams(location.search).has('state')) {
  let hash = '';
  try {
    hash = (await locked(() => manager.signinRedirectCallback())).state as string;
  } catch (error) {
    loginError = `Signing in failed: ${(error as Error).message}`;
  }
  history.replaceState(null, '', location.pathname + hash);
}

/** The user of this page, even if the login has expired. Reading it needs no network. */
export const profile = (await manager.getUser())?.profile ?? null;

// A page has one user for its whole life. All tabs reload when the user changes.
const tabs = new BroadcastChannel('login');
tabs.onmessage = async () => {
  if ((await manager.getUser())?.profile.sub !== profile?.sub) location.reload();
};
tabs.postMessage('check');

/**
 * Returns an access token, or `null` if the user must sign in. Throws if the provider is
 * unreachable.
 */
export async function token() {
  return await locked(async () => {
    const user = await manager.getUser();
    if (!user) return null;
    if ((user.expires_in ?? 0) > 60) return user.access_token;
    if (!user.refresh_token) return user.expired ? null : user.access_token;
    try {
      return (await manager.signinSilent())?.access_token;
    } catch (error) {
      if (!(error instanceof ErrorResponse && error.error === 'invalid_grant')) throw error;
      user.refresh_token = undefined;
      await manager.storeUser(user);
      return null;
    }
  });
}

/** Leaves for the provider, and returns to the same place. `state` stays in this browser. */
export const signIn = () => manager.signinRedirect({ state: location.hash });

export async function forgetLogin() {
  await locked(() => manager.removeUser());
  location.replace(location.pathname);
}
