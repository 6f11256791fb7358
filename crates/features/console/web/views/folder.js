// One folder: its entries, and actions on it or on those that are selected.

import { clip } from '../bytes.js';
import { copy, exportKeys, remove } from '../changes.js';
import { commands } from '../commands.js';
import { badge, button, card, empty, fill, h, name, note, row, table } from '../dom.js';
import { readable } from '../formats.js';
import { duration, size, t } from '../i18n.js';
import { load } from '../load.js';
import { importKeys, rollBack } from '../plans.js';
import { link } from '../route.js';
import { V2, V3, levelOf } from '../stores.js';
import { history, tabs } from './history.js';
import { create, putDirectory } from './key-forms.js';
import { otherApiNotice } from './other-api.js';

/** @typedef {import('../stores.js').Entry} Entry */

/** The beginning of a value, on one line. @param {Entry} entry */
function previewOf({ preview = '', size: bytes }) {
  if (bytes === undefined) return null;
  const isCut = bytes > preview.length;
  const text = readable(isCut ? clip(preview) : preview);
  if (!text) return h('i', { class: 'note' }, text === null ? t('binary') : t('empty'));
  return h('bdi', { class: 'excerpt' }, text, isCut && '…');
}

/** @param {Entry} entry */
function sizeOf({ count, size: bytes }) {
  if (count !== undefined) return t('{0} key|{0} keys', count);
  return bytes !== undefined && size(bytes);
}

/** A key and a folder can have the same name. @param {Entry} entry */
const idOf = ({ key, isFolder }) => `${isFolder} ${key}`;

/** @param {HTMLElement} element @param {import('./keys.js').Place} place @param {string} prefix @param {string} [tab] */
export function folder(element, place, prefix, tab) {
  const { store, href, title, refresh, signal, everyMs } = place;
  const [isV2, mayRead, mayWrite] = [store instanceof V2, store.mayRead(prefix, true), store.mayWrite(prefix, true)];
  const whole = { key: prefix, isFolder: true };
  const historyLink = href({ path: prefix, tab: 'history' });
  const toPresent = () => refresh({ path: prefix, revision: undefined });
  const tabBar = mayRead && tabs(place, { path: prefix }, t('Entries'), tab);
  if (tabBar && tab === 'history') return fill(element, card(title(prefix, true), [], tabBar, history(place, { ...whole, onchange: toPresent })));

  /** @type {Set<string>} */
  const selected = new Set();
  let pages = 1;
  const action = (/** @type {string} */ text, /** @type {() => Promise<boolean>} */ act) => button(text, async () => (await act()) && refresh());

  /** @param {Entry[]} entries */
  const rollBackButton = (entries) => !isV2 && entries.every(({ key, isFolder }) => store.mayRead(key, isFolder) && new V3().mayWrite(key, isFolder))
    && button(t('Roll back'), async () => (await rollBack(entries, store.revision, historyLink)) && toPresent(), store.revision ? 'primary' : '');

  /** @param {Entry[]} chosen */
  const actions = (chosen) => {
    // A selection whose keys have vanished must not turn into the whole folder.
    const entries = selected.size ? chosen : [whole];
    const from = chosen.length === 1 ? chosen[0].key : prefix || (isV2 ? '/' : '');
    const mayChange = (chosen.length > 0 || !!prefix) && entries.every(({ key, isFolder }) => store.mayWrite(key, isFolder));
    const buttons = !entries.length ? [button(t('Clear the selection'), () => choose([], false))] : [
      entries.every(({ key, isFolder }) => store.mayRead(key, isFolder)) && action(t('Export'), () => exportKeys(store, entries, prefix)),
      rollBackButton(entries),
      ...(mayChange ? [action(t('Duplicate'), () => copy(store, entries, from, false)), action(t('Rename'), () => copy(store, entries, from, true)), action(t('Delete'), () => remove(store, entries))] : []),
    ];
    return buttons.some(Boolean) && h('div', { class: 'row actions' }, note(selected.size ? t('{0} selected:', chosen.length) : t('Entire folder:')), buttons);
  };

  const bar = h('div');
  /** @type {Entry[]} */
  let shown = [];
  const chosen = () => shown.filter((entry) => selected.has(idOf(entry)));
  /** @param {Entry[]} entries @param {boolean} isOn */
  const choose = (entries, isOn) => {
    const kept = chosen().filter((entry) => !entries.includes(entry));
    selected.clear();
    for (const entry of isOn ? [...kept, ...entries] : kept) selected.add(idOf(entry));
    fill(bar, actions(chosen()));
  };
  /** @param {string} label @param {Entry[]} entries */
  const box = (label, entries) => h('input', {
    type: 'checkbox', 'aria-label': label, checked: entries.every((entry) => selected.has(idOf(entry))),
    onchange: (/** @type {Event} */ { target }) => {
      choose(entries, /** @type {HTMLInputElement} */ (target).checked);
      if (entries === shown) loader.redraw();
    },
  });

  /** @param {Entry} entry */
  const line = (entry) => {
    const { key, isFolder, isLeased } = entry;
    const anchor = h('a', { href: href(isFolder ? { path: key } : { key }), class: isFolder ? 'folder' : 'leaf' }, name(key.slice(prefix.length)));
    return row(box(t('Select {0}', anchor.textContent ?? ''), [entry]), [anchor, ' ', isLeased && badge(t('expires'))], previewOf(entry), sizeOf(entry));
  };

  /** @param {import('../stores.js').Level} level */
  const draw = ({ entries, next, directory }) => {
    shown = entries;
    fill(bar, actions(chosen()));
    const head = [
      mayRead && h('a', { class: 'button', href: link('live', { api: isV2 ? 'v2' : undefined, prefix }) }, t('Watch')),
      !entries.length && rollBackButton([whole]),
      mayWrite && action(t('Import'), () => importKeys(store, prefix)),
      store instanceof V2 && directory && action(t('Set TTL'), () => putDirectory(store, prefix, true)),
      store instanceof V2 && action(t('New folder'), () => putDirectory(store, prefix || '/', false)),
      mayWrite && button(t('New key'), () => create(place, prefix || (isV2 ? '/' : '')), 'primary'),
    ];
    const nothing = () => (mayRead
      ? empty(t('There are no keys here.'), mayWrite && t('Create one, or import a file.'), !isV2 && h('a', { href: historyLink }, t('Deleted keys are in the history.')))
      : empty(t('You have no permission to read any folder.'), t('The Access page lists your permissions.')));
    const content = entries.length
      ? [bar, h('div', { class: 'entries' }, table(t('Entries'), [box(t('Select all shown'), entries), t('Name'), t('Value'), t('Size')], entries.map(line)))]
      : [otherApiNotice(store, prefix, true), directory && bar, nothing()];
    const more = next && h('div', {}, button(t('Show more'), () => ++pages && loader.refresh()));
    const expiry = !!directory?.ttl && note(t('This folder and all its keys expire in {0}.', duration(directory.ttl)));
    return card(title(prefix, true), head, tabBar, expiry, content, more, mayRead && commands(...store.readCommands(prefix, true)));
  };
  /** @type {import('../load.js').Loader} */
  const loader = load(element, { read: () => levelOf(store, prefix, pages, true), draw, signal, everyMs });
}
