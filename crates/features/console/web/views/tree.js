// The keys as a tree. It reads the levels that are open. The arrow keys move in it.

import { button, h, name } from '../dom.js';
import { number, t } from '../i18n.js';
import { load } from '../load.js';
import { levelOf } from '../stores.js';

/** @typedef {import('../stores.js').Entry} Entry */
/** @typedef {{ entries: (Entry & { below?: Branch })[], next?: string }} Branch */

/** @param {HTMLElement} element @param {import('./keys.js').Place} place @returns {(key: string, isFolder: boolean) => unknown} opens the way to a key */
export function tree(element, { store, href, signal, everyMs }) {
  /** The number of pages of each open folder. */
  const open = new Map([['', 1]]);
  let current = { key: '', isFolder: true };
  let isRevealing = false;

  /** @param {string} prefix @param {AbortSignal} ended @returns {Promise<Branch>} */
  const branch = async (prefix, ended) => {
    /** @type {Branch} */
    const { entries, next } = await levelOf(store, prefix, open.get(prefix) ?? 1);
    for (const entry of entries.filter(({ isFolder }) => isFolder)) {
      ended.throwIfAborted();
      if (isRevealing && current.key.startsWith(entry.key) && !open.has(entry.key)) open.set(entry.key, 1);
      if (open.has(entry.key)) entry.below = await branch(entry.key, ended);
    }
    return { entries, next };
  };
  /** @param {AbortSignal} ended */
  const read = async (ended) => {
    const root = await branch('', ended);
    ended.throwIfAborted();
    isRevealing = false;
    return root;
  };

  /** @param {string} prefix @param {number} pages 0 closes it */
  const setPages = (prefix, pages) => {
    if (pages) open.set(prefix, pages);
    else open.delete(prefix);
    redraw();
    return pages && refresh();
  };

  /** @param {Branch} level @param {string} prefix @returns {HTMLElement} */
  const list = ({ entries, next }, prefix) => h('ul', {},
    entries.map(({ key, isFolder, count, below }) => {
      const isOpen = isFolder && open.has(key);
      const onkeydown = (/** @type {KeyboardEvent} */ event) => {
        if (event.key === 'ArrowRight' && isFolder && !isOpen) setPages(key, 1);
        else if (event.key === 'ArrowLeft' && isOpen) setPages(key, 0);
        else if (event.key === 'ArrowLeft') anchor.closest('ul')?.parentElement?.querySelector('a')?.focus();
      };
      const isCurrent = key === current.key && isFolder === current.isFolder;
      /** @type {HTMLElement} */
      const anchor = h('a', { href: href(isFolder ? { path: key } : { key }), tabindex: -1, 'aria-current': isCurrent && 'true', onkeydown }, name(key.slice(prefix.length)), count !== undefined && h('small', {}, number(count)));
      const toggle = isFolder
        ? h('button', { class: 'toggle', tabindex: -1, 'aria-expanded': String(isOpen), 'aria-label': t('Expand or collapse'), onclick: () => setPages(key, isOpen ? 0 : 1) })
        : h('span', { class: 'toggle' });
      return h('li', {}, h('div', {}, toggle, anchor), isOpen && below && list(below, key));
    }),
    next && h('li', { class: 'more' }, button(t('Show more'), () => setPages(prefix, (open.get(prefix) ?? 0) + 1), 'quiet')));

  const onkeydown = (/** @type {KeyboardEvent} */ event) => {
    const stops = /** @type {HTMLElement[]} */ ([...element.querySelectorAll('a, .more button')]);
    const at = stops.findIndex((stop) => stop === event.target);
    const to = { ArrowDown: at + 1, ArrowUp: at - 1, Home: 0, End: stops.length - 1 }[event.key];
    if (to === undefined) return;
    event.preventDefault();
    stops[to]?.focus();
  };
  /** @param {Branch} root */
  const draw = (root) => h('nav', { class: 'tree', 'aria-label': t('Key tree'), onkeydown },
    h('a', { href: href({}), class: 'top', 'aria-current': !current.key && 'true' }, t('All keys')), list(root, ''));

  const { refresh, redraw } = load(element, { read, draw, signal, everyMs });
  return (key, isFolder) => {
    current = { key, isFolder };
    isRevealing = true;
    redraw();
    return refresh();
  };
}
