// Shows the changes of a plan, makes exactly those, and reports the result.

import { commands } from './commands.js';
import { ask } from './dialog.js';
import { diff } from './diff.js';
import { badge, h, list, name, note, toast, warning } from './dom.js';
import { t } from './i18n.js';
import { expires } from './stores.js';

/** @typedef {import('./stores.js').Change} Change */
/** @typedef {import('./stores.js').Skipped} Skipped */
/** @typedef {{ changes: Change[], mode: import('./stores.js').Mode, unchanged?: number, skipped?: Skipped[], warnings?: string[] }} Plan */

/** A preview shows this many diffs without a click. */
const OPENED = 5;
/** A server with the default limits makes this many changes in one transaction, even if each is a rename. */
const UNDIVIDED = 64;

/** @type {Record<string, (count: number) => string>} */
const REASONS = {
  modified: (count) => t('{0} key is skipped because it has changed after the preview.|{0} keys are skipped because they have changed after the preview.', count),
  'folder-modified': (count) => t('Nothing was deleted in {0} folder, because a key in it has changed after the preview.|Nothing was deleted in {0} folders, because keys in them have changed after the preview.', count),
  leased: (count) => t('{0} key is skipped because it has a lease or TTL.|{0} keys are skipped because they have a lease or TTL.', count),
  'lease-ended': (count) => t('{0} key is skipped because its lease has ended.|{0} keys are skipped because their leases have ended.', count),
  'drain-marker': (count) => t('{0} key is skipped because it marks a drained instance.|{0} keys are skipped because they mark drained instances.', count),
  binary: (count) => t('{0} key is skipped because its value may be binary, which the v2 API cannot return.|{0} keys are skipped because their values may be binary, which the v2 API cannot return.', count),
  'too-large': (count) => t('{0} key is skipped because it exceeds --max-request-bytes.|{0} keys are skipped because they exceed --max-request-bytes.', count),
  denied: (count) => t('{0} key is skipped because you may not write it, or another key of its lease.|{0} keys are skipped because you may not write them, or other keys of their leases.', count),
};

/** @param {Skipped} skipped */
export const explainSkipped = ({ reason }) => REASONS[reason](1);

/** @param {Skipped[]} skipped */
function skippedLists(skipped, isOpen = false) {
  return Object.entries(REASONS).map(([reason, text]) => {
    const keys = skipped.filter((one) => one.reason === reason);
    return keys.length > 0 && h('details', { open: isOpen }, h('summary', {}, text(keys.length)), list(keys, (one) => [one.source && name(one.source), one.source && ' → ', name(one.key)]));
  });
}

/** @param {Skipped[]} skipped @param {string} [consequence] */
export async function tellSkipped(skipped, consequence) {
  await (skipped.length ? ask({ title: t('Some keys were skipped'), content: [consequence && warning(consequence), skippedLists(skipped, true)] }) : toast(t('Done')));
}

/** @param {Change} change */
const losesExpiry = (change) => change.value !== null && (expires(change.before) || !!change.wasInTimedFolder) && !expires(change);

/** @param {Change} change */
const isEmptied = ({ before, value }) => !!before?.value && value === '';

/** The most destructive kind comes first. @param {Change} change */
const rank = (change) => [change.value === null, losesExpiry(change) || isEmptied(change), !!change.before, true].indexOf(true);

/** @param {Change} change @param {boolean} isOpen */
function item(change, isOpen) {
  const { key, before, value, source } = change;
  const kind = value === null ? badge(t('deleted'), 'bad') : before ? badge(t('replaced'), 'warn') : badge(t('new'), 'good');
  const expiry = losesExpiry(change) ? badge(t('loses its expiry'), 'bad') : expires(change) && badge(t('expires'));
  const details = h('details', { open: isOpen }, h('summary', {}, kind, ' ', source && name(source.key), source && ' → ', name(key), ' ', expiry));
  details.addEventListener('toggle', () => details.append(diff(before?.value ?? null, value)), { once: true });
  return details;
}

/**
 * @param {import('./stores.js').Store} store @param {string} title @param {Plan} plan
 * @param {{ notes?: import('./dom.js').Child[], command?: import('./dom.js').Child }} extras
 * @returns {Promise<boolean>} whether something may have changed
 */
export async function review(store, title, { changes, mode, unchanged = 0, skipped: spared = [], warnings = [] }, { notes = [], command } = {}) {
  const warningBoxes = warnings.map((text) => warning(text));
  if (!changes.length) return ask({ title, content: [note(t('Nothing would change.')), warningBoxes, skippedLists(spared, true)] });

  const progress = h('progress', { max: changes.length, value: 0, 'aria-label': t('Progress') });
  /** @type {Skipped[]} */
  const skipped = [];
  let [sent, changed, wasStarted] = [0, 0, false];
  const hasStopped = () => skipped.length > 0 && mode !== 'skip-rejected';
  // After a failure, the button continues with the call that has failed.
  const act = async (/** @type {AbortSignal} */ signal) => {
    for (wasStarted = true; sent < changes.length && !hasStopped(); progress.value = sent) {
      signal.throwIfAborted();
      const part = mode === 'atomic' ? changes : store.batch(changes, sent);
      const applied = await store.apply(part, mode);
      skipped.push(...applied.skipped.map((one) => ({ ...one, source: part.find(({ key }) => key === one.key)?.source?.key })));
      changed += applied.changed;
      sent += part.length;
    }
  };

  const count = (/** @type {(change: Change) => unknown} */ test) => changes.filter(test).length;
  const [deleted, created, permanent] = [count(({ value }) => value === null), count(({ before }) => !before), count(losesExpiry)];
  const isDivided = mode !== 'atomic' && (mode === 'stop-at-rejection' || store.batch(changes, 0).length < changes.length || changes.length > UNDIVIDED);
  const content = [
    note(t('{0} new, {1} replaced, {2} deleted, {3} unchanged.', created, changes.length - created - deleted, deleted, unchanged)),
    permanent > 0 && warning(t('{0} key would lose its lease or TTL, and never expire.|{0} keys would lose their lease or TTL, and never expire.', permanent)),
    warningBoxes,
    list(changes.toSorted((a, b) => rank(a) - rank(b)), (change) => item(change, changes.length <= OPENED)),
    skippedLists(spared),
    notes,
    isDivided && note(t('This can take several transactions, so clients may see a partial result.')),
    command ?? commands(...store.changeCommands(changes)),
    progress,
  ];
  if (await ask({ title, content, action: title, isDangerous: deleted > 0, act })) {
    await tellSkipped(skipped, hasStopped() ? t('This has stopped the action: {0} of {1} keys were changed. Start it again for a new preview.', changed, changes.length) : t('{0} of {1} keys were changed.', changed, changes.length));
  } else if (wasStarted) {
    await ask({ title, content: [warning(t('Stopped after at least {0} of {1} keys. Start it again to see what remains.', changed, changes.length)), skippedLists(skipped, true)] });
  }
  return wasStarted;
}
