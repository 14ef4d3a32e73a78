import { useShoal } from 'shoal-client/react';
import { ownerOf, type Project } from './model';
import { Person } from './Person';
import { Form, Time } from './ui';

export function Comments({ project, issue }: { project: Project; issue: string }) {
  const { comments, me, canEdit, isAdmin } = project;
  const rows = useShoal(comments.live({ where: { issue }, order: 'created' }));
  const add = (text: string) =>
    comments.insert({ id: `${me}:${crypto.randomUUID()}`, issue, text, created: Date.now() });

  return (
    <section className="comments">
      <h3>Comments</h3>
      {rows.map(({ id, text, created }) => (
        <article key={id}>
          <div className="row">
            <Person project={project} user={ownerOf(id)} />
            <Time ms={created} />
            {canEdit && (isAdmin || ownerOf(id) === me) && (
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
