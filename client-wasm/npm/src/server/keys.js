// Reads, writes and batches of keys. A write counts once by its number in a session, or by an
// idempotency key.
//
// Shape: a *write* has `at`, `method`, `parameters`, `headers` and `body`. A session has the number
// of its last write to each key; `null` if that write may be in flight, so that the key needs
// another session.
// Source: docs/reference/http.md. Invariant: a session's number is never used for two operations.

import { ShoalError } from '../errors.js';
import { UnknownOutcome } from '../http/call.js';
import { errorOf, having, keyspaceOf } from '../http/transport.js';
import { stringify } from '../values/json.js';
import { exactValues } from '../values/terms.js';
import { decodeName, encodeName, entryOf, inPath, writtenOf } from './data.js';

// A session is replaced after this time, or when it has written this many keys. Nodes accept it for
// at least two days.
const SESSION_MS = 24 * 3600 * 1000;
const SESSION_KEYS_MAX = 65_536;
// The refusals of a region that has stored nothing. A batch that gets no other results moves to the
// next one.
const UNSERVED = ['unavailable', 'wrong_region'];

export class Keys {
  #transport;
  #session;

  constructor(transport, own) {
    this.#transport = transport;
    this.own = own;
  }

  // Reads a key, including this client's latest write in any region.
  read(at, call, { convert = entryOf, ...more }) {
    const sent = more.headers ?? { 'shoal-context': this.own.contextOf(at) };
    const read = (body, headers) => {
      if (!more.parameters?.r)
        this.own.fetched(at, sent['shoal-context'], headers.get('shoal-region'));
      return convert(
        { context: headers.get('shoal-context') ?? undefined, ...body },
        exactValues.get(body),
      );
    };
    return this.#request(
      { at, method: 'GET', headers: sent, mayBeAbsent: true, read, guard: this.own.guard, ...more },
      call,
    );
  }

  // A weak or sloppy write reads one replica as soon as a node reports that it lacks a quorum, or
  // after half of its time.
  async readBeforeWrite(at, { call, settings }, { w, level }) {
    const usual = settings.w === 'majority' ? Math.floor(settings.n / 2) + 1 : settings.w;
    const isRelaxed =
      settings.quorum === 'sloppy' || (w ?? settings.w) === 1 || (w ?? usual) < usual;
    try {
      return await this.read(at, isRelaxed ? call.part(0.5) : call, {
        parameters: { level },
        canFallBack: isRelaxed,
        guard: null,
      });
    } catch (error) {
      // After `stale`, an earlier write is in a region that cannot be reached. This one becomes its
      // sibling.
      if (
        !(error?.code === 'stale'
          ? settings.conflict === 'siblings'
          : isRelaxed && error?.retryable)
      )
        throw error;
    }
    return this.read(at, call, {
      parameters: { level, r: isRelaxed ? 1 : null },
      headers: {},
      guard: null,
    });
  }

  // Calls `work` with a *turn*, `{ call, settings }`, when this client's earlier writes to a key
  // have ended.
  inTurn(at, options, work) {
    const transport = this.#transport;
    const call = transport.begin(options);
    return transport.turns.take(`data/${at}`, call, async () =>
      work({ call, settings: await transport.settingsOf(keyspaceOf(at), call) }),
    );
  }

  // Sends a write until there is a verdict.
  async write(write, { call, settings }) {
    if (settings.consistent) return writtenOf(await this.decide(write, call), settings.n);
    // An expiring keyspace takes no numbered writes.
    if (settings.ttl_max) return this.#send(write, call, { repeat: 'counts_again' });
    try {
      return await this.#writeInSession(write, call);
    } catch (error) {
      if (!endsSession(error)) throw error;
      return this.#writeInSession(write, call);
    }
  }

  // Returns the response to a write to a consistent keyspace.
  decide(write, call) {
    const read = (body) => having(body, 'version');
    return this.#transport.decide(
      (key) =>
        requestOf({ ...write, headers: { ...write.headers, 'shoal-idempotency-key': key }, read }),
      call,
    );
  }

  repeat(pending, call) {
    if (!pending?.headers?.['shoal-session'])
      throw new ShoalError(
        'config',
        '`repeat` takes the `write` of an UnknownOutcome, if it has one',
      );
    return this.#sendNumbered({ ...pending, body: decodeName(pending.body) }, call, true);
  }

  // Returns a result or an error for each item. Each area gets a request of its own, because other
  // nodes may serve it.
  async batch(items, parameters, call) {
    const areas = new Map();
    for (const name of new Set(items.map(({ at }) => keyspaceOf(at))))
      areas.set(name, await this.#areaOf(name, call));

    const results = new Map();
    const sendTo = async (area) => {
      const sent = items.filter(({ at }) => areas.get(keyspaceOf(at)) === area);
      const spread = (error) => {
        if (sent.length === items.length && !UNSERVED.includes(error?.code)) throw error;
        if (error instanceof ShoalError) return sent.map(() => error);
        // Another area may have stored its writes, so an abort must not hide their results.
        if (items[0].get) throw error;
        return sent.map(
          () => new ShoalError('timeout', 'the call was aborted before this write was sent'),
        );
      };
      const responses =
        area instanceof ShoalError
          ? sent.map(() => area)
          : await this.#sendBatch(sent, parameters, call).catch(spread);
      for (const [index, item] of sent.entries()) results.set(item, responses[index]);
    };
    await Promise.all([...new Set(areas.values())].map(sendTo));
    return items.map((item) => results.get(item));
  }

  // Returns the name of a keyspace's area, or the error of its items.
  async #areaOf(keyspace, call) {
    try {
      return (await this.#transport.settingsOf(keyspace, call)).area;
    } catch (error) {
      if (['unknown_keyspace', 'forbidden', 'bad_request'].includes(error?.code)) return error;
      throw error;
    }
  }

  #sendBatch(items, parameters, call) {
    const read = (results, headers) => {
      const region = headers.get('shoal-region');
      if (region && results.every(({ code }) => UNSERVED.includes(code))) throw errorOf(results[0]);
      return items.map(({ at, get }, index) => {
        const one = results[index];
        this.own.note(at, one, region);
        if (one.code && !(get && one.code === 'not_found')) return errorOf(one);
        return get
          ? entryOf(one.record ?? one, exactValues.get(results)?.[index].record)
          : writtenOf(one, this.#transport.settings.get(keyspaceOf(at))?.n);
      });
    };
    const keyspaces = [...new Set(items.map(({ at }) => keyspaceOf(at)))];
    const repeat = items[0].get ? undefined : 'counts_again';
    const guard = repeat ? null : this.own.guard;
    return this.#transport.request(
      {
        method: 'POST',
        path: 'batch',
        parameters,
        body: stringify(items),
        keyspaces,
        repeat,
        read,
        guard,
      },
      call,
    );
  }

  async #writeInSession(write, call) {
    const { at, headers } = write;
    const session = await this.#sessionFor(at, call);
    const last = session.numbers.get(at) ?? 0;
    try {
      const written = await this.#sendNumbered(
        { ...write, headers: { ...headers, 'shoal-session': `${session.name}:${last + 1}` } },
        call,
      );
      // A crowded key does not record the number.
      if (!written.atLeastOnce) session.numbers.set(at, last + 1);
      return written;
    } catch (error) {
      if (error instanceof UnknownOutcome || endsSession(error)) session.numbers.set(at, null);
      throw error;
    }
  }

  async #sessionFor(at, call) {
    const usable = () => {
      const { began, numbers } = this.#session ?? {};
      return (
        Math.abs(Date.now() - began) < SESSION_MS &&
        numbers.size < SESSION_KEYS_MAX &&
        numbers.get(at) !== null &&
        this.#session
      );
    };
    const read = (body) =>
      (this.#session = {
        name: having(body, 'session').session,
        began: Date.now(),
        numbers: new Map(),
      });
    // Concurrent calls must agree on one session, because a key remembers only 200.
    return (
      usable() ||
      this.#transport.turns.take(
        'sessions',
        call,
        () => usable() || this.#transport.request({ method: 'POST', path: 'sessions', read }, call),
      )
    );
  }

  async #sendNumbered(write, call, mayBeStored) {
    try {
      return await this.#send(write, call, { repeat: 'counts_once', mayBeStored });
    } catch (error) {
      if (error instanceof UnknownOutcome) error.write = { ...write, body: encodeName(write.body) };
      throw error;
    }
  }

  #send(write, call, more) {
    const read = (body, headers) => {
      this.own.note(
        write.at,
        { context: headers.get('shoal-context'), ...body },
        headers.get('shoal-region'),
      );
      return writtenOf(body);
    };
    return this.#request({ ...write, ...more, read }, call);
  }

  async #request(request, call) {
    try {
      return await this.#transport.request(requestOf(request), call);
    } catch (error) {
      this.own.note(request.at, { code: error?.code });
      throw error;
    }
  }
}

const requestOf = ({ at, ...rest }) => ({
  ...rest,
  path: `data/${inPath(at)}`,
  keyspaces: [keyspaceOf(at)],
});
// A key may lack the numbers of a session, for example after a write with few acks.
const endsSession = (error) => ['session_expired', 'number_too_early'].includes(error?.code);
