// The replica of this browser. Each account has its own.

import { open } from 'shoal-client';
import { forgetLogin, profile, token } from './login';

export const db = open({ nodes: import.meta.env.VITE_NODES.split(','), account: profile, token });

/** Deletes the user's data from this browser, and forgets the login. */
export async function signOut() {
  const hasUnsaved = db.status.pending + db.outbox.rejected.length > 0;
  if (hasUnsaved && !confirm('Some changes exist only on this device. Sign out and lose them?')) return;
  await db.logout({ force: hasUnsaved });
  await forgetLogin();
}
