// The service worker: opens the page from the browser's cache when its node does not respond. The
// page fills that cache.

// A node that is cut off does not refuse a connection, so silence counts as no response, too.
const RESPONSE_TIMEOUT_MS = 3000;

// The pages that were opened from the cache. They get their other files from there, too, so that
// all are of one version.
const cachedPages = new Set();

addEventListener('install', () => skipWaiting());

addEventListener('fetch', (event) => {
  const { pathname, origin } = new URL(event.request.url);
  const isFile =
    origin === location.origin && (pathname === '/demo/' || pathname.startsWith('/shoal/'));
  if (isFile) event.respondWith(respond(event, pathname));
});

async function respond({ request, clientId, resultingClientId }, path) {
  const kept = await caches.match(path, { cacheName: 'shoal-demo', ignoreVary: true });
  if (!kept) return fetch(request);
  if (cachedPages.has(clientId)) return kept;

  const silence = new Promise((done) => setTimeout(done, RESPONSE_TIMEOUT_MS));
  const fresh = await Promise.race([fetch(request).catch(() => {}), silence]);
  if (fresh?.ok) return fresh;
  cachedPages.add(resultingClientId || clientId);
  return kept;
}
