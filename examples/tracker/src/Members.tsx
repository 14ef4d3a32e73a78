// Members, roles and invitations. Unlike the data of a project, they need a connection.

import { useEffect, useState } from 'react';
import type { Group } from 'shoal-client';
import { useShoal } from 'shoal-client/react';
import { db } from './db';
import { type Project, ROLES } from './model';
import { Person } from './Person';
import { linkTo, Message, Select, Time } from './ui';

export function Members({ project }: { project: Project }) {
  const { id, me, isAdmin } = project;
  const isOnline = useShoal(db).state === 'online';
  const people = useShoal(project.people.live());
  const [group, setGroup] = useState<Group>();
  const reload = () => db.groups.show(id).then(setGroup);

  // A new name in `people` is a sign of a new member.
  useEffect(() => {
    if (isOnline) reload();
  }, [id, isOnline, isAdmin, people.length]);

  const setRole = (user: string, role: string) => db.groups.setRole(id, user, role).then(reload);
  const remove = (user: string) => confirm('Remove this member?') && db.groups.remove(id, user).then(reload);
  const leave = () => confirm('Leave this project?') && db.groups.leave(id);

  if (!group) return <Message title={isOnline ? 'Loading…' : 'Members are shown when you are online'} />;
  return (
    <fieldset className="page" disabled={!isOnline}>
      <h3>Members</h3>
      <ul className="list members">
        {group.members.map(({ user, role }) => (
          <li key={user}>
            <Person project={project} user={user} />
            {user === me && <button className="quiet" onClick={leave}>Leave</button>}
            {user !== me && isAdmin && <button className="quiet" onClick={() => remove(user)}>Remove</button>}
            <fieldset disabled={!isAdmin}>
              <Select label="Role" options={ROLES} value={role} onChange={(role) => setRole(user, role)} />
            </fieldset>
          </li>
        ))}
      </ul>
      {isAdmin && <Invitations group={group} reload={reload} />}
    </fieldset>
  );
}

function Invitations({ group, reload }: { group: Group; reload: () => Promise<void> }) {
  const [role, setRole] = useState('editor');
  const [link, setLink] = useState('');
  const withdraw = (id: string) => db.groups.withdraw(group.id, id).then(reload);

  async function invite() {
    const { code } = await db.groups.invite(group.id, { role });
    setLink(linkTo(`join/${code}`));
    await reload();
  }

  return (
    <>
      <h3>Invitations</h3>
      <p className="hint">A link admits one person. Viewers read and vote, editors write, and admins manage members.</p>
      <div className="row">
        <Select label="Invite as" options={ROLES} value={role} onChange={setRole} />
        <button className="primary" onClick={invite}>Create link</button>
      </div>
      {link && (
        <div className="row">
          <input aria-label="Invitation link" readOnly value={link} onFocus={({ target }) => target.select()} />
          <button onClick={() => navigator.clipboard.writeText(link)}>Copy</button>
        </div>
      )}
      <ul className="list">
        {group.invitations?.map(({ id, role, expires_at_ms }) => (
          <li key={id}>
            <span>Link for one {role}, valid until <Time ms={expires_at_ms} /></span>
            <button className="quiet" onClick={() => withdraw(id)}>Withdraw</button>
          </li>
        ))}
      </ul>
    </>
  );
}
