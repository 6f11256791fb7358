// Calls to the server. If one needs a user, it waits for a sign-in and is then made again.

import { rangeOf } from './bytes.js';
import { t } from './i18n.js';

const NEEDS_USER = /user name is empty|invalid auth token|revision of auth store is old/;

export const credentials = {
  token: sessionStorage.getItem('token'),
  /** @type {() => Promise<boolean>} */
  renew: async () => false,
};

/** @param {string} path @param {RequestInit} init */
export async function send(path, init = {}) {
  const headers = new Headers(init.headers);
  // The secret is for `quorate console`. Another tab may have got a new one.
  if (!headers.has('X-Quorate-Console')) headers.set('X-Quorate-Console', localStorage.getItem('secret') ?? '1');
  const isAnonymous = path.startsWith('v2/') || path.endsWith('/authenticate');
  if (credentials.token && !isAnonymous) headers.set('Authorization', credentials.token);
  const response = await fetch(`api/${path}`, { ...init, headers }).catch((error) => broken(error, init.signal));
  if (response.status === 410) throw new Error(t('This link has already been used, or "quorate console" has restarted. Open its latest link in another tab and try again.'));
  return response;
}

/** @param {unknown} error @param {AbortSignal | null} [signal] @returns {never} */
function broken(error, signal) {
  signal?.throwIfAborted();
  throw new Error(t('The server is not responding. If it stays down, open the console of another member.'), { cause: error });
}

/** @param {string} path @param {RequestInit} init @returns {Promise<Response>} */
async function succeed(path, init) {
  for (;;) {
    const { token } = credentials;
    const response = await send(path, init);
    if (response.ok) return response;
    const text = await response.text();
    const body = text.startsWith('{') ? JSON.parse(text) : { message: text.trim() };
    await renewOrThrow((body.error?.message ?? body.message) || `HTTP ${response.status}`, token, body);
  }
}

/** @param {string} message @param {string | null} token that of the failed call @param {object} [cause] its response */
async function renewOrThrow(message, token, cause) {
  const isRenewed = NEEDS_USER.test(message) && (token !== credentials.token || (await credentials.renew()));
  if (!isRenewed) throw new Error(message, { cause });
}

/** @param {string} path @param {AbortSignal} [signal] @returns {Promise<any>} */
export const get = async (path, signal) => (await succeed(path, { signal })).json();

/** @param {string} path @param {object} request @param {AbortSignal} [signal] @returns {Promise<any>} */
export const post = async (path, request, signal) => (await succeed(path, { method: 'POST', body: JSON.stringify(request), signal })).json();

/** A call of etcd's JSON gateway. @param {string} method @param {object} request @param {AbortSignal} [signal] @returns {Promise<any>} */
export const v3 = (method, request = {}, signal) => post(`v3/${method}`, request, signal);

/** The messages of a stream. @param {string} path @param {object | null} request @param {AbortSignal} signal @returns {AsyncGenerator<any>} */
export async function* stream(path, request, signal) {
  const response = await succeed(path, request ? { method: 'POST', body: JSON.stringify(request), signal } : { signal });
  const reader = /** @type {NonNullable<Response['body']>} */ (response.body).pipeThrough(new TextDecoderStream()).getReader();
  try {
    for (let rest = ''; ;) {
      const { value } = await reader.read().catch((error) => broken(error, signal));
      if (value === undefined) return;
      const lines = value.split('\n');
      lines[0] = rest + lines[0];
      rest = lines.pop() ?? '';
      for (const { result, error } of lines.map((line) => JSON.parse(line))) {
        if (error) throw new Error(error.message);
        yield result;
      }
    }
  } finally {
    reader.cancel().catch(() => {});
  }
}

/** The fields of a request for one key, or for all with a prefix. @param {string} key */
export function keysOf(key, isPrefix = false) {
  const range = rangeOf(key);
  return isPrefix ? { key: btoa(range.key), range_end: btoa(range.end) } : { key: btoa(key) };
}

/** Whether `quorate console` has withheld a watch, because its start revision would burden etcd. @param {unknown} error */
export const isTooExpensive = (error) => error instanceof Error && error.message.includes('the backlog is too large for a watch of etcd');

/**
 * The answers of a watch, up to the one that says that its revision is compacted. etcd sends no fragments, and no previous values for a prefix.
 * @param {object} request @param {AbortSignal} signal @param {boolean} insists the user has accepted the cost for etcd @returns {AsyncGenerator<any>}
 */
export async function* watch(request, signal, insists = false) {
  const { token } = credentials;
  for await (const answer of stream(insists ? 'v3/watch?scan=true' : 'v3/watch', { create_request: { ...request, fragment: true } }, signal)) {
    if (answer.canceled && !answer.compact_revision) {
      await renewOrThrow(answer.cancel_reason, token);
      return yield* watch(request, signal, insists);
    }
    yield answer;
    if (answer.canceled) return;
  }
}
