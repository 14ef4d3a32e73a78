// Keeps a part of a page current. A page returns the function from here, and the console calls it
// every few seconds.

import { fetchJson } from './api.js';
import { problem, update } from './dom.js';

// Returns a function that fetches `path`, and shows in `place` what `render` makes of the response,
// or the error. `render` also gets the state of the cluster.
export function polled(place, path, render) {
  let isLoading = false;
  let isRefused = false;
  return async (cluster) => {
    // The node logs each refusal, so a token without the right does not ask again.
    if (isLoading || isRefused) return;
    isLoading = true;
    try {
      update(place, render(await fetchJson(path), cluster));
    } catch (error) {
      isRefused = error.status === 403;
      update(place, problem(error));
    }
    isLoading = false;
  };
}
