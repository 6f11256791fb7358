// One key: its value, and the editor.

import { fromText, show, toArray, typed } from '../bytes.js';
import { copy, remove } from '../changes.js';
import { commands } from '../commands.js';
import { button, card, download, empty, fill, h, note, warning } from '../dom.js';
import { editor, highlight } from '../editor.js';
import { SHOWN_BYTES, formatsOf, kubernetes, readable, render } from '../formats.js';
import { duration, number, size, t } from '../i18n.js';
import { load } from '../load.js';
import { undo } from '../plans.js';
import { link } from '../route.js';
import { session } from '../session.js';
import { V2, V3, timeToLive } from '../stores.js';
import { languageOf } from '../syntax.js';
import { history, tabs } from './history.js';
import { drafts, save, setTtl } from './key-forms.js';
import { otherApiNotice } from './other-api.js';

/** @typedef {import('./keys.js').Place} Place */
/** @typedef {import('../stores.js').Pair} Pair */

/** The text to edit, and the way back. A text area has only `\n`. @param {string} value */
function coding(value) {
  const text = readable(value);
  if (text !== null && !text.includes('\r')) return { text, toBytes: fromText, isEscaped: false };
  if (text !== null && !/\r(?!\n)|(?<!\r)\n/.test(text)) return { text, toBytes: (/** @type {string} */ edited) => fromText(edited.replaceAll('\n', '\r\n')), isEscaped: false };
  return { text: show(value), toBytes: typed, isEscaped: true };
}

/** @param {Pair} pair */
function viewer({ key, value }) {
  const [formats, text] = [formatsOf(value), h('pre', { class: 'value', tabindex: 0 })];
  const names = { text: t('Text'), json: 'JSON', yaml: 'YAML', hex: t('Hex'), kubernetes: 'Kubernetes' };
  const choose = (/** @type {number} */ chosen) => {
    const format = formats[chosen];
    const shown = render(value, format).replaceAll('\r\n', '\n');
    const language = format === 'text' ? languageOf(key, shown) : format;
    fill(text, language === 'json' || language === 'yaml' ? highlight(shown, language) : shown);
    buttons.forEach((one, at) => { one.ariaPressed = String(at === chosen); });
  };
  const buttons = formats.map((format, at) => button(names[format], () => choose(at), 'quiet'));
  choose(0);
  const tools = h('div', { class: 'head' }, h('div', { class: 'row tight' }, buttons), button(t('Download'), () => download('value', [toArray(value)]), 'quiet'));
  if (!value) return [empty(t('The value is empty.'))];
  return [tools, text, value.length > SHOWN_BYTES && note(t('Showing only the beginning of {0}. Download the value to see all of it.', size(value.length)))];
}

/** @param {Pair} pair @param {number | undefined} left seconds @param {boolean} isV2 */
function facts({ value, created, modified, version, lease, ttl }, left, isV2) {
  const object = kubernetes(value);
  /** @type {[string, import('../dom.js').Child][]} */
  const all = [
    [t('Kind'), object?.kind], [t('Name'), object?.name], [t('Namespace'), object?.namespace], [t('Size'), size(value.length)], [t('Version'), !!version && number(version)],
    [isV2 ? t('Changed at index') : t('Changed at revision'), String(modified)], [t('Created at'), String(created)],
    [t('Lease'), lease && h('a', { href: link('leases', { id: BigInt(lease).toString(16) }) }, BigInt(lease).toString(16))], [t('Expires in'), !!(ttl || lease) && (left === undefined ? '–' : left < 0 ? t('expired') : duration(left))],
  ];
  return h('dl', { class: 'facts small' }, all.map(([label, fact]) => fact && h('div', {}, h('dt', {}, label), h('dd', {}, fact))));
}

/** @param {Place} place @param {Pair | null} pair @param {string} key */
function editing({ store, href, refresh }, pair, key) {
  const id = href({ key });
  const draft = drafts.get(id);
  const before = draft ? draft.before : pair;
  const { text, toBytes, isEscaped } = coding(before?.value ?? '');
  const { area, element, check } = editor({ text: draft?.text ?? text, stored: text, isEscaped, key: () => key, onchange: (edited) => drafts.set(id, { text: edited, before }) });
  const end = () => (drafts.delete(id), refresh());
  const review = button(t('Review and save'), async () => {
    const problem = await check();
    if (await save(store, key, before, toBytes(area.value), problem)) end();
  }, 'primary');
  area.addEventListener('keydown', (event) => event.key === 'Enter' && (event.ctrlKey || event.metaKey) && review.click());
  const resumed = draft && (before?.modified === pair?.modified ? note(t('This is your unsaved edit.')) : warning(t('This is your unsaved edit. The key has changed since you began it.')));
  return [resumed, element, h('div', { class: 'row end' }, button(t('Discard'), end), review)];
}

/** @param {HTMLElement} element @param {Place} place @param {string} key @param {string} [tab] */
export function key(element, place, key, tab) {
  const { store, href, title, refresh, signal, everyMs } = place;
  const isV2 = store instanceof V2;
  const entries = [{ key, isFolder: false }];
  const parent = store.separator && key.includes(store.separator) ? key.slice(0, key.lastIndexOf(store.separator) + store.separator.length) : '';
  const leave = () => refresh({ path: store.mayRead(parent, true) ? parent : '' });
  const watchLink = h('a', { class: 'button', href: link('live', { api: isV2 ? 'v2' : undefined, key }) }, t('Watch'));
  const tabBar = tabs(place, { key }, t('Value'), tab);

  const draftId = href({ key, revision: undefined });
  const notes = [drafts.has(draftId) && warning(t('This discards your unsaved edit of the key.'))];
  const onRestored = () => {
    drafts.delete(draftId);
    refresh({ key, revision: undefined });
  };
  if (tabBar && tab === 'history') return fill(element, card(title(key, false), [watchLink], tabBar, history(place, { ...entries[0], notes, onchange: onRestored })));

  // The editor replaces the view, so that no new data disturbs it.
  const viewing = new AbortController();
  /** @param {Pair | null} pair */
  const edit = (pair) => {
    viewing.abort();
    fill(element, card(title(key, false), [watchLink], tabBar, editing(place, pair, key)));
    element.querySelector('textarea')?.focus();
  };

  /** @param {AbortSignal} ended */
  const read = async (ended) => {
    const pair = await store.get(key, ended);
    // Only a leader knows the remaining time, and the page must also work without one.
    const left = pair?.lease && session.hasQuorum ? await timeToLive(pair.lease, ended).catch(() => undefined) : pair?.ttl;
    return { pair, left, folderLeft: pair && store instanceof V2 ? await store.folderTtl(pair.key) : undefined };
  };

  /** The viewer keeps its format while the value stays. @type {{ value: string, parts: import('../dom.js').Child[] } | undefined} */
  let shown;
  /** @param {Awaited<ReturnType<typeof read>>} data */
  const draw = ({ pair, left, folderLeft }) => {
    if (drafts.has(href({ key }))) return void edit(pair);
    if (!pair) {
      const deleted = !isV2 && h('a', { href: href({ key, tab: 'history' }) }, t('Deleted keys are in the history.'));
      return card(title(key, false), [watchLink], tabBar, otherApiNotice(store, key, false), empty(t('Key not found.'), deleted));
    }

    if (shown?.value !== pair.value) shown = { value: pair.value, parts: viewer(pair) };
    const inFolder = () => folderLeft !== undefined && warning(t('A directory above this key expires in {0}, and the key with it.', duration(folderLeft)));
    const changers = store.mayWrite(key) ? [
      button(t('Set TTL'), () => setTtl(store, pair, inFolder()).then(() => refresh())),
      button(t('Duplicate'), async () => (await copy(store, entries, key, false)) && refresh()),
      button(t('Rename'), async () => (await copy(store, entries, key, true)) && leave()),
      button(t('Delete'), async () => (await remove(store, entries)) && leave()),
      button(t('Edit'), () => edit(pair), 'primary'),
    ] : [];
    const restore = store.revision > 0 && new V3().mayWrite(key) && button(t('Restore'), async () => (await undo(t('Restore'), entries, store.revision, { notes })) && onRestored(), 'primary');
    return card(title(key, false), [watchLink, ...changers, restore], tabBar, facts(pair, left, isV2), inFolder(), shown.parts, commands(...store.readCommands(key, false)));
  };
  load(element, { read, draw, signal: AbortSignal.any([signal, viewing.signal]), everyMs });
}
