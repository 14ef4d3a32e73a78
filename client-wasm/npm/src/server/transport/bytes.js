// Reads a key whose value may come as its bytes, without base64 and JSON around them.
//
// Shape: the result is a record in both cases. Bytes are the member `bytes` of its only value.
// Source: docs/reference/http.md#keys-and-values.

import { Progress, observed } from '../../http/progress.js';
import { readResponse, unreachable } from '../../http/transport.js';

/** @import { Call } from '../../http/call.js' */
/** @import { Transport } from '../../http/transport.js' */

export const BINARY = 'application/octet-stream';

/**
 * Does what `Transport.deliver` does, for a get that accepts `BINARY`.
 * @param {Transport} transport
 * @param {{ request: object, node: string, headers: Record<string, string>, ms: number,
 *   progress?: Progress }} delivery
 * @param {Call} call
 */
export async function deliverForBytes(transport, delivery, call) {
  const { request, node, headers, ms } = delivery;
  const url = transport.urlFor(node, request, ms);
  const progress = new Progress();
  delivery.progress = progress;

  /** @param {AbortSignal} signal */
  const exchange = async (signal) => {
    try {
      const response = await transport.fetch(url, { method: 'GET', headers, signal, progress });
      const body = observed(response, progress);
      const hasBytes = response.ok && response.headers.get('content-type') === BINARY;
      return { response, content: await (hasBytes ? body.arrayBuffer() : body.text()) };
    } catch (cause) {
      throw unreachable(url, cause);
    }
  };
  const { response, content } = await call.wait(url.host, exchange, () => progress.waitMs(ms));

  const reader = transport.readerOf(delivery);
  if (typeof content === 'string') return readResponse(url, response, content, reader);
  return reader.read({ values: [{ bytes: new Uint8Array(content) }] }, response.headers);
}
