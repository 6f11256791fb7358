// Actions on many keys. Each shows what it would do, and leaves alone what has changed since.

import { fromText, show, typed } from './bytes.js';
import { backupsFlag, backupsNote, commands, quorate, quote } from './commands.js';
import { diff } from './diff.js';
import { ask, badge, download, field, fill, h, input, name, note, select, toast } from './dom.js';
import { t } from './i18n.js';
import { V2, V3, timeToLive } from './stores.js';
import { regression } from './syntax.js';
import { WRITERS, parse } from './transfer.js';

/** @typedef {import('./stores.js').Store} Store */
/** @typedef {import('./stores.js').Entry} Entry */
/** @typedef {import('./stores.js').Change} Change */
/** @typedef {import('./stores.js').Pair} Pair */

/** What the browser holds for one action. */
const KEYS_MAX = 100_000;
const BYTES_MAX = 200e6;
const LISTED = 100;
/** A preview shows this many diffs or syntax errors without a click. */
const OPENED = 5;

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

/** Lists the keys that an action leaves alone. @param {string} text @param {{ key: string }[]} pairs */
const untouched = (text, pairs) => pairs.length > 0 && h('details', {}, h('summary', {}, text), list(pairs.slice(0, LISTED).map(({ key }) => h('li', {}, name(key))), pairs.length));

/** @param {Pair | null} pair */
const expires = (pair) => !!(pair?.lease || pair?.ttl);

/** @param {{ key: string }[]} pairs */
const leasedKeys = (pairs) => untouched(t('{0} key is skipped because it has a lease or TTL.|{0} keys are skipped because they have a lease or TTL.', pairs.length), pairs);

/** @param {Pair} before @returns {Change} */
const deletion = (before) => ({ key: before.key, before, value: null });

/** @param {Change} change */
function kindOf({ before, value }) {
  if (value === null) return badge(t('deleted'), 'bad');
  return before ? badge(t('replaced'), 'warn') : badge(t('new'), 'good');
}

/**
 * @param {Store} store @param {string} title @param {Change[]} all
 * @param {{ notes?: import('./dom.js').Child[], command?: string | null }} extras
 */
async function review(store, title, all, { notes = [], command } = {}) {
  const changes = all.filter(({ before, value, lease, source }) => source || before?.value !== value || before.lease !== lease);
  if (!changes.length) return ask({ title, content: [note(t('Nothing would change.')), notes] });
  const deleted = changes.filter(({ value }) => value === null).length;
  const created = changes.filter(({ before }) => !before).length;
  const broken = changes.flatMap(({ key, before, value }) => {
    const problem = before && value && regression(key, before.value, value);
    return problem ? `${show(key)}: ${problem}` : [];
  });

  const item = (/** @type {Change} */ change) => {
    const { key, before, value, lease, source } = change;
    const head = [kindOf(change), ' ', source && name(source.key), source && ' → ', name(key), ' ', lease && badge(t('expires'))];
    const details = h('details', { open: changes.length <= OPENED }, h('summary', {}, head));
    details.addEventListener('toggle', () => details.append(diff(before?.value ?? null, value)), { once: true });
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
  const emptied = changes.filter(({ before, value }) => before?.value && value === '').length;
  const content = [
    note(t('{0} new, {1} replaced, {2} deleted, {3} unchanged.', created, changes.length - created - deleted, deleted, all.length - changes.length)),
    emptied > 0 && warning(t('{0} value would become empty.|{0} values would become empty.', emptied)),
    broken.slice(0, OPENED).map(warning),
    broken.length > OPENED && warning(t('… and {0} more', broken.length - OPENED)),
    list(changes.slice(0, LISTED).map(item), changes.length),
    notes,
    store.batch(changes).length < changes.length && note(t('This takes several transactions, so clients may see a partial result.')),
    commands(...(command ? [command] : store.changeCommands(changes))),
    progress,
  ];
  if (await ask({ title, content, action: title, isDangerous: deleted > 0, act })) await tellSkipped(skipped);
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

/**
 * Reverts entries to a revision, by the rules of `quorate backup undo`.
 * @param {V3} store of the latest revision @param {Entry[]} entries @param {number} suggested 0 for none
 */
export async function rollBack(store, entries, suggested) {
  const revision = input({ type: 'number', min: 1, required: true, value: suggested || undefined });
  const keepsNew = input({ type: 'checkbox' });
  const progress = h('div', { class: 'note' });
  const command = (from = '') => {
    const selection = entries.map(({ key, isFolder }) => (key ? `--${isFolder ? 'prefix' : 'exact-key'}=${quote(key)}` : '--all-keys'));
    const flags = [...selection, `--revision=${revision.valueAsNumber}`, ...(keepsNew.checked ? ['--keep-new'] : [])];
    return entries.some(({ key }) => key.includes('\0')) ? null : quorate(`backup undo ${flags.join(' ')}${from}`);
  };

  /** @type {Change[]} */
  let changes = [];
  /** @type {Pair[]} */
  let expired = [];
  const act = async (/** @type {AbortSignal} */ signal) => {
    fill(progress);
    const past = await read(new V3(store.separator, revision.valueAsNumber), entries, progress, signal).catch(async (error) => {
      if (error.message.includes('has been compacted')) fill(progress, t('With backups, the command also reaches compacted revisions.'), commands(command(await backupsFlag(signal))), backupsNote());
      throw error;
    });
    const present = new Map((await read(store, entries, progress, signal)).map((pair) => [pair.key, pair]));

    // A key that came back without its lease would never expire.
    const ended = new Set();
    for (const lease of new Set(past.filter(({ key, lease }) => lease !== present.get(key)?.lease).map(({ lease }) => lease))) {
      if (lease && (await timeToLive(lease, signal)) < 0) ended.add(lease);
    }
    expired = past.filter(({ lease }) => ended.has(lease));

    const reverted = past.filter(({ lease }) => !ended.has(lease)).map(({ key, value, lease }) => ({ key, value, lease, before: present.get(key) ?? null }));
    for (const { key } of past) present.delete(key);
    changes = [...reverted, ...(keepsNew.checked ? [] : [...present.values()].map(deletion))];
  };

  const content = [field(t('Revision'), revision), h('label', { class: 'row' }, keepsNew, t('Keep keys that were created later')), progress];
  if (!(await ask({ title: t('Roll back'), content, action: t('Preview'), act }))) return false;
  const notes = [untouched(t('{0} key is skipped because its lease has ended.|{0} keys are skipped because their leases have ended.', expired.length), expired)];
  return review(store, t('Roll back'), changes, { notes, command: command() });
}

/** @param {string} command @param {string} prefix @param {string} file */
const keysCommand = (command, prefix, file) => quorate(`keys ${command}${prefix.endsWith('/') ? '' : ' --exact-prefix'}`, prefix, file);

/** A drain belongs to the running service, not to its configuration. @param {Pair} pair */
const isDrainMarker = ({ key, value }) => key.endsWith('@drained') && /^\s*\{\s*"Drained"\s*:/.test(value);

/** @param {Pair[]} pairs */
const drainMarkers = (pairs) => untouched(t('{0} key is skipped because it marks a drained instance.|{0} keys are skipped because they mark drained instances.', pairs.length), pairs);

/** @param {Store} store @param {Entry[]} entries @param {string} prefix of the folder that contains them */
export async function exportKeys(store, entries, prefix) {
  const counts = await Promise.all(entries.map(async ({ key, isFolder }) => (isFolder ? (await store.count(key)).count : 1)));
  const kind = select([['json', t('JSON (readable, with names relative to this folder)')], ['etcdctl', t('JSON of etcdctl (base64, with full names)')], ['csv', t('CSV (for spreadsheets)')]]);
  const progress = note();
  const command = h('div');
  const describe = () => {
    const [{ key, isFolder }] = entries;
    const isWholeFolder = store instanceof V3 && !store.revision && isFolder && key === prefix;
    const lines = kind.value === 'json' && isWholeFolder ? [keysCommand('export', prefix, 'keys.json')] : store.readCommands(key, isFolder);
    fill(command, entries.length === 1 && commands(...lines));
  };
  kind.addEventListener('change', describe);
  describe();

  /** @type {Pair[]} */
  let omitted = [];
  /** @type {Pair[]} */
  let markers = [];
  const act = async (/** @type {AbortSignal} */ signal) => {
    let pairs = await read(store, entries, progress, signal);
    if (kind.value === 'json') {
      omitted = pairs.filter(expires);
      markers = pairs.filter(isDrainMarker);
      pairs = pairs.filter((pair) => !expires(pair) && !isDrainMarker(pair)).map((pair) => ({ ...pair, key: pair.key.slice(prefix.length) }));
    }
    download(kind.value === 'csv' ? 'keys.csv' : 'keys.json', WRITERS[kind.value](pairs));
  };
  const title = t('Export {0} key|Export {0} keys', counts.reduce((sum, count) => sum + count, 0));
  await ask({ title, content: [field(t('Format'), kind), command, progress], action: t('Export'), act });
  if (omitted.length || markers.length) await ask({ title: t('Some keys were skipped'), content: [leasedKeys(omitted), drainMarkers(markers), note(t('The other formats include such keys.'))] });
  return false;
}

/**
 * Compares the items of a file with the keys below `prefix`. Keys that expire belong to their clients, and are left alone.
 * @param {Store} store @param {import('./transfer.js').Item[]} items @param {string} prefix @param {boolean} prunes
 * @param {HTMLElement} progress @param {AbortSignal} signal
 */
async function planImport(store, items, prefix, prunes, progress, signal) {
  const wanted = items.map(({ key, value }) => ({ key: store.clean(prefix + key), value }));
  if (wanted.some(({ key }) => !key)) throw new Error(t('The file has an empty name, which needs a prefix to import into.'));
  const all = await compared(store, wanted, progress, signal);
  const leased = all.filter(({ before }) => expires(before));
  const changes = all.filter(({ before }) => !expires(before));
  const shared = all.filter(({ before }) => before).length;

  // Counting suffices here, so a small file can be imported into a folder of any size.
  if (!prunes) {
    const others = prefix && store.mayRead(prefix, true) ? (await store.count(prefix)).count - shared : 0;
    return { changes, notes: [leasedKeys(leased), others > 0 && note(t('{0} key under this prefix is not in the file, and stays.|{0} keys under this prefix are not in the file, and stay.', others))] };
  }

  const names = new Set(wanted.map(({ key }) => key));
  const lacking = (await read(store, [{ key: prefix, isFolder: true }], progress, signal)).filter(({ key }) => !names.has(key));
  const markers = lacking.filter(isDrainMarker);
  const others = lacking.filter((pair) => !isDrainMarker(pair));
  const surplus = others.filter((pair) => !expires(pair));
  if (surplus.length && !changes.some(({ before }) => before)) throw new Error(t('The file has none of the keys under this prefix, so all of them would be deleted. Check the file and the prefixes.'));
  return { changes: [...changes, ...surplus.map(deletion)], notes: [leasedKeys([...leased, ...others.filter(expires)]), drainMarkers(markers)] };
}

/** @param {Store} store @param {string} folder */
export async function importKeys(store, folder) {
  const file = input({ type: 'file', required: true });
  const target = input({ value: show(folder) });
  const removed = input();
  const prunes = input({ type: 'checkbox' });
  const progress = note();
  const chosen = () => /** @type {FileList} */ (file.files)[0];

  const open = async () => {
    if (chosen().size > 1.5 * BYTES_MAX) throw tooMuch();
    const parsed = parse(new Uint8Array(await chosen().arrayBuffer()));
    if (parsed.items.length > KEYS_MAX) throw tooMuch();
    if (!parsed.items.length) throw new Error(t('The file contains no keys.'));

    // Full names return to where they came from, unless the user has entered a prefix.
    if (target.value === target.defaultValue && removed.value === removed.defaultValue) {
      const isInFolder = parsed.items.every(({ key }) => key.startsWith(folder));
      // Other tools write full names into a flat object too.
      const isFull = parsed.hasFullNames || folder.startsWith('/');
      target.value = target.defaultValue = parsed.hasFullNames && !isInFolder ? '' : show(folder);
      removed.value = removed.defaultValue = isFull && isInFolder ? show(folder) : '';
    }
    return parsed;
  };
  /** @type {ReturnType<typeof open>} */
  let opened;
  // The preview reports the error.
  file.addEventListener('change', () => (opened = open()).catch(() => {}));

  let next = async () => false;
  const act = async (/** @type {AbortSignal} */ signal) => {
    fill(progress);
    const { items, hasFullNames } = await opened;
    const [prefix, old] = [target.value, removed.value].map(typed);
    const outside = items.find(({ key }) => !key.startsWith(old));
    if (outside) throw new Error(t('{0} does not begin with the prefix to remove.', show(outside.key)));
    // Pruning `/app` would also delete `/apple`.
    if (prunes.checked && !(prefix && prefix.endsWith(store.separator))) throw new Error(t('To delete keys, import into a prefix that ends with the separator.'));

    const { changes, notes } = await planImport(store, items.map(({ key, value }) => ({ key: key.slice(old.length), value })), prefix, prunes.checked, progress, signal);
    const hasCommand = store instanceof V3 && old === (hasFullNames ? prefix : '') && chosen().name.endsWith('.json');
    const command = hasCommand ? keysCommand(`import${prunes.checked ? ' --prune' : ''}`, prefix, fromText(chosen().name)) : null;
    next = () => review(store, t('Import'), changes, { notes, command });
  };
  const content = [
    note(t('Choose a JSON file from the console, "quorate keys export" or "etcdctl get -w json".')),
    field(t('File'), file), field(t('Import into'), target), field(t('Prefix to remove from the names'), removed),
    h('label', { class: 'row' }, prunes, t('Delete keys that are not imported')), progress,
  ];
  return (await ask({ title: t('Import'), content, action: t('Preview'), act })) && next();
}
