// Parts of the interface that know nothing of Shoal.

import { type ReactNode, useState, useSyncExternalStore } from 'react';

function onHashChange(listener: () => void) {
  addEventListener('hashchange', listener);
  return () => removeEventListener('hashchange', listener);
}

/** Returns the parts of the URL's fragment: `#/project/7` gives `['project', '7']`. */
export const useRoute = () =>
  useSyncExternalStore(onHashChange, () => location.hash)
    .split('/')
    .slice(1);

export const linkTo = (route: string) => new URL(`#/${route}`, location.href).href;

type FormProps = {
  name: string;
  save: (fields: Record<string, string>) => Promise<unknown>;
  children: ReactNode;
};

/** A form that keeps its input until `save` has succeeded. */
export function Form({ name, save, children }: FormProps) {
  const [isBusy, setBusy] = useState(false);

  async function submit(form: HTMLFormElement) {
    setBusy(true);
    try {
      await save(Object.fromEntries(new FormData(form)) as Record<string, string>);
      form.reset();
    } finally {
      setBusy(false);
    }
  }

  return (
    <form
      name={name}
      aria-busy={isBusy}
      onSubmit={(event) => {
        event.preventDefault();
        if (!isBusy) submit(event.currentTarget);
      }}
    >
      {children}
    </form>
  );
}

type SelectProps<T> = {
  label: string;
  options: readonly T[];
  value: T;
  onChange: (value: T) => void;
};

export function Select<T extends string>({ label, options, value, onChange }: SelectProps<T>) {
  return (
    <select aria-label={label} value={value} onChange={({ target }) => onChange(target.value as T)}>
      {options.map((option) => (
        <option key={option}>{option}</option>
      ))}
    </select>
  );
}

export function Avatar({ name }: { name: string }) {
  const hue = [...name].reduce((hash, letter) => (hash * 31 + letter.charCodeAt(0)) % 360, 0);
  return (
    <span className="avatar" aria-hidden style={{ background: `oklch(0.56 0.13 ${hue})` }}>
      {[...name][0]}
    </span>
  );
}

export function Time({ ms }: { ms: number }) {
  return (
    <time>{new Date(ms).toLocaleDateString(undefined, { month: 'short', day: 'numeric' })}</time>
  );
}

export function Message({ title, children }: { title: string; children?: ReactNode }) {
  return (
    <section className="message">
      <h2>{title}</h2>
      {children}
    </section>
  );
}
