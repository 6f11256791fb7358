// Changes as they happen. After a pause or a lost connection it goes on with the next one, or marks the gap.

import { call, keysOf, send, v3, watch } from '../api.js';
import { escape, excerpt, show as shown, typed } from '../bytes.js';
import { commands, curl, curlV2, etcdctl } from '../commands.js';
import { diff } from '../diff.js';
import { badge, button, card, empty, field, fill, h, inline, input, name, note, pager, select, sleep, warning } from '../dom.js';
import { NoResponse, explain, isRefusal } from '../errors.js';
import { clock, duration, t } from '../i18n.js';
import { load } from '../load.js';
import { prefixOf } from '../permissions.js';
import { link } from '../route.js';
import { may, session } from '../session.js';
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

/** The oldest events are dropped beyond this many, or beyond this size of their keys and values. */
const EVENTS_MAX = 10_000;
const BYTES_MAX = 64 << 20;
const FIRST_EVENTS = 100;
const EXCERPT_BYTES = 80;
const DRAW_MS = 100;
const RECONNECT_MS = 500;
const CHECK_EVERY_MS = 2000;
const CHECK_LIMIT_MS = 3000;
/** Only a restore raises the revision this much. Its usual bump is a billion. */
const BUMP_MIN = 500_000_000;
/** Over plain HTTP, a browser opens six connections to a server for all its tabs. */
const STREAMS_MAX = 4;

const GAPS = {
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
function feedV3(key, isPrefix) {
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
function scopeV2(key, isPrefix) {
  const cut = key.lastIndexOf('/') + 1;
  const parent = cleanV2(key.slice(0, cut));
  const wanted = isPrefix ? parent + key.slice(cut) : cleanV2(key).replace(/(?<=.)\/$/, '');
  return { wanted, path: isPrefix && key[cut] !== '_' ? parent : wanted, query: `wait=true&recursive=${isPrefix}` };
}

/** @param {string} key @param {boolean} isPrefix @returns {Feed} */
function feedV2(key, isPrefix) {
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

/** @param {Event | Gap} event @param {number} time its arrival, in seconds */
function item(event, time) {
  const arrival = h('time', { title: t('Arrival time') }, clock(time));
  if (typeof event === 'string') return h('li', { class: 'problem warn' }, h('span', {}, arrival, ` ${GAPS[event].mark} ${GAPS[event].cause}`));

  const { revision, key, before, after, isNew, lease, href } = event;
  const kind = after === null ? badge(t('deleted'), 'bad') : isNew ? badge(t('created'), 'good') : badge(t('changed'), 'warn');
  const beginning = after && h('small', { class: 'excerpt' }, shown(excerpt(after.slice(0, EXCERPT_BYTES))));
  const details = h('details', {}, h('summary', {}, arrival, h('small', {}, String(revision)), kind, name(key), lease && h('small', {}, lease), beginning));
  const difference = async () => diff(typeof before === 'function' ? await before() : before, after);
  const unfold = async () => details.append(await difference().catch((error) => note(explain(error))), h('a', { href }, t('Open this key')));
  details.addEventListener('toggle', unfold, { once: true });
  return h('li', {}, details);
}

/** The newest events, below lasting notices of all that the list lacks. */
function journal() {
  const [notices, list, end] = [h('div', { class: 'stack', role: 'status' }), h('ol', { class: 'events' }), h('div')];
  /** Oldest first. @type {{ event: Event | Gap, time: number, bytes: number, element?: HTMLElement }[]} */
  const entries = [];
  /** @type {Map<Gap, { count: number, time: number }>} */
  const gaps = new Map();
  let bytes = 0;
  let dropped = 0;
  let timer = 0;

  const draw = () => {
    timer = 0;
    const texts = [...gaps].map(([gap, { count, time }]) => `${t('This list has {0} gap, at {1}.|This list has {0} gaps, the latest at {1}.', count, clock(time))} ${GAPS[gap].cause}`);
    if (dropped) texts.push(t('{0} older change no longer fits, and has been dropped from this list.|{0} older changes no longer fit, and have been dropped from this list.', dropped));
    if (texts.join('') !== notices.textContent) fill(notices, texts.map((text) => warning(text)));

    // Rows and the button stay in place, so that they keep their state and can be clicked during a burst.
    const [newest, more] = limit('', entries.toReversed());
    const rows = new Set(newest.map((entry) => (entry.element ??= item(entry.event, entry.time))));
    const oldButton = rows.size === list.children.length && end.querySelector('button');
    if (oldButton && more instanceof Node) oldButton.textContent = more.textContent;
    else fill(end, more);
    for (const row of [...list.querySelectorAll('li')]) if (!rows.has(row)) row.remove();
    let next = list.firstElementChild;
    for (const row of rows) {
      if (row === next) next = row.nextElementSibling;
      else list.insertBefore(row, next);
    }
  };
  const limit = pager(draw, FIRST_EVENTS);

  /** @param {(Event | Gap)[]} events */
  const add = (events) => {
    const time = Date.now() / 1000;
    for (const event of events) {
      if (typeof event === 'string') gaps.set(event, { count: (gaps.get(event)?.count ?? 0) + 1, time });
      const size = Object.values(event).reduce((/** @type {number} */ sum, part) => sum + (typeof part === 'string' ? part.length : 0), 0);
      entries.push({ event, time, bytes: size });
      bytes += size;
    }

    let surplus = 0;
    for (; entries.length - surplus > EVENTS_MAX || bytes > BYTES_MAX; surplus++) bytes -= entries[surplus].bytes;
    dropped += entries.splice(0, surplus).filter(({ event }) => typeof event !== 'string').length;
    if (events.length) timer ||= setTimeout(draw, DRAW_MS);
  };
  return { add, notices, list, end, isEmpty: () => !entries.length && !dropped };
}

/** Holds one of the browser's streams until the signal ends. The newest tabs have them. @param {() => void} onlost @param {AbortSignal} signal */
function holdStream(onlost, signal) {
  if (location.protocol !== 'http:') return;
  // Each tab has an item of its own, because tabs cannot change a shared one atomically.
  const turnOf = (/** @type {string} */ holder) => Number(localStorage.getItem(holder));
  const newestFirst = () => Object.keys(localStorage).filter((key) => key.startsWith('live ')).sort((a, b) => turnOf(b) - turnOf(a) || a.localeCompare(b));
  const own = `live ${Math.random()}`;
  const settle = () => {
    for (const older of newestFirst().slice(STREAMS_MAX)) localStorage.removeItem(older);
    if (!turnOf(own)) onlost();
  };
  const release = () => localStorage.removeItem(own);

  localStorage.setItem(own, String(turnOf(newestFirst()[0] ?? own) + 1));
  signal.addEventListener('abort', release);
  addEventListener('pagehide', release, { signal });
  for (const type of ['storage', 'pageshow']) addEventListener(type, settle, { signal });
  settle();
}

/**
 * Follows a feed, and checks that it can be trusted. The place lasts from one run to the next.
 * @param {Feed} feed @param {(events: (Event | Gap)[]) => void} add
 */
function follower(feed, add) {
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

/** @param {Feed} feed @param {import('../dom.js').Child[]} footer @param {AbortSignal} signal */
function changes(feed, footer, signal) {
  const events = journal();
  const { run, confirm } = follower(feed, events.add);
  const [state, health] = [h('span', { role: 'status' }), h('div', { class: 'health' })];
  const waiting = empty(t('Nothing has changed yet.'), t('Changes appear here in real time, newest first.'));
  let running = new AbortController();

  const resume = () => {
    running = new AbortController();
    const ended = AbortSignal.any([signal, running.signal]);
    /** @type {{ isConnected: boolean, error?: unknown } | undefined} */
    let stream;
    let isConfirmed = false;
    const draw = () => {
      const isWatching = !!stream?.isConnected && isConfirmed;
      const text = isWatching ? t('watching') : !stream ? t('connecting') : stream.isConnected ? t('unconfirmed') : t('reconnecting');
      // A failed check has a notice of its own.
      const why = isConfirmed && stream?.error ? ` ${explain(stream.error)}` : '';
      if (state.textContent !== text + why) fill(state, badge(text, isWatching ? 'good' : 'warn'), why);
      waiting.hidden = !isWatching || !events.isEmpty();
    };

    fill(toggle, t('Pause'));
    draw();
    load(health, { read: confirm, draw: (_, isCurrent) => ((isConfirmed = isCurrent), draw(), null), everyMs: CHECK_EVERY_MS, signal: ended });
    run((now) => ((stream = now), draw()), ended);
    holdStream(() => pause(warning(t('Paused, because {0} newer Live tabs are open. Over plain HTTP, a browser has too few connections for more. Resume continues where this tab stopped.', STREAMS_MAX))), ended);
  };

  /** @param {import('../dom.js').Child} [why] */
  const pause = (why) => {
    running.abort();
    fill(toggle, t('Resume'));
    fill(state, badge(t('paused')));
    fill(health, why);
    waiting.hidden = true;
  };

  const toggle = button(t('Pause'), () => (running.signal.aborted ? resume() : pause()));
  resume();
  const times = note(t('Times are arrival times in this browser, not the times of the writes.'));
  return card(t('Changes'), [state, toggle], health, events.notices, times, waiting, events.list, events.end, footer);
}

/** @param {HTMLElement} element @param {import('../route.js').Params} params @param {AbortSignal} signal */
export function show(element, { api, key, prefix }, signal) {
  const [isPrefix, asked] = [!key, key || prefix || ''];
  const text = input({ value: shown(asked), placeholder: t('All keys') });
  const kind = select([['prefix', t('keys with this prefix')], ['key', t('this key')]], isPrefix ? 'prefix' : 'key');
  const version = select([['v3', 'v3'], ['v2', 'v2']], api);
  const go = () => { location.hash = link('live', { api: version.value === 'v2' ? 'v2' : undefined, [text.value ? kind.value : 'prefix']: typed(text.value) }); };
  const form = h('div', { class: 'toolbar' }, inline(go, field(t('Key'), text), field(t('Scope'), kind), !session.hasUsers && field('API', version), h('button', {}, t('Watch'))));

  if (api === 'v2') {
    const { path, query } = scopeV2(asked, isPrefix);
    const hidden = isPrefix && note(t('The v2 API reports a hidden key (_name) only to a watch of its full name.'));
    return fill(element, form, changes(feedV2(asked, isPrefix), [hidden, commands(curlV2('GET', path, query))], signal));
  }
  if (may('READ', asked, isPrefix)) {
    const command = commands(etcdctl(isPrefix ? 'watch --prefix' : 'watch', asked), curl('watch', { create_request: keysOf(asked, isPrefix) }));
    return fill(element, form, changes(feedV3(asked, isPrefix), [command], signal));
  }

  const readable = session.permissions.filter((permission) => permission.type.includes('READ') && (!permission.end || prefixOf(permission)));
  const choices = new Map(readable.map((permission) => [link('live', { [permission.end ? 'prefix' : 'key']: permission.key }), permission.key]));
  const links = h('span', { class: 'row' }, [...choices].map(([href, choice]) => h('a', { href }, name(choice))));
  fill(element, form, card(t('Changes'), [], empty(t('You have no permission to read this entire range.'), links)));
}
