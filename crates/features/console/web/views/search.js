// A search in names or values. The hits appear while the server reads.

import { clip, excerpt as oneLine, show } from '../bytes.js';
import { NAME_BYTES, button, card, empty, failure, fill, h, name, note } from '../dom.js';
import { isAbort } from '../errors.js';
import { clock, t } from '../i18n.js';
import { V3 } from '../stores.js';
import { otherApiNotice } from './other-api.js';

const lower = (/** @type {string} */ bytes) => bytes.replace(/[A-Z]+/g, (letters) => letters.toLowerCase());

/** Marks the first place of the text. @param {string} bytes @param {string} text */
function marked(bytes, text) {
  const at = lower(bytes.slice(0, NAME_BYTES)).indexOf(lower(text));
  if (at < 0) return name(bytes);
  return h('bdi', { class: 'name' }, show(bytes.slice(0, at)), h('mark', {}, show(bytes.slice(at, at + text.length))), show(clip(bytes.slice(at + text.length, NAME_BYTES))));
}

/** @param {import('./keys.js').Place} place @param {string} prefix @param {string} text @param {boolean} inValues */
export function search({ store, href, signal }, prefix, text, inValues) {
  const [list, status, control, end] = [h('ul', { class: 'hits' }), h('p', { class: 'note', role: 'status' }), h('span'), h('div')];
  const time = note(t('Read at {0}', clock(Date.now() / 1000)));
  let [count, scanned] = [0, 0];

  /** For a user who may read this key, but no folder around it. @param {string} key @returns {Promise<import('../stores.js').Found>} */
  const lookAt = async (key) => {
    const pair = await store.get(key);
    const isHit = !!pair && [key, inValues ? pair.value : ''].some((bytes) => lower(bytes).includes(lower(text)));
    return { hits: isHit ? [{ key, excerpt: '' }] : [], scanned: pair ? 1 : 0, total: pair ? 1 : 0 };
  };

  /** @param {import('../stores.js').Entry} entry @param {string | undefined} from @param {AbortSignal} ended */
  const scan = async ({ key, isFolder }, from, ended) => {
    const before = scanned;
    let next;
    for await (const found of isFolder ? store.search({ prefix: key, text, from }, inValues, ended) : [await lookAt(key)]) {
      scanned = before + found.scanned;
      list.append(...found.hits.map(({ key, excerpt }) => h('li', {}, h('a', { href: href({ key }) }, marked(key, text)), excerpt && h('small', {}, marked(oneLine(excerpt), text)))));
      count += found.hits.length;
      fill(status, t('{0} hit|{0} hits', count), ' · ', t('{0} of {1} keys read', scanned, before + found.total));
      next = found.next;
    }
    return next;
  };

  /** @param {import('../stores.js').Entry[]} [folders] those that are left @param {string} [from] @returns {Promise<void>} */
  const run = async (folders, from) => {
    const stopped = new AbortController();
    fill(control, button(t('Stop'), () => stopped.abort()));
    fill(end);
    try {
      folders ??= store.mayRead(prefix, true) ? [{ key: prefix, isFolder: true }] : (await store.level(prefix)).entries;
      for (; folders.length; [folders, from] = [folders.slice(1), undefined]) {
        const next = await scan(folders[0], from, AbortSignal.any([signal, stopped.signal]));
        if (next) return fill(end, button(t('Show more'), () => run(folders, next)));
      }
      const deleted = store instanceof V3 && store.mayRead(prefix, true) && h('a', { href: href({ path: prefix, tab: 'history' }) }, t('Deleted keys are in the history.'));
      const notice = !count && otherApiNotice(store, prefix, true, { text, in: inValues ? 'values' : 'names' });
      fill(end, notice, !count && empty(t('No matches.'), !inValues && t('Only names were searched.'), deleted));
    } catch (error) {
      if (isAbort(error)) status.append(' · ', t('stopped'));
      else fill(end, failure(error), note(t('The search is incomplete.')));
    } finally {
      fill(control);
    }
  };
  run();
  return card(t('Search for "{0}"', show(text)), [time, control], status, list, end);
}
