// The optional entry points: a shared text in CodeMirror, and a collection of TanStack DB.

import { EditorView } from '@codemirror/view';
import { createCollection } from '@tanstack/db';
import type { Shoal } from 'shoal-client';
import { shoalCollection } from 'shoal-client/tanstack';
import { ShoalProvider } from 'shoal-client/yjs';
import { yCollab } from 'y-codemirror.next';
import * as Y from 'yjs';

export async function edit(db: Shoal, name: string, intervalMs?: number) {
  const { doc } = await new ShoalProvider(db.collection('docs/texts'), name, new Y.Doc(), {
    intervalMs,
  }).loaded();
  new EditorView({
    parent: document.body,
    doc: doc.getText().toString(),
    extensions: yCollab(doc.getText(), null),
  });
}

export function rename(db: Shoal, id: string, title: string) {
  const issues = createCollection(
    shoalCollection(db.documents<{ id: string; title: string }>('docs/issues')),
  );
  // @ts-expect-error: rows have the type of the documents.
  issues.get(id)?.name;
  issues.update(id, (draft) => void (draft.title = title));
}
