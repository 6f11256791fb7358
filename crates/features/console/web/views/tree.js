// The keys as a tree. It asks for one level when its folder is opened. The arrow keys move in it.

import { button, failure, fill, h, name } from '../dom.js';
import { number, t } from '../i18n.js';

/** @typedef {{ key: string, isFolder: boolean, anchor: HTMLElement, open: () => Promise<Item[]> }} Item */

/** @param {HTMLElement} element @param {import('./keys.js').Place} place @returns {(key: string, isFolder: boolean) => void} opens the way to a key */
export function tree(element, { store, href }) {
  /** Adds a page of a level. @param {HTMLElement} list @param {Item[]} items @param {string} prefix @param {string} [from] */
  const page = async (list, items, prefix, from) => {
    const more = (/** @type {HTMLElement} */ control) => list.appendChild(h('li', { class: 'more' }, control));
    const again = (/** @type {string | undefined} */ next) => async () => {
      const [last, count] = [list.lastElementChild, items.length];
      await page(list, items, prefix, next);
      last?.remove();
      items[count]?.anchor.focus();
    };
    try {
      const { entries, next } = await store.level(prefix, from);
      for (const entry of entries) items.push(item(list, entry, prefix));
      if (next) more(button(t('Show more'), again(next), 'quiet'));
    } catch (error) {
      more(failure(error, again(from)));
    }
    return items;
  };

  /** @param {HTMLElement} list @param {import('../stores.js').Entry} entry @param {string} prefix @returns {Item} */
  const item = (list, { key, isFolder, count }, prefix) => {
    const anchor = h('a', { href: href(isFolder ? { path: key } : { key }), tabindex: -1 }, name(key.slice(prefix.length)), count !== undefined && h('small', {}, number(count)));
    const children = h('ul', { hidden: true });
    /** @type {Promise<Item[]> | undefined} */
    let loaded;
    const set = (/** @type {boolean} */ isOpen) => {
      children.hidden = !isOpen;
      toggle.ariaExpanded = String(isOpen);
    };
    const open = () => (set(true), (loaded ??= page(children, [], key)));
    const onclick = () => (children.hidden ? open() : set(false));
    const toggle = h('button', { class: 'toggle', tabindex: -1, 'aria-expanded': 'false', 'aria-label': t('Expand or collapse'), onclick });
    anchor.addEventListener('keydown', (event) => {
      if (event.key === 'ArrowRight' && isFolder) open();
      else if (event.key === 'ArrowLeft' && !children.hidden) set(false);
      else if (event.key === 'ArrowLeft') list.parentElement?.querySelector('a')?.focus();
    });
    list.append(h('li', {}, h('div', {}, isFolder ? toggle : h('span', { class: 'toggle' }), anchor), isFolder && children));
    return { key, isFolder, anchor, open };
  };

  const [root, top] = [h('ul'), h('a', { href: href({}), class: 'top' }, t('All keys'))];
  const onkeydown = (/** @type {KeyboardEvent} */ event) => {
    const stops = /** @type {HTMLElement[]} */ ([...element.querySelectorAll('a, .more button')].filter((stop) => !stop.closest('[hidden]')));
    const at = stops.findIndex((stop) => stop === event.target);
    const to = { ArrowDown: at + 1, ArrowUp: at - 1, Home: 0, End: stops.length - 1 }[event.key];
    if (to === undefined) return;
    event.preventDefault();
    stops[to]?.focus();
  };
  fill(element, h('nav', { class: 'tree', 'aria-label': t('Key tree'), onkeydown }, top, root));
  const first = page(root, [], '');
  let turn = 0;
  return async (key, isFolder) => {
    const own = ++turn;
    let [anchor, items] = [key ? undefined : /** @type {HTMLElement} */ (top), await first];
    while (items.length && own === turn) {
      anchor = items.find((one) => one.key === key && one.isFolder === isFolder)?.anchor ?? anchor;
      items = (await items.find((one) => one.isFolder && key.startsWith(one.key))?.open()) ?? [];
    }
    if (own !== turn) return;
    element.querySelector('[aria-current]')?.removeAttribute('aria-current');
    anchor?.setAttribute('aria-current', 'true');
  };
}
