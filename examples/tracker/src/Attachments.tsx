// The files of an issue. All members keep their names, and fetch their content on demand.

import { useShoal } from 'shoal-client/react';
import type { Project } from './model';

export async function detach({ attachments, files }: Project, id: string) {
  await files.delete(id);
  await attachments.delete(id);
}

export function Attachments({ project, issue }: { project: Project; issue: string }) {
  const { attachments, files, canEdit } = project;
  const rows = useShoal(attachments.live({ where: { issue }, order: 'name' }));
  const uploads = useShoal(files.uploads);

  async function attach(input: HTMLInputElement) {
    for (const file of [...input.files!]) {
      const { name, type } = file;
      const { id } = await files.put(file, { name, type });
      await attachments.insert({ id, issue, name, type });
    }
    input.value = '';
  }

  async function download(id: string, name: string) {
    const href = URL.createObjectURL(await files.get(id));
    Object.assign(document.createElement('a'), { href, download: name }).click();
    setTimeout(() => URL.revokeObjectURL(href), 60_000);
  }

  return (
    <section className="attachments">
      <ul className="list">
        {rows.map(({ id, name, type }) => {
          const upload = uploads.find((each) => each.id === id);
          return (
            <li key={id}>
              {type.startsWith('image/') && <Preview project={project} id={id} />}
              <button className="name" onClick={() => download(id, name)}>
                {name}
              </button>
              {upload && <span className="tag">{upload.error?.message ?? 'unsent'}</span>}
              {upload?.error && <button onClick={() => files.retry(id)}>Upload again</button>}
              {canEdit && (
                <button className="quiet" onClick={() => detach(project, id)}>
                  Detach
                </button>
              )}
            </li>
          );
        })}
      </ul>
      {canEdit && (
        <label>
          + Attach files
          <input
            type="file"
            multiple
            aria-label="Attach files"
            onChange={({ target }) => attach(target)}
          />
        </label>
      )}
    </section>
  );
}

function Preview({ project, id }: { project: Project; id: string }) {
  const { state, url } = useShoal(project.files.live(id));
  return url ? <img src={url} alt="" /> : <span className="hint">{state}</span>;
}
