// The changes of v3 or v2 keys, without a repetition or an unmarked gap.

import { call, keysOf, send, v3, watch } from '../api.js';
import { escape } from '../bytes.js';
import { sleep } from '../dom.js';
import { NoResponse, isRefusal } from '../errors.js';
import { duration, t } from '../i18n.js';
import { link } from '../route.js';
import { cleanV2, pairOf, pairOfV2, v2 } from '../stores.js';

/**
 * `before` is a function if the server has not sent the value. `lease` describes a lease or TTL.
 * @typedef {{ revision: number, key: string, before: string | null | (() => Promise<string>), after: string | null, isNew: boolean, lease?: string, href: string }} Event
 */
/** @typedef {keyof typeof GAPS} Gap */
/** The cluster's present, as a quorum has confirmed it. In v2, the revision is the index. @typedef {{ cluster: string | null, member?: string, revision: number }} Present */
/**
 * A watch's place in one history. `next` is the next revision, or 0 for the present. `seen` counts its events so
 * far, since a large revision comes in fragments. `landmark` is a read of the past, with its result.
 * @typedef {Present & { next: number, seen: number, landmark?: { request: object, result: string }, isOver?: boolean }} Place
 */
/**
 * `events` yields an empty list when it is connected, and ends after a gap. It advances the place.
 * @typedef {object} Feed
 * @property {(options: import('../api.js').Options) => Promise<Present>} present
 * @property {(place: Place, signal: AbortSignal) => AsyncGenerator<Event[] | Gap>} events
 */

const RECONNECT_MS = 500;
const CHECK_LIMIT_MS = 3000;
/** Only a restore raises the revision this much. Its usual bump is a billion. */
const BUMP_MIN = 500_000_000;

export const GAPS = {
  expired: { mark: t('Changes are missing here.'), cause: t('The cluster has discarded that history, or has been restored.') },
  expensive: { mark: t('Changes may be missing here.'), cause: t('The watch has skipped ahead: catching up would put too much load on etcd.') },
  restored: { mark: t('Changes may be missing here.'), cause: t('The cluster has been restored or replaced, so earlier changes may have been undone.') },
};

/** @param {{ count?: string | number, kvs?: any[] }} range */
const resultOf = ({ count = 0, kvs: [kv] = [] }) => JSON.stringify([Number(count), kv?.key, kv?.mod_revision, kv?.value]);

/** @param {any} event @param {Place} place @returns {Event} */
function eventOf({ type, kv, prev_kv: previous }, place) {
  const { key, value, modified, version } = pairOf(kv);
  const lease = kv.lease ?? previous?.lease;
  const readBefore = async () => {
    if (place.isOver) throw new Error(GAPS.restored.cause);
    return atob((await v3('kv/range', { key: btoa(key), revision: modified - 1, serializable: true })).kvs?.[0].value ?? '');
  };
  return {
    revision: modified,
    key,
    before: previous ? pairOf(previous).value : version === 1 ? null : readBefore,
    after: type === 'DELETE' ? null : value,
    isNew: version === 1,
    lease: lease && `${t('Lease')} ${BigInt(lease).toString(16)}`,
    href: link('keys', { key, tab: 'history' }),
  };
}

/** @param {string} key @param {boolean} isPrefix @returns {Feed} */
export function feedV3(key, isPrefix) {
  const keys = keysOf(key, isPrefix);

  /**
   * A restored cluster may have kept its ID, and passed the old revision again. Then its past differs.
   * @param {Place} place @param {AbortSignal} signal
   */
  async function hasSamePast(place, signal) {
    if (!place.landmark) {
      const range = await v3('kv/range', { ...keys, limit: 1 }, signal);
      place.landmark = { request: { ...keys, limit: 1, revision: range.header.revision }, result: resultOf(range) };
      return true;
    }
    const range = await v3('kv/range', place.landmark.request, signal).catch((error) => (isRefusal(error, 'has been compacted') ? null : Promise.reject(error)));
    return !range || resultOf(range) === place.landmark.result;
  }

  /** @type {Feed['events']} */
  async function* resume(place, signal) {
    let skipped = place.seen;
    let isCreated = false;
    for await (const answer of watch({ ...keys, start_revision: place.next, prev_kv: true, progress_notify: true }, signal)) {
      // After a new sign-in, the watch begins again at its first revision.
      if (answer.created && isCreated) return;
      isCreated = true;
      if (answer.compact_revision) {
        Object.assign(place, { next: Number(answer.compact_revision), seen: 0 });
        return yield 'expired';
      }

      /** @type {Event[]} */
      const events = [];
      for (const raw of answer.events ?? []) {
        if (skipped-- > 0) continue;
        const event = eventOf(raw, place);
        place.seen = event.revision === place.next ? place.seen + 1 : 1;
        place.next = event.revision;
        events.push(event);
      }
      if (answer.events) {
        const { type, kv } = answer.events.at(-1);
        place.landmark = { request: { key: kv.key, revision: kv.mod_revision }, result: resultOf(type === 'DELETE' ? {} : { count: 1, kvs: [kv] }) };
        if (!answer.fragment) Object.assign(place, { next: place.next + 1, seen: 0 });
      } else if (!answer.created || !place.next) {
        place.next = Math.max(place.next, Number(answer.header.revision) + 1);
      }
      yield events;
    }
  }

  return {
    async present(options) {
      const { header } = await call('v3/kv/range', { method: 'POST', body: JSON.stringify({ key: keys.key, count_only: true }), ...options });
      return { cluster: header.cluster_id, member: header.member_id, revision: Number(header.revision) };
    },
    async* events(place, signal) {
      if (!(await hasSamePast(place, signal))) return yield 'restored';
      try {
        yield* resume(place, signal);
      } catch (error) {
        if (!isRefusal(error, 'the backlog is too large for a watch of etcd')) throw error;
        Object.assign(place, { next: 0, seen: 0 });
        yield 'expensive';
      }
    },
  };
}

/**
 * The v2 API watches only a key or a directory, so a prefix needs its parent. That would omit a hidden name.
 * @param {string} key @param {boolean} isPrefix
 */
export function scopeV2(key, isPrefix) {
  const cut = key.lastIndexOf('/') + 1;
  const parent = cleanV2(key.slice(0, cut));
  const wanted = isPrefix ? parent + key.slice(cut) : cleanV2(key).replace(/(?<=.)\/$/, '');
  return { wanted, path: isPrefix && key[cut] !== '_' ? parent : wanted, query: `wait=true&recursive=${isPrefix}` };
}

/** @param {string} key @param {boolean} isPrefix @returns {Feed} */
export function feedV2(key, isPrefix) {
  const { wanted, path, query } = scopeV2(key, isPrefix);

  /** @param {any} answer @returns {Event[]} */
  function eventsOf({ action, node, prevNode }) {
    const [pair, previous] = [pairOfV2(node), prevNode && pairOfV2(prevNode)];
    const isDeleted = /delete|expire/i.test(action);
    const isDirectory = !!(node.dir || prevNode?.dir);
    const full = isDirectory ? `${pair.key}/` : pair.key;
    const isWanted = isPrefix ? full.startsWith(wanted) : pair.key === wanted;
    if (!isWanted && !(isDeleted && isDirectory && wanted.startsWith(full))) return [];

    const lease = action === 'expire' ? t('expired') : pair.ttl ? `TTL ${duration(pair.ttl)}` : undefined;
    const href = link('keys', { api: 'v2', [isDirectory ? 'path' : 'key']: full });
    return [{ revision: pair.modified, key: full, before: previous?.value ?? null, after: isDeleted ? null : pair.value, isNew: !previous, lease, href }];
  }

  return {
    async present(options) {
      // The error for a missing key has the index too, and needs no listing.
      const missing = `${path}/_console`;
      const { response, body } = await send(`v2/keys${escape(cleanV2(missing))}?quorum=true`, options);
      const { index } = [100, 104].includes(body.errorCode) ? body : await v2('GET', missing, 'quorum=true', options);
      return { cluster: response.headers.get('X-Etcd-Cluster-Id'), revision: index };
    },
    async* events(place, signal) {
      place.next ||= place.revision + 1;
      for (yield []; ;) {
        try {
          const answer = await v2('GET', path, `${query}&waitIndex=${place.next}`, { signal, silenceMs: 0 });
          if (!answer?.node) return;
          place.next = answer.node.modifiedIndex + 1;
          yield eventsOf(answer);
        } catch (error) {
          // `quorate console` limits the time of each request.
          if (isRefusal(error, 'deadline exceeded')) continue;
          if (!isRefusal(error, 'outdated and cleared')) throw error;
          place.next = 0;
          return yield 'expired';
        }
      }
    },
  };
}

/**
 * Follows a feed, and checks that it can be trusted. The place lasts from one run to the next.
 * @param {Feed} feed @param {(events: (Event | Gap)[]) => void} add
 */
export function follower(feed, add) {
  /** @type {Place | undefined} */
  let place;
  /** Ends the current connection, so that the next one begins. */
  let connection = new AbortController();

  const startOver = () => {
    if (place) place.isOver = true;
    place = undefined;
    add(['restored']);
    connection.abort();
  };

  /** @param {import('../api.js').Options} options */
  const check = async (options) => {
    // A quorum's answer includes every revision that was known before the question.
    const [asked, known] = [place, place ? Math.max(place.revision, place.next - 1) : 0];
    const present = await feed.present(options);
    if (asked !== place) return;
    if (!place) {
      place = { ...present, next: 0, seen: 0 };
    } else if (present.cluster !== place.cluster || present.revision < known || present.revision - known > BUMP_MIN) {
      startOver();
    } else {
      // `quorate console` has turned to another member, and its stream may still wait for the former.
      if (present.member !== place.member) connection.abort();
      Object.assign(place, { member: present.member, revision: Math.max(place.revision, present.revision) });
    }
  };

  /** @param {(state: { isConnected: boolean, error?: unknown }) => void} onstate @param {AbortSignal} signal */
  const run = async (onstate, signal) => {
    while (!signal.aborted) {
      connection = new AbortController();
      const ended = AbortSignal.any([signal, connection.signal]);
      let error;
      try {
        await check({ signal: ended });
        for await (const events of place ? feed.events(place, ended) : []) {
          if (events === 'restored') startOver();
          else add([events].flat());
          if (ended.aborted) break;
          if (typeof events !== 'string') onstate({ isConnected: true });
        }
      } catch (why) {
        if (!ended.aborted) error = why;
      }
      if (!signal.aborted) onstate({ isConnected: false, error });
      await sleep(RECONNECT_MS, signal);
    }
  };

  let hasFailed = false;
  /** The periodic check. A stream can die without a sign, so it is replaced after a failure. @param {AbortSignal} signal */
  const confirm = async (signal) => {
    try {
      await check({ signal, silenceMs: CHECK_LIMIT_MS });
    } catch (cause) {
      hasFailed = !signal.aborted;
      throw cause instanceof NoResponse ? new Error(t('The member is not responding, or has no quorum. New changes may not appear until it recovers.'), { cause }) : cause;
    }
    if (hasFailed) connection.abort();
    hasFailed = false;
  };
  return { run, confirm };
}
