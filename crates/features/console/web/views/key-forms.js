// The forms that change one key. Each change is conditional on the version that the user has seen.

import { fromText, show, typed } from '../bytes.js';
import { commands, withCommand } from '../commands.js';
import { ask } from '../dialog.js';
import { diff } from '../diff.js';
import { field, fill, h, input, note, toast, warning } from '../dom.js';
import { editor } from '../editor.js';
import { t } from '../i18n.js';
import { explainSkipped } from '../review.js';
import { session } from '../session.js';
import { V2, expires } from '../stores.js';

/** @typedef {import('../stores.js').Store} Store */
/** @typedef {import('../stores.js').Pair} Pair */

/** Edits that are not saved, by the link of their key, each with the pair that it began from. @type {Map<string, { text: string, before: Pair | null }>} */
export const drafts = new Map();
addEventListener('beforeunload', (event) => drafts.size && !session.isOver && event.preventDefault());

/** Whether the change was made, or else the key has changed. Any other rejection is an error. @param {import('../stores.js').Applied} applied */
function isMade({ skipped: [skipped] }) {
  if (skipped && !['modified', 'lease-ended'].includes(skipped.reason)) throw new Error(explainSkipped(skipped));
  return !skipped;
}

/** @param {Store} store */
const ttlInput = (store) => input({ type: 'number', min: 1, max: store.ttlMax, placeholder: t('no expiry') });

/**
 * Shows the difference and saves. After another's change it shows the difference to that, and asks again.
 * @param {Store} store @param {string} key @param {Pair | null} before @param {string} value @param {string} [problem] its syntax error
 */
export function save(store, key, before, value, problem) {
  const preview = h('div', { class: 'stack' });
  const hadExpiry = expires(before);
  const change = () => ({ key, before, value, lease: before?.lease, ttl: before?.ttl });
  const describe = () => fill(preview,
    hadExpiry && !expires(before) && warning(t('The key will have no lease or TTL, and never expire.')),
    diff(before?.value ?? null, value), commands(...store.changeCommands([change()])));
  const act = async () => {
    if (isMade(await store.apply([change()]))) return toast(t('Saved'));
    before = await store.get(key);
    describe();
    if (!before) throw new Error(t('Not saved: this key no longer exists. Save again to recreate it without an expiry.'));
    throw new Error(t('Not saved: another client has modified this key. The diff now compares with the current value. Save again to overwrite it.'));
  };
  describe();
  return ask({ title: t('Save this change?'), content: [problem && warning(problem), preview], action: problem ? t('Save anyway') : t('Save'), isDangerous: !!problem, act });
}

/** @param {import('./keys.js').Place} place @param {string} prefix */
export async function create({ store, href, refresh }, prefix) {
  const id = href({ path: prefix });
  const key = input({ value: show(prefix), required: true });
  const ttl = ttlInput(store);
  const { area: value, element, check } = editor({ text: drafts.get(id)?.text ?? '', key: () => key.value, onchange: (text) => drafts.set(id, { text, before: null }) });
  key.addEventListener('change', check);
  key.addEventListener('keydown', (event) => {
    if (event.key !== 'Enter' || event.ctrlKey || event.metaKey || event.isComposing) return;
    event.preventDefault();
    value.focus();
  });

  let warnedOf = '';
  const act = async () => {
    const name = store.clean(typed(key.value));
    const isLikeFolder = name === prefix || (!!store.separator && name.endsWith(store.separator));
    if (isLikeFolder && store instanceof V2) throw new Error(t('The name of a key cannot end with a slash. To create a directory, use New folder.'));
    const doubt = [isLikeFolder && t('The name is that of a folder.'), await check()].filter(Boolean).join(' ');
    const attempt = JSON.stringify([name, value.value]);
    if (doubt && warnedOf !== attempt) {
      warnedOf = attempt;
      throw new Error(`${doubt} ${t('Press Create again to store it anyway.')}`);
    }
    const exists = store.mayRead(name) && (await store.get(name));
    if (exists || !isMade(await store.putWithTtl({ key: name, before: null, value: fromText(value.value) }, Number(ttl.value)))) throw new Error(t('This key already exists.'));
  };
  const closed = ask({ title: t('New key'), content: [field(t('Name'), key), h('div', { class: 'field' }, h('span', {}, t('Value')), element), field(t('TTL in seconds'), ttl)], action: t('Create'), act });
  key.setSelectionRange(key.value.length, key.value.length);
  const isCreated = await closed;
  if (isCreated || !value.value) drafts.delete(id);
  if (isCreated) refresh({ key: store.clean(typed(key.value)) });
}

/** @param {Store} store @param {Pair} before @param {import('../dom.js').Child} caveat */
export function setTtl(store, before, caveat) {
  const put = { key: before.key, before, value: before.value };
  const ttl = ttlInput(store);
  const act = async () => {
    if (!isMade(await store.putWithTtl(put, Number(ttl.value)))) throw new Error(t('Not saved: this key has changed or expired. Close this form to see its current state.'));
  };
  const content = [
    note(t('The key is deleted after this time. Leave the field empty to keep it forever.')), caveat,
    before.lease && warning(t('The key will leave its current lease. A client that renews or revokes that lease will no longer affect it.')),
    withCommand([field(t('TTL in seconds'), ttl)], () => store.ttlCommands(put, Number(ttl.value))),
  ];
  return ask({ title: t('Set TTL'), content, action: t('Set TTL'), act });
}

/** Creates a directory below `prefix`, or sets the TTL of `prefix` if it `exists`. @param {V2} store @param {string} prefix @param {boolean} exists */
export function putDirectory(store, prefix, exists) {
  const key = input({ value: show(prefix), required: true });
  const ttl = ttlInput(store);
  const request = () => /** @type {const} */ ([store.clean(typed(key.value)), exists, Number(ttl.value)]);
  const act = async () => {
    if (!(await store.putDirectory(...request()))) throw new Error(exists ? t('This folder no longer exists.') : t('This key already exists.'));
  };
  const content = [
    note(t('The folder and all its keys are deleted after this time. Leave the field empty to keep it forever.')),
    withCommand([!exists && field(t('Name'), key), field(t('TTL in seconds'), ttl)], () => store.directoryCommand(...request())),
  ];
  return ask({ title: exists ? t('Set TTL') : t('New folder'), content, action: exists ? t('Set TTL') : t('Create'), act });
}
