// Changes as they happen. After a pause or a lost connection it goes on with the next one.

import { isTooExpensive, keysOf, watch } from '../api.js';
import { show as shown, typed } from '../bytes.js';
import { commands, curl, curlV2, etcdctl } from '../commands.js';
import { diff } from '../diff.js';
import { badge, button, card, empty, explain, field, fill, h, inline, input, name, note, select, sleep } from '../dom.js';
import { clock, t } from '../i18n.js';
import { link } from '../route.js';
import { may, session } from '../session.js';
import { V3, pairOf, pairOfV2, v2 } from '../stores.js';

/** `before` is undefined if the server has not sent it. @typedef {{ revision: number, key: string, before: string | null | undefined, after: string | null, isNew: boolean }} Event */
/**
 * Yields no event when it is connected, and the reason where changes are lost. It keeps its place between calls.
 * @typedef {(signal: AbortSignal) => AsyncGenerator<Event[] | string>} Feed
 */

const SHOWN = 300;
/** Bytes of a value that are kept for its difference. */
const KEPT_BYTES = 50_000;

const expired = () => t('Changes are missing here: they are no longer in the history.');

/** @param {string} key @param {boolean} isPrefix @returns {Feed} */
function feedV3(key, isPrefix) {
  // The next revision, and how many of its events were seen: a large one comes in fragments.
  let [revision, seen] = [0, 0];
  /** @type {Feed} */
  const resume = async function* resume(signal) {
    let skipped = seen;
    for await (const answer of watch({ ...keysOf(key, isPrefix), start_revision: revision, prev_kv: true, progress_notify: true }, signal)) {
      if (answer.compact_revision) {
        [revision, seen] = [Number(answer.compact_revision), 0];
        return yield expired();
      }
      /** @type {Event[]} */
      const events = [];
      for (const { type, kv, prev_kv: previous } of answer.events ?? []) {
        const pair = pairOf(kv);
        if (skipped-- > 0) continue;
        [revision, seen] = [pair.modified, pair.modified === revision ? seen + 1 : 1];
        events.push({ revision, key: pair.key, before: previous ? pairOf(previous).value : pair.version === 1 ? null : undefined, after: type === 'DELETE' ? null : pair.value, isNew: pair.version === 1 });
      }
      if (answer.events && !answer.fragment) [revision, seen] = [revision + 1, 0];
      else if (!answer.events && !(answer.created && revision)) revision = Number(answer.header.revision) + 1;
      yield events;
    }
  };
  return async function* feed(signal) {
    try {
      yield* resume(signal);
    } catch (error) {
      if (!isTooExpensive(error)) throw error;
      [revision, seen] = [0, 0];
      yield t('Changes may be missing here: catching up would put too much load on etcd.');
    }
  };
}

/** @param {string} key @param {boolean} isPrefix @returns {Feed} */
function feedV2(key, isPrefix) {
  let index = 0;
  return async function* feed(signal) {
    index ||= (await v2('GET', '/', '', { signal })).index + 1;
    for (yield []; ;) {
      const answer = await v2('GET', key, `wait=true&recursive=${isPrefix}&waitIndex=${index}`, { signal }).catch((error) => (error.cause?.errorCode === 401 ? null : Promise.reject(error)));
      if (!answer) {
        index = 0;
        return yield expired();
      }
      if (!answer.node) continue;
      const pair = pairOfV2(answer.node);
      index = pair.modified + 1;
      const before = answer.prevNode ? pairOfV2(answer.prevNode).value : null;
      yield [{ revision: pair.modified, key: pair.key, before, after: /delete|expire/i.test(answer.action) ? null : pair.value, isNew: before === null }];
    }
  };
}

/** @param {string} value */
const shortened = (value) => (value.length > KEPT_BYTES ? `${value.slice(0, KEPT_BYTES)}... (${value.length} B)` : value);

/** @param {Event} event @param {string | undefined} api */
function item({ revision, key, before, after, isNew }, api) {
  const kind = after === null ? badge(t('deleted'), 'bad') : isNew ? badge(t('created'), 'good') : badge(t('changed'), 'warn');
  const [old, now] = [before && shortened(before), after && shortened(after)];
  const difference = async () => diff(old === undefined ? shortened((await new V3('/', revision - 1).get(key))?.value ?? '') : old, now);
  const details = h('details', {}, h('summary', {}, h('time', {}, clock(Date.now() / 1000)), h('small', {}, String(revision)), kind, name(key), after && h('small', { class: 'excerpt' }, shown(after.slice(0, 80)))));
  const open = h('a', { href: link('keys', { api, key, tab: api ? undefined : 'history' }) }, t('Open this key'));
  details.addEventListener('toggle', async () => details.append(await difference().catch((error) => note(explain(error))), open), { once: true });
  return h('li', {}, details);
}

/** @param {Feed} feed @param {string | undefined} api @param {import('../dom.js').Child} command @param {AbortSignal} signal */
function follow(feed, api, command, signal) {
  const [list, state, waiting] = [h('ol', { class: 'events' }), h('span', { role: 'status' }), empty(t('Nothing has changed yet.'), t('Changes appear here in real time, newest first.'))];
  /** @type {AbortController | null} */
  let running = null;
  const run = async () => {
    running = new AbortController();
    const ended = AbortSignal.any([signal, running.signal]);
    while (!ended.aborted) {
      try {
        for await (const events of feed(ended)) {
          if (!ended.aborted) fill(state, badge(t('watching'), 'good'));
          if (typeof events === 'string') list.prepend(h('li', { class: 'problem warn' }, events));
          else list.prepend(...events.slice(-SHOWN).map((event) => item(event, api)).reverse());
          while (list.children.length > SHOWN) list.lastElementChild?.remove();
          waiting.hidden = list.children.length > 0;
          if (ended.aborted) return;
        }
      } catch (error) {
        if (!ended.aborted) fill(state, badge(t('reconnecting'), 'warn'), ' ', explain(error));
      }
      await sleep(500, ended);
    }
  };
  const pause = button(t('Pause'), () => {
    const isPaused = running?.signal.aborted;
    fill(pause, isPaused ? t('Pause') : t('Resume'));
    fill(state, !isPaused && badge(t('paused')));
    if (isPaused) run();
    else running?.abort();
  });
  run();
  return card(t('Changes'), [state, pause], waiting, list, command);
}

/** @param {HTMLElement} element @param {import('../route.js').Params} params @param {AbortSignal} signal */
export function show(element, { api, key, prefix }, signal) {
  const [isPrefix, asked] = [key === undefined, key ?? prefix ?? ''];
  const text = input({ value: shown(asked), placeholder: t('All keys') });
  const kind = select([['prefix', t('keys with this prefix')], ['key', t('this key')]], isPrefix ? 'prefix' : 'key');
  const version = select([['v3', 'v3'], ['v2', 'v2']], api);
  const go = () => { location.hash = link('live', { api: version.value === 'v2' ? 'v2' : undefined, [text.value ? kind.value : 'prefix']: typed(text.value) }); };
  const form = h('div', { class: 'toolbar' }, inline(go, field(t('Key'), text), field(t('Scope'), kind), !session.hasUsers && field('API', version), h('button', {}, t('Watch'))));
  if (api === 'v2') return fill(element, form, follow(feedV2(asked, isPrefix), api, commands(curlV2('GET', asked || '/', `wait=true&recursive=${isPrefix}`)), signal));
  if (may('READ', asked, isPrefix)) {
    const command = commands(etcdctl(isPrefix ? 'watch --prefix' : 'watch', asked), curl('watch', { create_request: keysOf(asked, isPrefix) }));
    return fill(element, form, follow(feedV3(asked, isPrefix), undefined, command, signal));
  }
  const choices = h('span', { class: 'row' });
  fill(element, form, card(t('Changes'), [], empty(t('You have no permission to read this entire range.'), choices)));
  new V3().level('').then(({ entries }) => fill(choices, entries.map((entry) => h('a', { href: link('live', { [entry.isFolder ? 'prefix' : 'key']: entry.key }) }, name(entry.key)))), () => {});
}
