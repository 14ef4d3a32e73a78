// The page of a project. Admins write it, and can publish it for visitors without an account.

import { useShoal } from 'shoal-client/react';
import { db } from './db';
import { pagesOf, type Project } from './model';
import { Form, linkTo, Message } from './ui';

export function PublicPage({ id }: { id: string }) {
  const state = useShoal(pagesOf(id));
  const about = useShoal(pagesOf(id).live('about'));
  if (state === 'forbidden') return <Message title="This page is not public" />;
  if (!about) return <Message title={state === 'loading' ? 'Loading…' : 'This page is empty'} />;
  return (
    <article className="public">
      <h1>{about.name}</h1>
      <p>{about.text}</p>
    </article>
  );
}

export function About({ project: { id, pages, isAdmin, isPublic } }: { project: Project }) {
  const about = useShoal(pages.live('about'));
  if (!isAdmin || about === undefined) return <PublicPage id={id} />;

  const remove = () => confirm('Delete this project for all members?') && db.groups.delete(id);
  return (
    <section className="page">
      <Form name="about" save={({ name, text }) => pages.insert({ id: 'about', name, text })}>
        <label>
          Name <input name="name" defaultValue={about?.name} required />
        </label>
        <label>
          Introduction <textarea name="text" rows={6} defaultValue={about?.text} />
        </label>
        <button className="primary">Save</button>
      </Form>
      <h3>Public page</h3>
      <p className="hint">
        It shows the name and the introduction without a login. Issues stay private.
      </p>
      <div className="row">
        <button onClick={() => db.groups.publish(id, !isPublic)}>
          {isPublic ? 'Unpublish' : 'Publish'}
        </button>
        {isPublic && <a href={linkTo(`public/${id}`)}>Open the public page</a>}
        <button className="quiet danger" onClick={remove}>
          Delete project
        </button>
      </div>
    </section>
  );
}
