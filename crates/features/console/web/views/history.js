// The versions of a key, newest first, back to the last compaction.

import { isTooExpensive, keysOf, watch } from '../api.js';
import { connectionNote, copyable, quorate } from '../commands.js';
import { diff } from '../diff.js';
import { badge, button, fill, h, isAbort, note } from '../dom.js';
import { t } from '../i18n.js';
import { session } from '../session.js';
import { V3 } from '../stores.js';
import { backupHistory } from './backup-history.js';

/** @typedef {import('../stores.js').Pair} Pair */

const PAGE = 10;
/** A watch does not say that it has reached the present, so this much silence ends the search for a deletion. */
const QUIET_MS = 2500;

/**
 * The last deletion of a key that does not exist at `until`, or nothing. Only a watch shows deletions.
 * @param {string} key @param {number} until 0 for now @param {AbortSignal} signal @param {boolean} insists
 */
async function lastDeletion(key, until, signal, insists) {
  const quiet = new AbortController();
  let [found, timer] = [0, 0];
  try {
    for (let from = 1; from;) {
      const answers = watch({ ...keysOf(key), start_revision: from, filters: ['NOPUT'] }, AbortSignal.any([signal, quiet.signal]), insists);
      from = 0;
      for await (const { events = [], compact_revision: compacted = 0 } of answers) {
        from = Number(compacted);
        for (const revision of events.map((/** @type {any} */ event) => Number(event.kv.mod_revision))) {
          if (until && revision > until) return found;
          found = revision;
        }
        clearTimeout(timer);
        timer = setTimeout(() => quiet.abort(), QUIET_MS);
      }
    }
  } catch (error) {
    if (signal.aborted || !isAbort(error)) throw error;
  }
  return found;
}

/** @param {import('./keys.js').Place} place @param {string} key @param {Pair | null} newest @param {((value: string) => unknown) | null} restore */
export async function history(place, key, newest, restore) {
  const { store, href, signal } = place;
  const [list, end] = [h('ol', { class: 'history' }), h('div')];
  /** @param {number} revision @returns {Promise<Pair | null | undefined>} undefined if it is compacted */
  const at = (revision) => new V3('/', revision).get(key).catch((error) => (error.message.includes('has been compacted') ? undefined : Promise.reject(error)));
  const entry = (/** @type {number} */ revision, /** @type {HTMLElement} */ kind, /** @type {import('../dom.js').Child[]} */ ...rest) =>
    list.append(h('li', {}, h('div', { class: 'head' }, h('span', {}, h('a', { href: href({ key, revision: String(revision) }) }, t('Revision {0}', String(revision))), ' ', kind), rest[0]), rest[1]));
  const compacted = () => fill(end, note(t('Earlier revisions have been compacted.')));

  /** @param {Pair | null | undefined} pair @returns {Promise<void>} */
  const walk = async (pair) => {
    for (let count = 0; pair; count++) {
      const now = pair;
      if (count === PAGE) return fill(end, button(t('Show more'), () => walk(now)));
      signal.throwIfAborted();
      const isFirst = now.version === 1;
      pair = isFirst ? null : await at(now.modified - 1);
      const bringBack = restore && (now !== newest || store.revision > 0) && button(t('Restore'), () => restore(now.value), 'quiet');
      entry(now.modified, isFirst ? badge(t('created'), 'good') : badge(t('changed')), bringBack, diff(pair?.value ?? null, now.value));
      if (isFirst) return fill(end, button(t('Find an earlier key with this name'), () => earlier(now.created - 1)));
    }
    compacted();
  };

  /** @param {number} until @returns {Promise<void>} */
  const earlier = async (until, insists = false) => {
    fill(end, note(t('Searching…')));
    const deleted = await lastDeletion(key, until, signal, insists).catch((error) => (isTooExpensive(error) ? null : Promise.reject(error)));
    if (deleted === null) {
      const cost = t('To find a deletion, etcd must read the history of all keys. That can block writes for seconds, and exhaust the memory of a member.');
      return fill(end, h('p', { class: 'problem warn' }, cost), button(t('Search anyway'), () => earlier(until, true)));
    }
    if (!deleted) return fill(end, note(t('No earlier versions since the last compaction.')));
    entry(deleted, badge(t('deleted'), 'bad'));
    await walk(await at(deleted - 1));
  };

  await (newest ? walk(newest) : earlier(store.revision));

  // Reading the backups can take minutes, so it waits for a click, and this list stays until it succeeds.
  const backups = h('div');
  const current = store.revision ? undefined : newest?.value;
  const search = () => fill(backups, backupHistory(place, { key, isFolder: false, current, restore }, () => [list, end].forEach((part) => part.remove())));
  const command = h('details', {}, h('summary', {}, t('Times and users')),
    note(t('Only the backups have them. Use this command, with --from URL unless you run it on an installed member.')), copyable(quorate('keys history', key) ?? ''), connectionNote());
  fill(backups, session.hasBackupHistory ? button(t('Show times and users'), search) : !key.includes('\0') && command);
  return [backups, list, end];
}
