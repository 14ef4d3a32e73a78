// The ways into a project: signing in, creating one, and accepting an invitation.

import { db } from './db';
import { signIn } from './login';
import { pagesOf } from './model';
import { Form, Message } from './ui';

export function Welcome({ isInvited }: { isInvited: boolean }) {
  return (
    <main className="message welcome">
      <img src="icon.svg" alt="" width="56" />
      <h1>{isInvited ? 'You are invited to a project' : 'Tracker'}</h1>
      <p>Plan work with your team, with or without a network.</p>
      <button className="primary" onClick={signIn}>
        Sign in
      </button>
    </main>
  );
}

export function NewProject() {
  async function create(name: string) {
    const { id } = await db.groups.create('project');
    await pagesOf(id).insert({ id: 'about', name, text: '' });
    location.hash = `/project/${id}`;
    db.persist();
  }

  return (
    <Message title="Start a project">
      <p>Only you can see it until you invite your team.</p>
      <Form name="project" save={({ name }) => create(name)}>
        <input name="name" aria-label="Project name" placeholder="Project name" required />
        <button className="primary">Create</button>
      </Form>
    </Message>
  );
}

export function Join({ code }: { code: string }) {
  async function join() {
    const { id } = await db.groups.accept(code);
    location.replace(`#/project/${id}`);
    db.persist();
  }

  return (
    <Message title="You are invited to a project">
      <p>Its members will see your name.</p>
      <button className="primary" onClick={join}>
        Join
      </button>
    </Message>
  );
}
