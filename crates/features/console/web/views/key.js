// One key: its value, and the editor. A value is saved only if the key has not changed meanwhile.

import { fromText, show, toArray, typed } from '../bytes.js';
import { copy, remove } from '../changes.js';
import { commands } from '../commands.js';
import { diff } from '../diff.js';
import { ask, button, card, download, empty, field, fill, h, input, note, toast } from '../dom.js';
import { SHOWN_BYTES, formatsOf, kubernetes, readable, render } from '../formats.js';
import { duration, number, size, t } from '../i18n.js';
import { link } from '../route.js';
import { V2, V3 } from '../stores.js';
import { history } from './history.js';
import { otherApiNotice } from './other-api.js';

/** @typedef {import('./keys.js').Place} Place */
/** @typedef {import('../stores.js').Pair} Pair */

/** Edits that are not saved, by the link of their key, each with the pair that it began from. @type {Map<string, { text: string, before: Pair | null }>} */
const drafts = new Map();
addEventListener('beforeunload', (event) => drafts.size && event.preventDefault());

/** @param {string} text @param {string} label */
function editor(text, label) {
  const area = h('textarea', { rows: 14, spellcheck: 'false', 'aria-label': label });
  area.value = text;
  return area;
}

/** The text to edit, and the way back. A text area has only `\n`. @param {string} value */
function coding(value) {
  const text = readable(value);
  if (text !== null && !text.includes('\r')) return { text, toBytes: fromText, isEscaped: false };
  if (text !== null && !/\r(?!\n)|(?<!\r)\n/.test(text)) return { text, toBytes: (/** @type {string} */ edited) => fromText(edited.replaceAll('\n', '\r\n')), isEscaped: false };
  return { text: show(value), toBytes: typed, isEscaped: true };
}

/**
 * Shows the difference and saves. After another's change it shows the difference to that, and asks again.
 * @param {Place['store']} store @param {string} key @param {Pair | null} before @param {string} value
 */
export function save(store, key, before, value) {
  const preview = h('div');
  const change = () => ({ key, before, value, lease: before?.lease, ttl: before?.ttl });
  const describe = () => fill(preview, diff(before?.value ?? null, value), commands(...store.changeCommands([change()])));
  const act = async () => {
    if ((await store.apply([change()]))[0]) return toast(t('Saved'));
    before = await store.get(key);
    describe();
    if (!before) throw new Error(t('Not saved: this key no longer exists. Save again to recreate it without an expiry.'));
    throw new Error(t('Not saved: another client has modified this key. The diff now compares with the current value. Save again to overwrite it.'));
  };
  describe();
  return ask({ title: t('Save this change?'), content: [preview], action: t('Save'), act });
}

/** @param {Place} place @param {string} prefix */
export async function create({ store, href, refresh }, prefix) {
  const [key, value, id] = [input({ value: show(prefix), required: true }), editor('', t('Value')), href({ path: prefix })];
  value.value = drafts.get(id)?.text ?? '';
  value.addEventListener('input', () => drafts.set(id, { text: value.value, before: null }));
  const act = async () => {
    const [isMade] = await store.apply([{ key: typed(key.value), before: null, value: fromText(value.value) }]);
    if (!isMade) throw new Error(t('This key already exists.'));
  };
  const closed = ask({ title: t('New key'), content: [field(t('Name'), key), field(t('Value'), value)], action: t('Create'), act });
  key.setSelectionRange(key.value.length, key.value.length);
  const isMade = await closed;
  if (isMade || !value.value) drafts.delete(id);
  if (isMade) refresh({ key: store.clean(typed(key.value)) });
}

/** @param {string} value */
function viewer(value) {
  const [formats, text] = [formatsOf(value), h('pre', { class: 'value', tabindex: 0 })];
  const names = { text: t('Text'), json: 'JSON', yaml: 'YAML', hex: t('Hex'), kubernetes: 'Kubernetes' };
  const choose = (/** @type {number} */ chosen) => {
    fill(text, render(value, formats[chosen]));
    buttons.forEach((one, at) => { one.ariaPressed = String(at === chosen); });
  };
  const buttons = formats.map((format, at) => button(names[format], () => choose(at), 'quiet'));
  choose(0);
  const tools = h('div', { class: 'head' }, h('div', { class: 'row tight' }, buttons), button(t('Download'), () => download('value', [toArray(value)]), 'quiet'));
  if (!value) return [empty(t('The value is empty.'))];
  return [tools, text, value.length > SHOWN_BYTES && note(t('Showing only the beginning of {0}. Download the value to see all of it.', size(value.length)))];
}

/** @param {Pair} pair @param {boolean} isV2 */
function facts({ value, created, modified, version, lease, ttl }, isV2) {
  const object = kubernetes(value);
  /** @type {[string, import('../dom.js').Child][]} */
  const all = [
    [t('Kind'), object?.kind], [t('Name'), object?.name], [t('Namespace'), object?.namespace], [t('Size'), size(value.length)], [t('Version'), !!version && number(version)],
    [isV2 ? t('Changed at index') : t('Changed at revision'), String(modified)], [t('Created at'), String(created)],
    [t('Lease'), lease && h('a', { href: link('leases', { id: lease }) }, BigInt(lease).toString(16))], [t('Expires in'), !!ttl && duration(ttl)],
  ];
  return h('dl', { class: 'facts small' }, all.map(([label, fact]) => fact && h('div', {}, h('dt', {}, label), h('dd', {}, fact))));
}

/** @param {Place} place @param {Pair | null} pair @param {string} key */
function editing({ store, href, refresh }, pair, key) {
  const id = href({ key });
  const draft = drafts.get(id);
  const before = draft ? draft.before : pair;
  const { text, toBytes, isEscaped } = coding(before?.value ?? '');
  const area = editor(draft?.text ?? text, t('Value'));
  area.addEventListener('input', () => drafts.set(id, { text: area.value, before }));
  const end = () => (drafts.delete(id), refresh());
  const review = button(t('Review and save'), async () => (await save(store, key, before, toBytes(area.value))) && end(), 'primary');
  area.addEventListener('keydown', (event) => event.key === 'Enter' && (event.ctrlKey || event.metaKey) && review.click());
  return [isEscaped && note(t('This value is not plain text. \\xNN represents a byte, and \\\\ a backslash.')), area, h('div', { class: 'row end' }, button(t('Discard'), end), review)];
}

/** @param {Place} place @param {string} key @param {string} [tab] */
export async function key(place, key, tab) {
  const { store, href, title, refresh } = place;
  const [pair, isV2, body] = [await store.get(key), store instanceof V2, h('div', { class: 'stack' })];
  const [entries, present] = [[{ key, isFolder: false }], new V3(store.separator)];
  const parent = store.separator && key.includes(store.separator) ? key.slice(0, key.lastIndexOf(store.separator) + store.separator.length) : '';
  const leave = () => refresh({ path: store.mayRead(parent, true) ? parent : '' });
  const edit = () => {
    fill(body, editing(place, pair, key));
    changers.forEach((changer) => changer && changer.remove());
    body.querySelector('textarea')?.focus();
  };
  /** @param {string} value */
  const restore = async (value) => (await save(present, key, await present.get(key), value)) && refresh({ key, revision: undefined });
  const mayRestore = !isV2 && present.mayWrite(key);

  if (tab === 'history' && !isV2) fill(body, await history(place, key, pair, mayRestore ? restore : null));
  else if (drafts.has(href({ key }))) fill(body, editing(place, pair, key));
  else if (pair) fill(body, facts(pair, isV2), viewer(pair.value), commands(...store.readCommands(key, false)));
  else fill(body, otherApiNotice(store, key, false), empty(t('Key not found.'), !isV2 && t('If it was deleted, you may find it in the history.')));
  const changers = pair && store.mayWrite(key) && !drafts.has(href({ key })) ? [
    button(t('Duplicate'), async () => (await copy(store, entries, key, false)) && refresh()),
    button(t('Rename'), async () => (await copy(store, entries, key, true)) && leave()),
    button(t('Delete'), async () => (await remove(store, entries)) && leave()),
    tab !== 'history' && button(t('Edit'), edit, 'primary'),
  ] : [];
  const actions = [
    h('a', { class: 'button', href: link('live', { api: isV2 ? 'v2' : undefined, key }) }, t('Watch')),
    ...changers,
    pair && store.revision > 0 && mayRestore && button(t('Restore'), () => restore(pair.value), 'primary'),
  ];
  const tabTo = (/** @type {string | undefined} */ to, /** @type {string} */ text) => h('a', { href: href({ key, tab: to }), 'aria-current': to === tab && 'page' }, text);
  return card(title(key, false), actions, !isV2 && h('div', { class: 'tabs' }, tabTo(undefined, t('Value')), tabTo('history', t('History'))), body);
}
