// Imports and rollbacks. The server plans them with the code of `keys import` and `backup undo`.

import { call } from './api.js';
import { fromArray, fromText, show, typed } from './bytes.js';
import { backupsFlag, backupsNote, commands, quorate, quote } from './commands.js';
import { ask } from './dialog.js';
import { field, fill, h, input, note } from './dom.js';
import { isRefusal } from './errors.js';
import { t } from './i18n.js';
import { review } from './review.js';
import { V2, V3, expires, skippedOf } from './stores.js';

/** @typedef {{ key: string, isFolder: boolean }} Selected */
/** @typedef {{ key: string, value: string, lease?: string }} Past */

/** The server compares all selected keys before it responds. */
const PREVIEW_MS = 300_000;
/** The server accepts less. This keeps a wrong file from filling the browser's memory. */
const FILE_BYTES_MAX = 100e6;

/**
 * @param {'import' | 'undo'} path @param {object} request @param {AbortSignal} [signal]
 * @returns {Promise<import('./review.js').Plan & { kept: number, refusal: string | null }>}
 */
async function preview(path, request, signal) {
  const plan = await call(path, { method: 'POST', body: JSON.stringify(request), signal, silenceMs: PREVIEW_MS });
  const changes = plan.changes.map((/** @type {any} */ { key, before, value, lease }) =>
    ({ key: atob(key), before: before && { ...before, value: atob(before.value) }, value: value && atob(value), lease }));
  return { ...plan, changes, skipped: skippedOf(plan.skipped) };
}

/** @param {Past & { modified?: number }} pair */
const encoded = ({ key, value, modified, lease }) => ({ key: btoa(key), value: btoa(value), modified, lease });

/** @param {Selected[]} selection */
const selected = (selection) => selection.map(({ key, isFolder }) => ({ key: btoa(key), prefix: isFolder }));

/** @param {Selected[]} selection @param {number} revision @param {string} flags each after a space */
function undoCommand(selection, revision, flags) {
  const keys = selection.map(({ key, isFolder }) => (key ? `--${isFolder ? 'prefix' : 'exact-key'}=${quote(key)}` : '--all-keys'));
  return selection.some(({ key }) => key.includes('\0')) ? null : quorate(`backup undo ${keys.join(' ')} --revision=${revision}${flags}`);
}

/**
 * Returns keys to a revision.
 * @param {string} title @param {Selected[]} selection @param {number} revision
 * @param {{ past?: Past[], onlyNext?: boolean, from?: string, notes?: import('./dom.js').Child[] }} options
 *   `past` has the keys at that revision, which may then be compacted. `onlyNext` narrows the selection to the keys that the following revision has changed.
 */
export async function undo(title, selection, revision, { past, onlyNext, from = '', notes } = {}) {
  const plan = await preview('undo', { selection: selected(selection), revision, past: past?.map(encoded), onlyNext });
  return review(new V3(), title, plan, { notes, command: !onlyNext && commands(undoCommand(selection, revision, from)) });
}

/** Asks for the revision. @param {Selected[]} selection @param {number} suggested 0 for none @param {string} history a link */
export async function rollBack(selection, suggested, history) {
  const revision = input({ type: 'number', min: 1, required: true, value: suggested || undefined });
  const keepsNew = input({ type: 'checkbox' });
  const advice = h('div', { class: 'note' });
  const command = (from = '') => commands(undoCommand(selection, revision.valueAsNumber, `${keepsNew.checked ? ' --keep-new' : ''}${from}`));

  let next = async () => false;
  const act = async (/** @type {AbortSignal} */ signal) => {
    fill(advice);
    const plan = await preview('undo', { selection: selected(selection), revision: revision.valueAsNumber, keepNew: keepsNew.checked }, signal).catch(async (error) => {
      if (isRefusal(error, 'has been compacted')) fill(advice, t('With backups, the command also reaches compacted revisions.'), command(await backupsFlag(signal)), backupsNote());
      throw error;
    });
    next = () => review(new V3(), t('Roll back'), plan, { command: command() });
  };
  const content = [
    note(t('This reverts all changes of these keys after the revision.'), ' ', h('a', { href: history }, t('To revert a single change, choose it in the history.'))),
    field(t('Revision'), revision), h('label', { class: 'row' }, keepsNew, t('Keep keys that were created later')), advice,
  ];
  return (await ask({ title: t('Roll back'), content, action: t('Preview'), act })) && next();
}

/** The server cannot read v2 keys as ranges, so it gets them from here. A TTL counts as a lease. @param {V2} store @param {string} prefix @param {AbortSignal} signal */
async function storedV2(store, prefix, signal) {
  const pairs = [];
  for await (const pair of store.all(prefix, signal)) pairs.push(encoded({ ...pair, lease: expires(pair) ? '1' : undefined }));
  return pairs;
}

/** @param {import('./stores.js').Store} store @param {string} folder */
export async function importKeys(store, folder) {
  const file = input({ type: 'file', required: true, accept: '.json,.yaml,.yml' });
  const target = input({ value: show(folder) });
  const removed = input();
  const prunes = input({ type: 'checkbox' });
  const forces = input({ type: 'checkbox' });
  const override = h('label', { class: 'row', hidden: true }, forces, t('Import it anyway (--force, --force-prune)'));
  // An override is for the refusal that the user has read.
  const oninput = () => {
    forces.checked = false;
    override.hidden = true;
  };

  let next = async () => false;
  const act = async (/** @type {AbortSignal} */ signal) => {
    const [chosen] = /** @type {FileList} */ (file.files);
    if (chosen.size > FILE_BYTES_MAX) throw new Error(t('The file is too large for the console. Use "quorate keys import".'));
    const content = await chosen.arrayBuffer().catch((cause) => Promise.reject(new Error(t('The file has changed or is gone. Choose it again.'), { cause })));
    const [prefix, strip] = [store.clean(typed(target.value)), typed(removed.value)];
    const plan = await preview('import', {
      name: chosen.name, content: btoa(fromArray(new Uint8Array(content))), prefix: btoa(prefix), strip: strip ? btoa(strip) : undefined,
      prune: prunes.checked, force: forces.checked, stored: store instanceof V2 ? await storedV2(store, prefix, signal) : undefined,
    }, signal);
    if (plan.refusal) {
      override.hidden = false;
      throw new Error(plan.refusal);
    }
    await store.foresee(plan.changes);

    const flags = [!prefix && '--exact-prefix', strip && `--strip-prefix=${quote(strip)}`, prunes.checked && '--prune', forces.checked && '--force --force-prune'];
    const command = store instanceof V3 && commands(quorate(['keys import', ...flags.filter(Boolean)].join(' '), prefix, fromText(chosen.name)));
    const kept = plan.kept > 0 && note(t('{0} key under this prefix is not in the file, and stays.|{0} keys under this prefix are not in the file, and stay.', plan.kept));
    next = () => review(store, t('Import'), plan, { notes: [kept], command });
  };
  const content = [
    note(t('Choose a JSON or YAML file from the console, "quorate keys export", "etcdctl get -w json" or "consul kv export".')),
    h('div', { class: 'stack', oninput },
      field(t('File'), file), field(t('Import into'), target), field(t('Prefix to remove from the names (--strip-prefix)'), removed),
      h('label', { class: 'row' }, prunes, t('Delete keys that are not imported (--prune)'))),
    override,
  ];
  return (await ask({ title: t('Import'), content, action: t('Preview'), act })) && next();
}
