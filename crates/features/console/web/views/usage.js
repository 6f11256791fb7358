// The folders with the most keys, bytes and writes. It reads all data, so it waits to be asked.

import { stream } from '../api.js';
import { button, card, fill, h, load, name, note, row, table } from '../dom.js';
import { number, size, t } from '../i18n.js';
import { link, query } from '../route.js';
import { may } from '../session.js';

const SHOWN = 15;

/** @param {AbortSignal} signal */
export function usageCard(signal) {
  if (!may('READ', '', true)) return '';
  const body = h('div', {}, note(t('Scans all keys once without blocking clients.')));
  let running = new AbortController();

  /** @param {string} prefix @param {Record<string, any>[]} folders @param {string} by */
  const results = (prefix, folders, by) => {
    const top = folders.toSorted((a, b) => b[by] - a[by]).slice(0, SHOWN);
    const hasHistory = folders.some((one) => 'historyBytes' in one);
    const head = (/** @type {string} */ column, /** @type {string} */ text) => {
      const sort = button(text, () => fill(body, results(prefix, folders, column)), 'quiet');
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
    const [ended, progress] = [AbortSignal.any([signal, running.signal]), h('progress', { 'aria-label': t('Progress') })];
    fill(body, progress, button(t('Stop'), () => (running.abort(), fill(body))));
    load(body, async () => {
      for await (const line of stream(`usage?${query({ prefix })}`, null, ended)) {
        progress.value = line.scanned / (line.total || 1);
        for (const one of line.folders) one.size = one.bytes + (one.historyBytes ?? 0);
        if (line.end) return results(prefix, line.folders, 'size');
      }
      return null;
    });
  };
  return card(t('Largest folders'), [button(t('Measure'), () => measure(''))], body);
}
