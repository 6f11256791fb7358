// The folders with the most keys, bytes and writes. It reads all data, so it waits to be asked.

import { stream } from '../api.js';
import { button, card, fill, h, name, note, row, table } from '../dom.js';
import { number, size, t } from '../i18n.js';
import { load } from '../load.js';
import { link, query } from '../route.js';
import { may } from '../session.js';

const SHOWN = 15;

/** @param {AbortSignal} signal */
export function usageCard(signal) {
  if (!may('READ', '', true)) return '';
  const body = h('div', { class: 'stack' }, note(t('Scans all keys once without blocking clients.')));
  let running = new AbortController();
  let by = 'size';

  /** @param {string} prefix @param {Record<string, any>[]} folders @param {() => void} redraw */
  const results = (prefix, folders, redraw) => {
    const top = folders.toSorted((a, b) => b[by] - a[by]).slice(0, SHOWN);
    const hasHistory = folders.some((one) => 'historyBytes' in one);
    const head = (/** @type {string} */ column, /** @type {string} */ text) => {
      const sort = button(text, () => {
        by = column;
        redraw();
      }, 'quiet');
      sort.ariaPressed = String(column === by);
      return sort;
    };
    const rows = top.map((one) => {
      const folder = atob(one.folder);
      const title = folder === prefix ? t('all other keys') : h('a', { href: link('keys', { path: folder }) }, name(folder));
      return row(title, h('meter', { value: one[by], max: top[0][by], 'aria-hidden': 'true' }), number(one.keys), size(one.size), number(one.writes), hasHistory && size(one.historyBytes), folder !== prefix && button(t('Show subfolders'), () => measure(folder), 'quiet'));
    });
    const heads = [t('Folder'), '', head('keys', t('Keys')), head('size', t('Size')), head('writes', t('Writes')), hasHistory && head('historyBytes', t('History')), ''];
    const scope = hasHistory ? t('Sizes include history and deleted keys.') : t('Sizes exclude history and deleted keys, which may be much larger. See the Top page.');
    return rows.length ? [table(t('Largest folders'), heads, rows), note(scope, ' ', t('Writes are counted for existing keys since their creation.'))] : note(t('There are no keys.'));
  };

  /** @param {string} prefix */
  const measure = (prefix) => {
    running.abort();
    running = new AbortController();
    const [progress, output] = [h('progress', { 'aria-label': t('Progress') }), h('div')];
    const scanning = h('div', { class: 'stack' }, progress, h('div', {}, button(t('Stop'), () => (running.abort(), fill(body)))));
    fill(body, scanning, output);

    const read = async (/** @type {AbortSignal} */ ended, /** @type {() => void} */ onProgress) => {
      [scanning.hidden, progress.value] = [false, 0];
      try {
        for await (const { scanned, total, folders, end } of stream(`usage?${query({ prefix })}`, null, ended)) {
          onProgress();
          progress.value = scanned / (total || 1);
          if (end) return folders.map((/** @type {any} */ one) => ({ ...one, size: one.bytes + (one.historyBytes ?? 0) }));
        }
        throw new Error(t('The measurement is incomplete.'));
      } finally {
        if (!ended.aborted) scanning.hidden = true;
      }
    };
    /** @type {import('../load.js').Loader} */
    const loaded = load(output, { read, draw: (folders) => results(prefix, folders, loaded.redraw), signal: AbortSignal.any([signal, running.signal]) });
  };
  return card(t('Largest folders'), [button(t('Measure'), () => measure(''))], body);
}
