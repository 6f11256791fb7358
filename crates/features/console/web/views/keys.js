// The page of keys: the tree, and beside it a folder, a key or a search.

import { show as shown, typed } from '../bytes.js';
import { button, field, fill, h, inline, input, name, select, warning } from '../dom.js';
import { t } from '../i18n.js';
import { link } from '../route.js';
import { session } from '../session.js';
import { V2, V3 } from '../stores.js';
import { folder } from './folder.js';
import { key } from './key.js';
import { search } from './search.js';
import { tree } from './tree.js';

/** @typedef {import('../route.js').Params} Params */
/**
 * What the parts of the page share. Links keep the API, the separator and the revision.
 * @typedef {{ store: import('../stores.js').Store, href: (params: Params) => string, title: (key: string, isFolder: boolean) => HTMLElement,
 *   refresh: (params?: Params) => void, signal: AbortSignal, everyMs?: number }} Place
 */

const EVERY_MS = 5000;

/** A name whose folders are links. @param {Pick<Place, 'store' | 'href'>} place @param {string} key @param {boolean} isFolder */
function title({ store, href }, key, isFolder) {
  const parts = store.separator ? key.split(store.separator, 32).slice(0, -1).map((part) => part + store.separator) : [];
  let path = '';
  const links = parts.map((part) => {
    path += part;
    return store.mayRead(path, true) && !(isFolder && path === key) ? h('a', { href: href({ path }) }, name(part)) : name(part);
  });
  return key ? h('span', { class: 'path' }, links, path !== key && name(key.slice(path.length))) : h('span', {}, t('All keys'));
}

/** @param {Params} params @param {(params: Params) => void} go */
function toolbar(params, go) {
  const text = input({ type: 'search', value: shown(params.text ?? ''), placeholder: t('Press / to search'), required: true });
  const where = select([['names', t('names')], ['values', t('names and values')]], params.in);
  const api = select([['v3', 'v3'], ['v2', 'v2']], params.api);
  const separator = input({ value: shown(params.separator ?? '/'), class: 'short' });
  const revision = input({ type: 'number', min: 1, value: params.revision, placeholder: t('latest'), class: 'medium' });
  const apply = () => go({ ...params, separator: separator.value === '/' ? undefined : typed(separator.value), revision: revision.value || undefined });
  separator.addEventListener('change', apply);
  revision.addEventListener('change', apply);
  api.addEventListener('change', () => go({ api: api.value === 'v2' ? 'v2' : undefined }));
  const find = () => go({ ...params, key: undefined, tab: undefined, text: typed(text.value), in: where.value });
  return h('div', { class: 'toolbar' },
    inline(find, field(params.path ? t('Search this folder') : t('Search all keys'), text), field(t('In'), where), h('button', {}, t('Search'))),
    h('div', { class: 'row' }, !session.hasUsers && field('API', api), params.api !== 'v2' && [field(t('Separator'), separator), field(t('At revision'), revision)]));
}

/** @param {HTMLElement} element @param {Params} first @param {AbortSignal} signal */
export function show(element, first, signal) {
  const [bar, side, pane] = [h('div'), h('div', { class: 'card side' }), h('div', { class: 'pane' })];
  fill(element, bar, h('div', { class: 'split' }, side, pane));
  let running = new AbortController();
  /** @type {{ scope: string, ended: AbortController, reveal: (key: string, isFolder: boolean) => unknown } | undefined} */
  let shownTree;

  /** @param {Params} params */
  const follow = (params) => {
    running.abort();
    running = new AbortController();
    const scope = { api: params.api, separator: params.separator, revision: params.revision };
    const store = scope.api === 'v2' ? new V2() : new V3(scope.separator, Number(scope.revision) || 0);
    const href = (/** @type {Params} */ more) => link('keys', { ...scope, ...more });
    const refresh = (to = params) => {
      // The user has gone elsewhere meanwhile.
      if (place.signal.aborted) return;
      if (href(to) === href(params)) follow(params);
      else location.hash = href(to);
    };
    /** @type {Place} */
    const place = { store, href, refresh, title: (key, isFolder) => title(place, key, isFolder), signal: AbortSignal.any([signal, running.signal]), everyMs: store.revision ? undefined : EVERY_MS };
    const go = (/** @type {Params} */ to) => { location.hash = link('keys', to); };
    const past = store.revision > 0 && warning(t('Showing the keys as of revision {0}.', String(store.revision)), ' ', button(t('Back to latest'), () => go({ ...params, revision: undefined })));
    const focused = [...bar.querySelectorAll('input, select, button')].findIndex((control) => control === document.activeElement);
    fill(bar, toolbar(params, go), past);
    /** @type {HTMLElement | undefined} */ (bar.querySelectorAll('input, select, button')[focused])?.focus();
    if (shownTree?.scope !== href({})) {
      shownTree?.ended.abort();
      const ended = new AbortController();
      shownTree = { scope: href({}), ended, reveal: tree(side, { ...place, signal: AbortSignal.any([signal, ended.signal]) }) };
    }
    shownTree.reveal(params.key ?? params.path ?? '', params.key === undefined);
    const content = h('div');
    fill(pane, content);
    if (params.text) fill(content, search(place, params.path ?? '', params.text, params.in === 'values'));
    else if (params.key) key(content, place, params.key, params.tab);
    else folder(content, place, params.path ?? '', params.tab);
  };
  follow(first);
  return follow;
}
