// Changes as they happen. After a pause or a lost connection it resumes at the next change, or marks the gap.

import { keysOf } from '../api.js';
import { excerpt, show as shown, typed } from '../bytes.js';
import { commands, curl, curlV2, etcdctl } from '../commands.js';
import { diff } from '../diff.js';
import { badge, button, card, empty, field, fill, h, inline, input, name, note, pager, select, warning } from '../dom.js';
import { explain } from '../errors.js';
import { clock, t } from '../i18n.js';
import { load } from '../load.js';
import { prefixOf } from '../permissions.js';
import { link } from '../route.js';
import { may, session } from '../session.js';
import { GAPS, feedV2, feedV3, follower, scopeV2 } from './live-feeds.js';

/** @typedef {import('./live-feeds.js').Event} Event */
/** @typedef {import('./live-feeds.js').Gap} Gap */
/** @typedef {import('./live-feeds.js').Feed} Feed */

/** The oldest events are dropped beyond this many, or beyond this size of their keys and values. */
const EVENTS_MAX = 10_000;
const BYTES_MAX = 64 << 20;
const FIRST_EVENTS = 100;
const EXCERPT_BYTES = 80;
const DRAW_MS = 100;
const CHECK_EVERY_MS = 2000;
/** Over plain HTTP, a browser opens six connections to a server for all its tabs. */
const STREAMS_MAX = 4;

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
