// Names of members. A group knows only their ids, so each member writes a name under an owned key.

import { useEffect } from 'react';
import { useShoal } from 'shoal-client/react';
import { profile } from './login';
import type { Project } from './model';
import { Avatar } from './ui';

export const myName = profile?.name ?? profile?.email ?? 'Unnamed';

export function useIntroduction({ people, me }: Project) {
  const isLive = useShoal(people) === 'live';
  const isMissing = useShoal(people.live(`${me}:name`)) === null;
  // Once for each connection: a refused write makes the name missing again.
  useEffect(() => {
    if (isLive && isMissing) people.insert({ id: `${me}:name`, name: myName });
  }, [people, me, isLive]);
}

export function Person({ project, user }: { project: Project; user: string }) {
  const name = useShoal(project.people.live(`${user}:name`))?.name ?? user.slice(0, 8);
  return (
    <span className="person" title={user}>
      <Avatar name={name} /> <b>{name}</b>
    </span>
  );
}
