import { lazy, Suspense, useState } from 'react';
import { useShoal } from 'shoal-client/react';
import { clearDocument } from 'shoal-client/yjs';
import { Attachments, detach } from './Attachments';
import { Comments } from './Comments';
import { PRIORITIES, type Project, STATES } from './model';
import { Message, Select } from './ui';

// The editor is large, so the list does not wait for it.
const Description = lazy(() => import('./Description'));

export function IssuePage({ project, id }: { project: Project; id: string }) {
  const { issues } = project;
  const issue = useShoal(issues.live(id));
  const [draft, setDraft] = useState<string>();
  if (!issue) return <Message title={issue === null ? 'This issue does not exist' : 'Loading…'} />;

  function rename() {
    if (draft) issues.update(id, { title: draft });
    setDraft(undefined);
  }

  async function remove() {
    if (!confirm('Delete this issue for all members?')) return;
    await issues.delete(id);
    location.hash = `/project/${project.id}`;
    await clearDocument(project.texts, id);
    const { rows } = await project.attachments.find({ where: { issue: id }, limit: 1000 });
    for (const row of rows) await detach(project, row.id);
  }

  return (
    <section className="issue">
      <a className="back" href={`#/project/${project.id}`}>
        ← All issues
      </a>
      <fieldset disabled={!project.canEdit}>
        <input
          className="title"
          aria-label="Title"
          value={draft ?? issue.title}
          onChange={({ target }) => setDraft(target.value)}
          onKeyDown={({ key, currentTarget }) => key === 'Enter' && currentTarget.blur()}
          onBlur={rename}
        />
        <div className="row">
          <Select
            label="State"
            options={STATES}
            value={issue.state}
            onChange={(state) => issues.update(id, { state })}
          />
          <Select
            label="Priority"
            options={PRIORITIES}
            value={issue.priority}
            onChange={(priority) => issues.update(id, { priority })}
          />
          {project.canEdit && (
            <button className="quiet" onClick={remove}>
              Delete issue
            </button>
          )}
        </div>
      </fieldset>
      <Suspense>
        <Description project={project} issue={id} />
      </Suspense>
      <Attachments project={project} issue={id} />
      <Comments project={project} issue={id} />
    </section>
  );
}
