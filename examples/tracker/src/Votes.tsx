import { useShoal } from 'shoal-client/react';
import type { Project } from './model';

export function Votes({ project: { votes, me }, issue }: { project: Project; issue: string }) {
  const all = useShoal(votes.live({ where: { issue } }));
  const id = `${me}:${issue}`;
  const hasVoted = all.some((vote) => vote.id === id);
  const toggle = () => (hasVoted ? votes.delete(id) : votes.insert({ id, issue }));

  return (
    <button className="votes" title="Vote" aria-pressed={hasVoted} onClick={toggle}>
      {all.length}
    </button>
  );
}
