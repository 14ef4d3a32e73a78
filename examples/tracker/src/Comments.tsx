import { useShoal } from 'shoal-client/react';
import { db } from './db';
import { authorOf, timeOf, type Project } from './model';
import { Person } from './Person';
import { Form, Time } from './ui';

export function Comments({ project, issue }: { project: Project; issue: string }) {
  const { comments, me, canEdit, isAdmin } = project;
  const rows = useShoal(comments.live({ where: { issue } }));
  const add = (text: string) => comments.insert({ id: db.newId(), issue, text });

  return (
    <section className="comments">
      <h3>Comments</h3>
      {rows.map(({ id, text }) => (
        <article key={id}>
          <div className="row">
            <Person project={project} user={authorOf(id)} />
            <Time ms={timeOf(id)} />
            {canEdit && (isAdmin || authorOf(id) === me) && (
              <button className="quiet" onClick={() => comments.delete(id)}>
                Delete
              </button>
            )}
          </div>
          <p>{text}</p>
        </article>
      ))}
      {canEdit && (
        <Form name="comment" save={({ text }) => add(text)}>
          <input
            name="text"
            aria-label="Comment"
            placeholder="Write a comment"
            autoComplete="off"
            required
          />
          <button>Send</button>
        </Form>
      )}
    </section>
  );
}
