// The history of a key or folder from the backups, which have times and users, and outlast compaction.

import { stream } from '../api.js';
import { rollBack } from '../changes.js';
import { backupsFlag, backupsNote, connection, connectionNote, copyable } from '../commands.js';
import { diff } from '../diff.js';
import { badge, button, failure, fill, h, isAbort, name, note } from '../dom.js';
import { dateTime, t } from '../i18n.js';
import { V3 } from '../stores.js';

/** @typedef {{ key: string, kind: 'created' | 'modified' | 'deleted', value: string | null, lease: string | null, previousValue: string | null, previousLease: string | null }} Change */
/**
 * @typedef {{ revision: number, time: string | null, timeIsUpperBound: boolean, user: string | null, endedLease: string | null,
 *   changes: Change[], omittedChanges: number, undo: string | null }} Entry
 */
/** @typedef {{ entries: Entry[], gaps: { first: number, last: number }[], nextRevision: number | null, warnings: string[] }} Page */
/** @typedef {{ key: string, isFolder: boolean, current?: string, restore?: ((value: string) => unknown) | null }} Subject */

const decode = (/** @type {string | null} */ value) => (value === null ? null : atob(value));

/** @param {Change} change */
const kindOf = ({ kind }) => ({ created: badge(t('created'), 'good'), modified: badge(t('changed')), deleted: badge(t('deleted'), 'bad') })[kind];

/** @param {Change} change */
function difference({ kind, value, lease, previousValue, previousLease }) {
  if (kind !== 'created' && previousValue === null) return [note(t('The previous value is unknown.')), value !== null && diff(null, atob(value))];
  return [diff(decode(previousValue), decode(value)), kind !== 'deleted' && lease !== previousLease && note(`${t('Lease')}: ${previousLease ? `${previousLease} → ` : ''}${lease ?? '–'}`)];
}

/** @param {Entry} entry */
function attribution({ time, timeIsUpperBound, user, endedLease }) {
  const when = time && dateTime(Date.parse(time));
  return note(
    when ? h('time', { datetime: time }, timeIsUpperBound ? t('At or before {0}', when) : when) : t('Time not recorded'), ' · ',
    user ? h('strong', {}, t('User {0}', user)) : t('No user recorded'),
    endedLease && ` · ${t('Lease {0} expired or was revoked', endedLease)}`);
}

/** @param {import('./keys.js').Place} place @param {Subject} subject @param {Entry} entry @param {string} from */
function entryItem({ store, href, refresh }, { key, isFolder, current, restore }, entry, from) {
  const { revision, changes, omittedChanges, undo } = entry;
  const present = new V3(store.separator);
  const single = isFolder ? undefined : changes[0];
  /** A value that the key has now needs no button. @param {string} text @param {string | null} encoded */
  const setTo = (text, encoded) => restore && encoded !== null && atob(encoded) !== current && button(text, () => restore(atob(encoded)), 'quiet');
  const action = isFolder
    ? present.mayWrite(key, true) && button(t('Roll back to before this'), async () => (await rollBack(present, [{ key, isFolder }], revision - 1)) && refresh({ path: key, revision: undefined }), 'quiet')
    : single && h('div', { class: 'row' }, setTo(t('Restore'), single.value), setTo(t('Roll back to before this'), single.previousValue));

  const named = (/** @type {Change} */ change) => h('p', {}, kindOf(change), ' ', h('a', { href: href({ key: atob(change.key) }) }, name(atob(change.key))));
  return h('li', {},
    h('div', { class: 'head' }, h('div', { class: 'row' }, h('strong', {}, t('Revision {0}', String(revision))), single && kindOf(single), attribution(entry)), action),
    changes.map((change) => h('div', { class: 'change' }, isFolder && named(change), difference(change))),
    omittedChanges > 0 && note(t('… and {0} more', omittedChanges)),
    undo && h('details', {}, h('summary', {}, t('Command that reverts this and later changes')), copyable(`${undo}${from} ${connection()}`), backupsNote(), connectionNote()));
}

/**
 * Starts a search at once.
 * @param {import('./keys.js').Place} place @param {Subject} subject @param {() => unknown} [onpage] called when results arrive
 */
export function backupHistory(place, subject, onpage) {
  const list = h('ol', { class: 'history' });
  const end = h('div', { class: 'stack' });
  const flag = backupsFlag(place.signal);
  const problem = (/** @type {string} */ text) => h('li', { class: 'problem warn' }, text);

  /** @param {Page} page @param {string} from */
  const add = ({ entries, gaps, nextRevision, warnings }, from) => {
    const items = [
      ...entries.map((entry) => ({ revision: entry.revision, item: entryItem(place, subject, entry, from) })),
      ...gaps.map(({ first, last }) => ({ revision: last, item: problem(t('Changes in revisions {0} to {1} may be missing.', String(first), String(last))) })),
    ];
    list.append(...warnings.map(problem), ...items.sort((a, b) => b.revision - a.revision).map(({ item }) => item));
    fill(end, nextRevision ? h('div', {}, button(t('Show more'), () => search(nextRevision))) : note(t('No earlier changes were found.')));
    onpage?.();
  };

  /** @param {number} revision @returns {Promise<void>} */
  const search = async (revision) => {
    const stop = new AbortController();
    const bar = h('progress', { 'aria-label': t('Progress') });
    fill(end, h('div', { class: 'head' }, note(t('Reading the backups…')), button(t('Stop'), () => stop.abort())), bar);
    try {
      const request = { key: btoa(subject.key), prefix: subject.isFolder, revision };
      for await (const { progress, history } of stream('history', request, AbortSignal.any([place.signal, stop.signal]))) {
        if (history) return add(history, await flag);
        if (progress.totalBytes) bar.value = progress.bytes / progress.totalBytes;
      }
      throw new Error(t('The search ended without a result.'));
    } catch (error) {
      fill(end, failure(isAbort(error) ? t('The search was stopped.') : error, () => search(revision)));
    }
  };

  search(place.store.revision);
  return h('div', { class: 'stack' }, list, end);
}
