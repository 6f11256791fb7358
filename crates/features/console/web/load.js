// The one way in which a view gets its data: it reads, draws, reads again, and says when the data is old.

import { view } from './api.js';
import { button, failure, fill, h, note, sleep, update, warning } from './dom.js';
import { isAbort } from './errors.js';
import { clock, t } from './i18n.js';

/** @typedef {import('./dom.js').Child} Child */
/** `refresh` reads at once, as after a change. @typedef {{ refresh: () => Promise<void>, redraw: () => void }} Loader */

/** The data is old if its replacement is this late. */
const LATE_MS = 5000;
/** A pause lasts at least this many times as long as the read before it, which bounds the load on the server. */
const PAUSE_FACTOR = 5;
/** Data that is read less often shows its time. */
const UNDATED_MS = 15_000;
/** New data waits this long at most for a user who selects, points or answers a dialog. */
const DEFERRED_MS = 10_000;
const TICK_MS = 250;

/** @param {HTMLElement} element */
function isInUse(element) {
  const selection = getSelection();
  return !!document.querySelector('dialog') || !!element.querySelector(':active, svg:hover') || (selection?.type === 'Range' && element.contains(selection.anchorNode));
}

/**
 * Fills an element until the signal ends. `draw` runs when the JSON of the data differs from the last, or
 * `isCurrent` does. Without `isCurrent`, it must claim nothing about the present, such as "healthy".
 * @template Data
 * @param {HTMLElement} element
 * @param {{ read: (signal: AbortSignal, progress: () => void) => Promise<Data>, draw: (data: Data, isCurrent: boolean) => Child | Child[], everyMs?: number, signal?: AbortSignal }} source
 *   Without `everyMs`, only the user reads it again. A long read calls `progress` whenever the server responds.
 * @returns {Loader}
 */
export function load(element, { read, draw, everyMs = Infinity, signal = view.signal }) {
  const notice = h('div', { class: 'stack' });
  const content = h('div', { class: 'page', 'aria-busy': 'true' });
  fill(element, h('div', { class: 'page' }, notice, content));

  /** @type {{ data: Data, json: string, at: number, tookMs: number } | undefined} */
  let newest;
  /** @type {unknown} */
  let error;
  /** @type {AbortController | undefined} */
  let reading;
  let drawn = { json: '', isCurrent: true, at: 0 };
  let noticed = '';
  let triedAt = Date.now();

  const pauseMs = () => Math.max(everyMs, PAUSE_FACTOR * (newest?.tookMs ?? 0));
  const isLate = () => (newest ? Date.now() - newest.at > pauseMs() + Math.max(LATE_MS, 2 * newest.tookMs) : Date.now() - triedAt > LATE_MS);

  const redraw = () => {
    if (!newest) return;
    drawn = { json: newest.json, isCurrent: !error && !isLate(), at: Date.now() };
    content.classList.toggle('stale', !drawn.isCurrent);
    update(content, [draw(newest.data, drawn.isCurrent)].flat());
  };

  const show = (mayDefer = true) => {
    const isCurrent = !error && !isLate();
    const time = newest && clock(newest.at / 1000);
    const isDated = pauseMs() > UNDATED_MS;
    const state = JSON.stringify([String(error), isCurrent, (isDated || !isCurrent) && time]);
    if (state !== noticed) {
      noticed = state;
      update(notice, [
        !!error && failure(error, refresh),
        !isCurrent && time && warning(t('This is the state at {0}, and may be out of date.', time), ' ', !error && t('The server is not responding.')),
        !isCurrent && !time && !error && warning(t('The server is not responding.')),
        isCurrent && isDated && time && h('div', { class: 'row end' }, note(t('Read at {0}', time)), button(t('Refresh'), refresh, 'quiet')),
      ]);
    }

    if (newest || error) content.removeAttribute('aria-busy');
    if (!newest) return;
    if (newest.json === drawn.json && isCurrent === drawn.isCurrent) drawn.at = Date.now();
    else if (!mayDefer || isCurrent !== drawn.isCurrent || Date.now() - drawn.at > DEFERRED_MS || !isInUse(content)) redraw();
  };

  const readOnce = async () => {
    // An earlier read may have begun before a change.
    reading?.abort();
    const own = (reading = new AbortController());
    const ended = AbortSignal.any([signal, own.signal]);
    const begun = (triedAt = Date.now());
    try {
      const data = await read(ended, () => (triedAt = Date.now()));
      ended.throwIfAborted();
      newest = { data, json: JSON.stringify([data]), at: Date.now(), tookMs: Date.now() - begun };
      error = undefined;
    } catch (why) {
      if (ended.aborted || isAbort(why)) return;
      error = why;
    }
    reading = undefined;
    triedAt = Date.now();
  };

  const refresh = async () => {
    await readOnce();
    if (!signal.aborted) show(false);
  };

  refresh();
  (async () => {
    while ((await sleep(TICK_MS, signal), !signal.aborted)) {
      if (!reading && !document.hidden && Date.now() - triedAt > (error ? everyMs : pauseMs())) readOnce().then(() => signal.aborted || show());
      show();
    }
  })();
  return { refresh, redraw };
}
