// Deletes, copies and exports many keys.

import { show, typed } from './bytes.js';
import { commands, quorate } from './commands.js';
import { ask } from './dialog.js';
import { download, field, fill, h, input, list, name, note, select, toast, warning } from './dom.js';
import { t } from './i18n.js';
import { review, tellSkipped } from './review.js';
import { V2, V3, expires, mayBeAltered } from './stores.js';
import { WRITERS } from './transfer.js';

/** @typedef {import('./stores.js').Store} Store */
/** @typedef {import('./stores.js').Entry} Entry */
/** @typedef {import('./stores.js').Change} Change */
/** @typedef {import('./stores.js').Pair} Pair */
/** @typedef {import('./stores.js').Skipped} Skipped */

/** What the browser holds for one action. */
const KEYS_MAX = 100_000;
const BYTES_MAX = 200e6;
/** The names that a deletion reads of each folder. */
const LISTED = 1000;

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

/** @param {Store} store @param {Entry[]} entries */
const isV2Folder = (store, entries) => store instanceof V2 && entries.some((entry) => entry.isFolder);

/** Adds what the keys are now. @param {Store} store @param {Change[]} wanted @param {HTMLElement} progress @param {AbortSignal} signal */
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
    if (entry.isFolder) return { ...entry, ...(await store.count(entry.key, LISTED)), before: null };
    const before = await store.get(entry.key);
    return { ...entry, count: before ? 1 : 0, revision: 0, first: before ? [entry.key] : [], before };
  }));
  const count = looked.reduce((sum, one) => sum + one.count, 0);
  const first = looked.flatMap((one) => one.first);
  const lines = entries.map(({ key, isFolder }) => store.removeCommands(key, isFolder));
  const scripts = lines[0].map((_, at) => (lines.every((line) => line[at]) ? lines.map((line) => line[at]).join('\n') : null));
  /** @type {Skipped[]} */
  const skipped = [];
  const act = async (/** @type {AbortSignal} */ signal) => {
    for (; looked.length; looked.shift()) {
      signal.throwIfAborted();
      const [{ key, isFolder, revision, before }] = looked;
      if (!isFolder) skipped.push(...(await store.apply([{ key, before, value: null }])).skipped);
      else if (!(await store.removeFolder(key, revision))) skipped.push({ key, reason: 'folder-modified' });
    }
  };
  const hidden = isV2Folder(store, entries) && warning(t('Hidden keys, whose names begin with _, are deleted too. The v2 API cannot list them.'));
  const title = t('Delete {0} key|Delete {0} keys', count);
  const isDone = await ask({ title, content: [list(first, name), looked.some((one) => one.first.length === LISTED) && note(t('Only the first {0} names of each folder are listed.', LISTED)), hidden, commands(...scripts)], action: title, isDangerous: true, act });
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
    const wanted = pairs.map((pair) => ({ key: target + pair.key.slice(from.length), before: null, value: pair.value, lease: pair.lease, ttl: pair.ttl, origin: pair.key, source: isMove ? pair : undefined }));
    const sources = new Set(pairs.map((pair) => pair.key));
    if (wanted.some(({ key }) => sources.has(key))) throw new Error(t('The new names overlap the old ones. Choose another name.'));
    changes = await compared(store, await store.foresee(wanted), progress, signal);
  };
  const partly = isV2Folder(store, entries) && warning(t('Only keys are included. Directories, their TTLs and hidden keys stay in place.'));
  if (!(await ask({ title, content: [field(t('New name'), to), partly, progress], action: t('Preview'), act }))) return false;
  const needed = changes.filter(({ before, value, lease, ttl, source }) => source || before?.value !== value || before.lease !== lease || ttl || before.ttl);
  return review(store, title, { changes: needed, mode: 'skip-rejected', unchanged: changes.length - needed.length });
}

/** A drain belongs to the running service, not to its configuration. @param {Pair} pair */
const isDrainMarker = ({ key, value }) => key.endsWith('@drained') && /^\s*\{\s*"Drained"\s*:/.test(value);

/** @param {Store} store @param {Entry[]} entries @param {string} prefix of the folder that contains them */
export async function exportKeys(store, entries, prefix) {
  const counts = await Promise.all(entries.map(async ({ key, isFolder }) => (isFolder ? (await store.count(key)).count : 1)));
  const kind = select([['json', t('JSON (readable, with names relative to this folder)')], ['etcdctl', t('JSON of etcdctl (base64, with full names)')], ['csv', t('CSV (for spreadsheets)')]]);
  const progress = note();
  const command = h('div');
  const describe = () => {
    const [{ key, isFolder }] = entries;
    const isWholeFolder = store instanceof V3 && !store.revision && isFolder && key === prefix;
    const lines = kind.value === 'json' && isWholeFolder ? [quorate(`keys export${prefix.endsWith('/') ? '' : ' --exact-prefix'}`, prefix, 'keys.json')] : store.readCommands(key, isFolder);
    fill(command, entries.length === 1 && commands(...lines));
  };
  kind.addEventListener('change', describe);
  describe();

  /** A file has no altered value, and no key that an import would make permanent. @param {Pair} pair */
  const omission = (pair) => {
    if (store instanceof V2 && mayBeAltered(pair.value)) return 'binary';
    if (kind.value === 'json' && isDrainMarker(pair)) return 'drain-marker';
    return kind.value !== 'csv' && expires(pair) && !(kind.value === 'etcdctl' && pair.lease) ? 'leased' : '';
  };
  /** @type {Skipped[]} */
  let skipped = [];
  const act = async (/** @type {AbortSignal} */ signal) => {
    const all = await read(store, entries, progress, signal);
    skipped = all.filter(omission).map((pair) => ({ key: pair.key, reason: omission(pair) }));
    const pairs = all.filter((pair) => !omission(pair)).map((pair) => ({ ...pair, key: pair.key.slice(kind.value === 'json' ? prefix.length : 0) }));
    download(kind.value === 'csv' ? 'keys.csv' : 'keys.json', WRITERS[kind.value](pairs));
  };
  const title = t('Export {0} key|Export {0} keys', counts.reduce((sum, count) => sum + count, 0));
  await ask({ title, content: [field(t('Format'), kind), command, progress], action: t('Export'), act });
  if (skipped.length) await tellSkipped(skipped);
  return false;
}
