// Actions on many keys. Each shows what it would do, and leaves alone what has changed since.

import { show, typed } from './bytes.js';
import { commands } from './commands.js';
import { diff } from './diff.js';
import { ask, badge, download, field, fill, h, input, name, note, select, toast } from './dom.js';
import { t } from './i18n.js';
import { V2 } from './stores.js';
import { WRITERS, parse } from './transfer.js';

/** @typedef {import('./stores.js').Store} Store */
/** @typedef {import('./stores.js').Entry} Entry */
/** @typedef {import('./stores.js').Change} Change */
/** @typedef {import('./stores.js').Pair} Pair */

/** What the browser holds for one action. */
const KEYS_MAX = 100_000;
const BYTES_MAX = 200e6;
const LISTED = 100;

const tooMuch = () => new Error(t('The selection exceeds the browser limit of {0} keys or 200 MB. Select smaller folders or use etcdctl.', KEYS_MAX));

/** @param {Store} store @param {Entry[]} entries @param {HTMLElement} progress @param {AbortSignal} signal */
async function read(store, entries, progress, signal) {
  /** @type {Pair[]} */
  const pairs = [];
  let bytes = 0;
  for (const { key, isFolder } of entries) {
    for await (const pair of isFolder ? store.all(key, signal) : [await store.get(key)]) {
      if (!pair) continue;
      bytes += pair.key.length + pair.value.length;
      if (pairs.push(pair) > KEYS_MAX || bytes > BYTES_MAX) throw tooMuch();
      if (pairs.length % 100 === 0) fill(progress, t('{0} key read|{0} keys read', pairs.length));
    }
  }
  return pairs;
}

/** @param {HTMLElement[]} items @param {number} count */
const list = (items, count) => h('ul', { class: 'preview', tabindex: 0 }, items, count > items.length && h('li', {}, t('… and {0} more', count - items.length)));

/** @param {string} text */
const warning = (text) => h('p', { class: 'problem warn' }, text);

/** @param {Store} store @param {Entry[]} entries */
const isV2Folder = (store, entries) => store instanceof V2 && entries.some((entry) => entry.isFolder);

/** @param {string[]} keys */
async function tellSkipped(keys) {
  const content = [note(t('These keys changed after the preview and were skipped.')), list(keys.slice(0, LISTED).map((key) => h('li', {}, name(key))), keys.length)];
  await (keys.length ? ask({ title: t('Some keys were skipped'), content }) : toast(t('Done')));
}

/** @param {Store} store @param {string} title @param {Change[]} all */
async function review(store, title, all) {
  const changes = all.filter(({ before, value, source }) => source || before?.value !== value);
  if (!changes.length) return ask({ title, content: [note(t('Nothing would change.'))] });
  const replaced = changes.filter(({ before }) => before).length;
  const item = (/** @type {Change} */ { key, before, value, source }) => {
    const head = [before ? badge(t('replaced'), 'warn') : badge(t('new'), 'good'), ' ', source && name(source.key), source && ' → ', name(key)];
    if (!before) return h('li', {}, head);
    const details = h('details', {}, h('summary', {}, head));
    details.addEventListener('toggle', () => details.append(diff(before.value, value)), { once: true });
    return h('li', {}, details);
  };
  const progress = h('progress', { max: changes.length, value: 0, 'aria-label': t('Progress') });
  /** @type {string[]} */
  const skipped = [];
  let done = 0;
  const act = async (/** @type {AbortSignal} */ signal) => {
    while (done < changes.length) {
      signal.throwIfAborted();
      for (const isMade of await store.apply(changes.slice(done, done + LISTED))) {
        if (!isMade) skipped.push(changes[done].key);
        progress.value = ++done;
      }
    }
  };
  const summary = note(t('{0} new, {1} replaced, {2} unchanged.', changes.length - replaced, replaced, all.length - changes.length));
  const emptied = changes.filter(({ before, value }) => before && !value).length;
  const content = [summary, emptied > 0 && warning(t('{0} value would become empty.|{0} values would become empty.', emptied)), list(changes.slice(0, LISTED).map(item), changes.length), commands(...store.changeCommands(changes)), progress];
  if (await ask({ title, content, action: title, act })) await tellSkipped(skipped);
  else if (done) toast(t('Stopped after {0} of {1} keys.', done, changes.length));
  return done > 0;
}

/** Adds what the keys are now. @param {Store} store @param {Omit<Change, 'before'>[]} wanted @param {HTMLElement} progress @param {AbortSignal} signal */
async function compared(store, wanted, progress, signal) {
  /** @type {Change[]} */
  const changes = [];
  let bytes = 0;
  for (let at = 0; at < wanted.length; at += 16) {
    signal.throwIfAborted();
    const part = await Promise.all(wanted.slice(at, at + 16).map(async (change) => ({ ...change, before: await store.get(change.key) })));
    bytes += part.reduce((sum, { before }) => sum + (before?.value.length ?? 0), 0);
    if (bytes > BYTES_MAX) throw tooMuch();
    fill(progress, t('{0} of {1} keys compared', changes.push(...part), wanted.length));
  }
  return changes;
}

/** @param {Store} store @param {Entry[]} entries @returns {Promise<boolean>} whether something may have changed */
export async function remove(store, entries) {
  const looked = await Promise.all(entries.map(async (entry) => {
    if (entry.isFolder) return { ...entry, ...(await store.count(entry.key)), before: null };
    const before = await store.get(entry.key);
    return { ...entry, count: before ? 1 : 0, revision: 0, first: before ? [entry.key] : [], before };
  }));
  const count = looked.reduce((sum, one) => sum + one.count, 0);
  const first = looked.flatMap((one) => one.first).slice(0, LISTED);
  const lines = entries.map(({ key, isFolder }) => store.removeCommands(key, isFolder));
  const scripts = lines[0].map((_, at) => (lines.every((line) => line[at]) ? lines.map((line) => line[at]).join('\n') : null));
  /** @type {string[]} */
  const skipped = [];
  const act = async (/** @type {AbortSignal} */ signal) => {
    for (; looked.length; looked.shift()) {
      signal.throwIfAborted();
      const [{ key, isFolder, revision, before }] = looked;
      const isMade = isFolder ? await store.removeFolder(key, revision) : !before || (await store.apply([{ key, before, value: null }]))[0];
      if (!isMade) skipped.push(key);
    }
  };
  const hidden = isV2Folder(store, entries) && warning(t('Hidden keys, whose names begin with _, are deleted too. The v2 API cannot list them.'));
  const title = t('Delete {0} key|Delete {0} keys', count);
  const isDone = await ask({ title, content: [list(first.map((key) => h('li', {}, name(key))), count), hidden, commands(...scripts)], action: title, isDangerous: true, act });
  if (isDone) await tellSkipped(skipped);
  else if (looked.length < entries.length) toast(t('Stopped after {0} of {1} keys.', count - looked.reduce((sum, one) => sum + one.count, 0), count));
  return looked.length < entries.length;
}

/**
 * Copies or renames entries: their beginning `from` is replaced by what the user types. Leases and TTLs stay.
 * @param {Store} store @param {Entry[]} entries @param {string} from @param {boolean} isMove
 */
export async function copy(store, entries, from, isMove) {
  const [title, to, progress] = [isMove ? t('Rename') : t('Duplicate'), input({ value: show(from), required: true }), note()];
  /** @type {Change[]} */
  let changes = [];
  const act = async (/** @type {AbortSignal} */ signal) => {
    let target = typed(to.value);
    const isOneKey = entries[0].key === from && !entries[0].isFolder;
    if (!isOneKey && from.endsWith(store.separator) && !target.endsWith(store.separator)) target += store.separator;
    target = store.clean(target);
    const pairs = await read(store, entries, progress, signal);
    const wanted = pairs.map((pair) => ({ ...pair, key: target + pair.key.slice(from.length), source: isMove ? pair : undefined }));
    const sources = new Set(pairs.map((pair) => pair.key));
    if (wanted.some(({ key }) => sources.has(key))) throw new Error(t('The new names overlap the old ones. Choose another name.'));
    changes = await compared(store, wanted, progress, signal);
  };
  const partly = isV2Folder(store, entries) && warning(t('Only keys are included. Directories, their TTLs and hidden keys stay in place.'));
  return (await ask({ title, content: [field(t('New name'), to), partly, progress], action: t('Preview'), act })) && review(store, title, changes);
}

/** @param {Store} store @param {Entry[]} entries */
export async function exportKeys(store, entries) {
  const counts = await Promise.all(entries.map(async ({ key, isFolder }) => (isFolder ? (await store.count(key)).count : 1)));
  const [kind, progress] = [select([['json', t('JSON (can be imported)')], ['csv', t('CSV (for spreadsheets)')]]), note()];
  const act = async (/** @type {AbortSignal} */ signal) => {
    const { head, line, tail } = WRITERS[kind.value];
    download(`keys.${kind.value}`, [head, ...(await read(store, entries, progress, signal)).map(line), tail]);
  };
  const title = t('Export {0} key|Export {0} keys', counts.reduce((sum, count) => sum + count, 0));
  const command = entries.length === 1 && commands(...store.readCommands(entries[0].key, entries[0].isFolder));
  await ask({ title, content: [field(t('Format'), kind), command, progress], action: t('Export'), act });
  return false;
}

/** @param {Store} store */
export async function importKeys(store) {
  const [file, before, progress] = [input({ type: 'file', required: true }), input(), note()];
  /** @type {Change[]} */
  let changes = [];
  const act = async (/** @type {AbortSignal} */ signal) => {
    const chosen = /** @type {FileList} */ (file.files)[0];
    if (chosen.size > 1.5 * BYTES_MAX) throw tooMuch();
    const items = parse(new Uint8Array(await chosen.arrayBuffer()));
    if (items.length > KEYS_MAX) throw tooMuch();
    const plain = await compared(store, items.map(({ key, value }) => ({ key: typed(before.value) + key, value })), progress, signal);
    changes = plain.map((change) => ({ ...change, lease: change.before?.lease, ttl: change.before?.ttl }));
  };
  const content = [note(t('Choose a console export, the output of "etcdctl get -w json", or a JSON object that maps keys to strings.')), field(t('File'), file), field(t('Key prefix to add'), before), progress];
  return (await ask({ title: t('Import'), content, action: t('Preview'), act })) && review(store, t('Import'), changes);
}
