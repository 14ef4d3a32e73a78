// Loads the WebAssembly module, once for all replicas of a page.

import { initSync } from './engine.js';

let loading;

export async function load(wasm = new URL('engine_bg.wasm', import.meta.url)) {
  loading ??= compiled(wasm).then((module) => initSync({ module }));
  await loading.catch((error) => {
    loading = undefined;
    throw error;
  });
}

// Compiles the module from an address, a response or bytes. A compiled module is returned as it is.
async function compiled(wasm) {
  if (wasm instanceof WebAssembly.Module) return wasm;
  if (typeof wasm === 'string' || wasm instanceof URL) wasm = await fetch(wasm);
  if (!(wasm instanceof Response)) return WebAssembly.compile(wasm);
  if (!wasm.ok) throw new Error(`${wasm.url} responds with ${wasm.status}`);
  // Browsers can compile the file while it arrives, and cache the result, only if the server sends
  // its content type.
  const isNamed = wasm.headers.get('content-type')?.startsWith('application/wasm');
  return isNamed
    ? WebAssembly.compileStreaming(wasm)
    : WebAssembly.compile(await wasm.arrayBuffer());
}
