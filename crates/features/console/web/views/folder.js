// One folder: its entries, and actions on it or on those that are selected.

import { copy, exportKeys, importKeys, remove } from '../changes.js';
import { commands } from '../commands.js';
import { badge, button, card, empty, fill, h, name, note, row, table } from '../dom.js';
import { number, t } from '../i18n.js';
import { link } from '../route.js';
import { V2 } from '../stores.js';
import { create } from './key.js';
import { otherApiNotice } from './other-api.js';

/** @typedef {import('../stores.js').Entry} Entry */

/** @param {import('./keys.js').Place} place @param {string} prefix */
export async function folder(place, prefix) {
  const { store, href, title, refresh } = place;
  const [rows, actions, more] = [h('tbody'), h('div', { class: 'row actions' }), h('div')];
  /** @type {Map<HTMLInputElement, Entry>} */
  const boxes = new Map();
  const [isV2, mayWrite] = [store instanceof V2, store.mayWrite(prefix, true)];

  const offer = () => {
    const chosen = [...boxes].flatMap(([box, entry]) => (box.checked ? entry : []));
    const entries = chosen.length ? chosen : [{ key: prefix, isFolder: true }];
    const from = chosen.length === 1 ? chosen[0].key : prefix || (isV2 ? '/' : '');
    const mayChange = (chosen.length > 0 || !!prefix) && entries.every(({ key, isFolder }) => store.mayWrite(key, isFolder));
    const action = (/** @type {string} */ text, /** @type {() => Promise<boolean>} */ act) => button(text, async () => (await act()) && refresh());
    fill(actions,
      note(chosen.length ? t('{0} selected:', chosen.length) : t('Entire folder:')),
      entries.every(({ key, isFolder }) => store.mayRead(key, isFolder)) && action(t('Export'), () => exportKeys(store, entries)),
      mayChange && [action(t('Duplicate'), () => copy(store, entries, from, false)), action(t('Rename'), () => copy(store, entries, from, true)), action(t('Delete'), () => remove(store, entries))]);
    actions.hidden = actions.children.length === 1;
  };

  /** @param {string} [from] */
  const add = async (from) => {
    const { entries, next } = await store.level(prefix, from);
    for (const entry of entries) {
      const { key, isFolder, count, isLeased } = entry;
      const anchor = h('a', { href: href(isFolder ? { path: key } : { key }), class: isFolder ? 'folder' : 'leaf' }, name(key.slice(prefix.length)));
      const box = h('input', { type: 'checkbox', 'aria-label': t('Select {0}', anchor.textContent ?? ''), onchange: offer });
      boxes.set(box, entry);
      rows.append(row(box, [anchor, ' ', isLeased && badge(t('expires'))], count === undefined ? '' : number(count)));
    }
    fill(more, next && button(t('Show more'), () => add(next)));
  };

  await add();
  offer();
  const all = h('input', { type: 'checkbox', 'aria-label': t('Select all shown') });
  all.addEventListener('change', () => {
    for (const box of boxes.keys()) box.checked = all.checked;
    offer();
  });
  const mayRead = store.mayRead(prefix, true);
  const head = [
    mayRead && h('a', { class: 'button', href: link('live', { api: isV2 ? 'v2' : undefined, prefix }) }, t('Watch')),
    mayWrite && button(t('Import'), async () => (await importKeys(store)) && refresh()),
    mayWrite && button(t('New key'), () => create(place, prefix || (isV2 ? '/' : '')), 'primary'),
  ];
  const content = boxes.size
    ? [actions, h('div', { class: 'entries' }, table(t('Entries'), [all, t('Name'), isV2 ? '' : t('Keys')], rows)), more]
    : [otherApiNotice(store, prefix, true), isV2 && actions, mayRead ? empty(t('There are no keys here.'), mayWrite && t('Create one, or import a file.')) : empty(t('You have no permission to read any folder.'), t('The Access page lists your permissions.'))];
  return card(title(prefix, true), head, content, mayRead && commands(...store.readCommands(prefix, true)));
}
