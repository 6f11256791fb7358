// Calls to the server. Each has a time limit, and a read also ends with its view. A call that needs a
// user waits for a sign-in, and is then made again.

import { rangeOf } from './bytes.js';
import { NEEDS_USER, NoResponse, Refusal, isRefusal } from './errors.js';
import { t } from './i18n.js';

/** The longest silence of the server. It exceeds a member's own time limit for a request. */
const SILENCE_MS = 20_000;
const V3_READS = /\/(?:range|timetolive|leases|list|get|status)$/;

/** The signal of reads that have none of their own. It ends when the user leaves the view. */
export const view = { signal: new AbortController().signal };

/** The signal of calls that outlast a view. */
export const FOREVER = view.signal;

export const credentials = {
  /** @type {() => string | undefined} */
  token: () => undefined,
  /** Asks for a sign-in. @type {(isChange: boolean) => Promise<boolean>} */
  renew: async () => false,
};

/**
 * A change is never canceled, because its outcome counts. `silenceMs` is 0 for a call that waits for events.
 * @typedef {RequestInit & { isChange?: boolean, silenceMs?: number }} Options
 */

/**
 * @param {string} path @param {Options} options
 * @returns {Promise<{ response: Response, parts: AsyncGenerator<string> }>} the body arrives in `parts`
 */
async function open(path, { isChange = false, silenceMs = SILENCE_MS, signal, ...init }) {
  const headers = new Headers(init.headers);
  // The secret is for `quorate console`. Another tab may have got a new one.
  if (!headers.has('X-Quorate-Console')) headers.set('X-Quorate-Console', localStorage.getItem('secret') ?? '1');
  const token = credentials.token();
  if (token && !path.startsWith('v2/') && !path.endsWith('/authenticate')) headers.set('Authorization', token);

  const canceled = isChange ? FOREVER : (signal ?? view.signal);
  const silent = new AbortController();
  /** @template Result @param {Promise<Result>} step */
  const inTime = async (step) => {
    const timer = silenceMs && setTimeout(() => silent.abort(), silenceMs);
    try {
      return await step;
    } catch (cause) {
      canceled.throwIfAborted();
      const text = t('The server is not responding. If it stays down, open the console of another member.');
      throw new NoResponse(isChange ? `${t('The change may or may not have been made.')} ${text}` : text, { cause });
    } finally {
      clearTimeout(timer);
    }
  };

  const response = await inTime(fetch(`api/${path}`, { ...init, headers, signal: AbortSignal.any([canceled, silent.signal]) }));
  if (response.status === 410) throw new Error(t('This link has already been used, or "quorate console" has restarted. Open its latest link in another tab and try again.'));
  async function* parts() {
    const reader = (response.body ?? new Blob().stream()).pipeThrough(new TextDecoderStream()).getReader();
    try {
      for (let part; (part = (await inTime(reader.read())).value) !== undefined;) yield part;
    } finally {
      reader.cancel().catch(() => {});
    }
  }
  return { response, parts: parts() };
}

/** A body that is not JSON becomes a message. @param {AsyncGenerator<string>} parts @returns {Promise<any>} */
async function bodyOf(parts) {
  let text = '';
  for await (const part of parts) text += part;
  try {
    return JSON.parse(text);
  } catch {
    return { message: text.trim() };
  }
}

/** A call whose status the caller judges. @param {string} path @param {Options} options */
export async function send(path, options) {
  const { response, parts } = await open(path, options);
  return { response, body: await bodyOf(parts) };
}

/** @param {string} path @param {Options} options */
async function succeed(path, options) {
  for (;;) {
    const token = credentials.token();
    const { response, parts } = await open(path, options);
    if (response.ok) return parts;
    const body = await bodyOf(parts);
    await renewOrThrow(new Refusal((body.error?.message ?? body.message) || `HTTP ${response.status}`, { cause: body }), token, !!options.isChange);
  }
}

/** @param {Refusal} refusal @param {string | undefined} token that of the failed call @param {boolean} isChange */
async function renewOrThrow(refusal, token, isChange) {
  const isRenewed = isRefusal(refusal, NEEDS_USER) && (token !== credentials.token() || (await credentials.renew(isChange)));
  if (!isRenewed) throw refusal;
}

/** @param {string} path @param {Options} options @returns {Promise<any>} */
export async function call(path, options) {
  let text = '';
  for await (const part of await succeed(path, options)) text += part;
  return JSON.parse(text);
}

/** @param {string} path @param {AbortSignal} [signal] */
export const get = (path, signal) => call(path, { signal });

/** A read with a body. @param {string} path @param {object} request @param {AbortSignal} [signal] */
export const post = (path, request, signal) => call(path, { method: 'POST', body: JSON.stringify(request), signal });

/** @param {string} path @param {object} request */
export const change = (path, request) => call(path, { method: 'POST', body: JSON.stringify(request), isChange: true });

/** A call of etcd's JSON gateway. @param {string} method @param {object} request @param {AbortSignal} [signal] */
export const v3 = (method, request = {}, signal) => (V3_READS.test(method) ? post(`v3/${method}`, request, signal) : change(`v3/${method}`, request));

/** The messages of a stream. @param {string} path @param {object | null} request @param {AbortSignal} signal @returns {AsyncGenerator<any>} */
export async function* stream(path, request, signal, silenceMs = SILENCE_MS) {
  let rest = '';
  for await (const part of await succeed(path, { signal, silenceMs, ...(request && { method: 'POST', body: JSON.stringify(request) }) })) {
    const lines = part.split('\n');
    lines[0] = rest + lines[0];
    rest = lines.pop() ?? '';
    for (const { result, error } of lines.map((line) => JSON.parse(line))) {
      if (error) throw new Refusal(error.message, { cause: error });
      yield result;
    }
  }
}

/** The fields of a request for one key, or for all with a prefix. @param {string} key */
export function keysOf(key, isPrefix = false) {
  const range = rangeOf(key);
  return isPrefix ? { key: btoa(range.key), range_end: btoa(range.end) } : { key: btoa(key) };
}

/**
 * The answers of a watch, up to the one that says that its revision is compacted. etcd sends no fragments, and no previous values for a prefix.
 * It may be silent for any time, so the caller must check that the server is alive.
 * @param {object} request @param {AbortSignal} signal @returns {AsyncGenerator<any>}
 */
export async function* watch(request, signal) {
  const token = credentials.token();
  for await (const answer of stream('v3/watch', { create_request: { ...request, fragment: true } }, signal, 0)) {
    if (answer.canceled && !answer.compact_revision) {
      await renewOrThrow(new Refusal(answer.cancel_reason), token, false);
      return yield* watch(request, signal);
    }
    yield answer;
    if (answer.canceled) return;
  }
}
