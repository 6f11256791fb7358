// A search in names or values. The hits appear while the server reads.

import { show } from '../bytes.js';
import { button, card, empty, failure, fill, h, isAbort, name } from '../dom.js';
import { t } from '../i18n.js';

/** Marks the first place of the text. @param {string} bytes @param {string} text */
function marked(bytes, text) {
  const lower = (/** @type {string} */ some) => some.replace(/[A-Z]+/g, (letters) => letters.toLowerCase());
  const at = lower(bytes.slice(0, 600)).indexOf(lower(text));
  if (at < 0) return name(bytes);
  return h('bdi', { class: 'name' }, show(bytes.slice(0, at)), h('mark', {}, show(bytes.slice(at, at + text.length))), show(bytes.slice(at + text.length, 600)));
}

/** @param {import('./keys.js').Place} place @param {string} prefix @param {string} text @param {boolean} inValues */
export function search({ store, href, signal }, prefix, text, inValues) {
  const [list, status, control, end] = [h('ul', { class: 'hits' }), h('p', { class: 'note', role: 'status' }), h('span'), h('div')];
  let count = 0;

  /** @param {string} folder @param {string | undefined} from @param {AbortSignal} ended */
  const scan = async (folder, from, ended) => {
    let next;
    for await (const found of store.search({ prefix: folder, text, from }, inValues, ended)) {
      list.append(...found.hits.map(({ key, excerpt }) => h('li', {}, h('a', { href: href({ key }) }, marked(key, text)), excerpt && h('small', {}, marked(excerpt, text)))));
      count += found.hits.length;
      fill(status, t('{0} hit|{0} hits', count), ' · ', t('{0} of {1} keys read', found.scanned, found.total));
      next = found.next;
    }
    return next;
  };

  /** @param {string[]} [folders] those that are left @param {string} [from] @returns {Promise<void>} */
  const run = async (folders, from) => {
    const stopped = new AbortController();
    fill(control, button(t('Stop'), () => stopped.abort()));
    fill(end);
    try {
      folders ??= store.mayRead(prefix, true) ? [prefix] : (await store.level(prefix)).entries.flatMap((entry) => (entry.isFolder ? entry.key : []));
      for (; folders.length; [folders, from] = [folders.slice(1), undefined]) {
        const next = await scan(folders[0], from, AbortSignal.any([signal, stopped.signal]));
        if (next) return fill(end, button(t('Show more'), () => run(folders, next)));
      }
      fill(end, !count && empty(t('Nothing was found.'), !inValues && t('Only names were searched.')));
    } catch (error) {
      if (isAbort(error)) status.append(' · ', t('stopped'));
      else fill(end, failure(error));
    } finally {
      fill(control);
    }
  };
  run();
  return card(t('Search for "{0}"', show(text)), [control], status, list, end);
}
