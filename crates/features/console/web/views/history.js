// The changes of a key or folder, newest first. The backups add times and users, and outlast compaction.

import { stream } from '../api.js';
import { backupsFlag, backupsNote, connection, connectionNote, copyable, quorate } from '../commands.js';
import { diff } from '../diff.js';
import { badge, button, fill, h, name, note, pager, warning } from '../dom.js';
import { dateTime, t } from '../i18n.js';
import { load } from '../load.js';
import { undo } from '../plans.js';
import { session } from '../session.js';
import { V3 } from '../stores.js';

/** Keys and values are in base64, and leases in hexadecimal. */
/** @typedef {{ key: string, kind: 'created' | 'modified' | 'deleted', value: string | null, lease: string | null, previousValue: string | null, previousLease: string | null }} Change */
/**
 * @typedef {{ revision: number, time: string | null, timeIsUpperBound: boolean, user: string | null, endedLease: string | null,
 *   changes: Change[], omittedChanges: number, undo: string | null }} Entry
 */
/** @typedef {{ first: number, last: number }} Run */
/** @typedef {{ entries: Entry[], gaps: Run[], notSearched: Run[], nextRevision: number | null, warnings: string[] }} Page */
/** `notes` go into the preview of a change, and `onchange` follows it. @typedef {{ key: string, isFolder: boolean, notes?: import('../dom.js').Child[], onchange: () => unknown }} Subject */

/** The first write of a cluster. */
const FIRST_REVISION = 2;

const decode = (/** @type {string | null} */ value) => value && atob(value);

/** @param {Change} change */
const kindOf = ({ kind }) => ({ created: badge(t('created'), 'good'), modified: badge(t('changed')), deleted: badge(t('deleted'), 'bad') })[kind];

/** @param {Change} change */
const hasPrevious = ({ kind, previousValue }) => kind === 'created' || previousValue !== null;

/** @param {Change} change */
function difference(change) {
  const { kind, value, lease, previousValue, previousLease } = change;
  if (!hasPrevious(change)) return [note(t('The previous value is unknown.')), value !== null && diff(null, atob(value))];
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

/** @param {string} key @param {string | null} value @param {string | null} lease @returns {import('../plans.js').Past[]} */
const version = (key, value, lease) => (value === null ? [] : [{ key: atob(key), value: atob(value), lease: lease ? BigInt.asIntN(64, BigInt(`0x${lease}`)).toString() : undefined }]);

/** Each button changes only the keys of its entry. @param {Subject} subject @param {Entry} entry @param {boolean} isPresent @param {string} from */
function actions({ key, isFolder, notes, onchange }, { revision, changes, omittedChanges }, isPresent, from) {
  const keys = changes.map((change) => ({ key: atob(change.key), isFolder: false }));
  /** @param {string} text @param {Parameters<typeof undo>} plan */
  const action = (text, ...plan) => button(text, async () => (await undo(...plan)) && onchange(), 'quiet');
  if (!keys.every((one) => new V3().mayWrite(one.key))) return [];

  const rollBack = t('Roll back to before this');
  if (omittedChanges) return [action(rollBack, t('Roll back'), [{ key, isFolder }], revision - 1, { onlyNext: true })];
  const [only] = changes;
  const before = changes.flatMap((change) => version(change.key, change.previousValue, change.previousLease));
  return [
    !isFolder && !isPresent && only.value !== null && action(t('Restore'), t('Restore'), keys, revision, { past: version(only.key, only.value, only.lease), from, notes }),
    changes.every(hasPrevious) && action(rollBack, t('Roll back'), keys, revision - 1, { past: before, from, notes }),
  ];
}

/** For many keys, the server's command selects a whole prefix. It is then shown only if the entry is incomplete. @param {Entry} entry @param {string} from */
function undoCommand({ undo: command, omittedChanges }, from) {
  if (!command || !(omittedChanges || command.startsWith('quorate backup undo --exact-key'))) return null;
  const text = omittedChanges ? t('Command that reverts a whole prefix, with all its later changes') : t('Command that reverts this and later changes');
  return h('details', {}, h('summary', {}, text), copyable(`${command}${from} ${connection()}`), from && backupsNote(), connectionNote());
}

/** @param {import('./keys.js').Place} place @param {Subject} subject */
export function history({ store, href, signal }, subject) {
  const { key, isFolder } = subject;
  const [status, body] = [h('div', { class: 'stack' }), h('div')];
  const source = { backups: false, scan: false };
  /** @type {Page[]} */
  let pages = [];
  /** The next read adds the page that begins here. @type {number | null} */
  let next = null;

  /** @param {number} revision @param {AbortSignal} ended @param {() => void} onprogress @returns {Promise<Page>} */
  const search = async (revision, ended, onprogress) => {
    const stop = new AbortController();
    const bar = h('progress', { 'aria-label': t('Progress') });
    const running = h('div', { class: 'stack' }, h('div', { class: 'head' }, note(source.backups ? t('Reading the backups…') : t('Searching…')), button(t('Stop'), () => stop.abort())), bar);
    fill(status, running);
    try {
      for await (const line of stream('history', { key: btoa(key), prefix: isFolder, revision, ...source }, AbortSignal.any([ended, stop.signal]))) {
        if (line.history) return line.history;
        onprogress();
        if (line.progress.totalBytes) bar.value = line.progress.bytes / line.progress.totalBytes;
      }
      throw new Error(t('The search ended without a result.'));
    } catch (error) {
      throw stop.signal.aborted ? new Error(t('The search was stopped.')) : error;
    } finally {
      running.remove();
    }
  };

  /** @param {AbortSignal} ended @param {() => void} onprogress */
  const read = async (ended, onprogress) => {
    const page = await search(next ?? store.revision, ended, onprogress);
    pages = next ? [...pages, page] : [page];
    next = null;
    return { pages, hasBackups: source.backups, from: source.backups ? await backupsFlag(ended) : '' };
  };
  /** @param {string} text @param {Partial<typeof source>} choice @param {number | null} revision */
  const again = (text, choice, revision = null) => button(text, () => {
    Object.assign(source, choice);
    next = revision;
    return loader.refresh();
  });

  /** @param {Awaited<ReturnType<typeof read>>} data */
  const draw = ({ pages, hasBackups, from }) => {
    const offersBackups = session.hasBackupHistory && !hasBackups;
    const entries = pages.flatMap((page) => page.entries);
    const [gaps, notSearched] = [pages.flatMap((page) => page.gaps), pages.flatMap((page) => page.notSearched)];

    /** @param {Entry} entry */
    const entryItem = (entry) => {
      const { revision, changes, omittedChanges } = entry;
      const [shown, more] = limit(String(revision), changes);
      const named = (/** @type {Change} */ change) => h('p', {}, kindOf(change), ' ', h('a', { href: href({ key: atob(change.key) }) }, name(atob(change.key))));
      const title = h('a', { href: href({ [isFolder ? 'path' : 'key']: key, revision: String(revision) }) }, t('Revision {0}', String(revision)));
      return h('li', {},
        h('div', { class: 'head' },
          h('div', { class: 'row' }, title, !isFolder && kindOf(changes[0]), hasBackups && attribution(entry)),
          h('div', { class: 'row' }, actions(subject, entry, entry === entries[0] && !store.revision, from))),
        shown.map((change) => h('div', { class: 'change' }, isFolder && named(change), difference(change))), more,
        omittedChanges > 0 && note(t('… and {0} more', omittedChanges)),
        undoCommand(entry, from));
    };
    /** @param {Run} run */
    const gapItem = ({ first, last }) => (first <= FIRST_REVISION && !hasBackups
      ? h('li', { class: 'row' }, note(t('Earlier revisions have been compacted.')), offersBackups && again(t('Search the backups'), { backups: true }))
      : h('li', {}, warning(t('Changes in revisions {0} to {1} may be missing.', String(first), String(last)))));
    const items = [...entries.map((entry) => ({ at: entry.revision, item: entryItem(entry) })), ...gaps.map((gap) => ({ at: gap.last, item: gapItem(gap) }))];

    const { nextRevision } = pages[pages.length - 1];
    const command = quorate(`keys history${isFolder ? ' --prefix' : ''}`, key);
    return [
      offersBackups && h('div', {}, again(t('Show times and users'), { backups: true })),
      !session.hasBackupHistory && command && h('details', {}, h('summary', {}, t('Times and users')),
        note(t('Only the backups have them. Use this command, with --from URL unless you run it on an installed member.')), copyable(command), connectionNote()),
      ...pages.flatMap((page) => page.warnings).map((text) => warning(text)),
      notSearched.length > 0 && warning(t('Changes may be missing. To find them all, etcd must read the history of all keys. That can block writes for seconds, and exhaust the memory of a member.'), ' ', again(t('Search anyway'), { scan: true })),
      h('ol', { class: 'history' }, items.sort((a, b) => b.at - a.at).map(({ item }) => item)),
      nextRevision ? h('div', {}, again(t('Show more'), {}, nextRevision)) : !gaps.length && !notSearched.length && note(t('No earlier changes were found.')),
    ];
  };

  /** @type {import('../load.js').Loader} */
  const loader = load(body, { read, draw, signal });
  const limit = pager(loader.redraw, 10);
  return h('div', { class: 'stack' }, status, body);
}

/** The card of a key or folder has these in the v3 API. @param {import('./keys.js').Place} place @param {import('../route.js').Params} params @param {string} first @param {string} [tab] */
export function tabs({ store, href }, params, first, tab) {
  const tabTo = (/** @type {string | undefined} */ to, /** @type {string} */ text) => h('a', { href: href({ ...params, tab: to }), 'aria-current': to === tab && 'page' }, text);
  return store instanceof V3 && h('div', { class: 'tabs' }, tabTo(undefined, first), tabTo('history', t('History')));
}
