// Leases with their keys, and the locks and elections that are made of them.

import { get, v3 } from '../api.js';
import { excerpt, show as shown } from '../bytes.js';
import { commands, curl, etcdctl } from '../commands.js';
import { confirm } from '../dialog.js';
import { button, card, empty, fill, h, list, name, note, pager, row, table, warning } from '../dom.js';
import { filterForm } from '../filter.js';
import { duration, t } from '../i18n.js';
import { load } from '../load.js';
import { link } from '../route.js';
import { may } from '../session.js';

/** @typedef {import('../dom.js').Child} Child */
/**
 * IDs are hexadecimal. `keys` has the first of `keyCount`, and is null if the user may not read them.
 * @typedef {{ id: string, ttl: number, granted: number, keyCount: number | null, keys: string[] | null }} Lease
 * @typedef {{ prefix: string, queue: { lease: string, value: string }[] | null }} Lock
 * @typedef {{ total: number, leases: Lease[], locks: Lock[], hasAllLeases: boolean, hasAllLocks: boolean }} Listing
 */

/** A list costs the cluster one call for each lease. */
const LIST_EVERY_MS = 20_000;
const ONE_EVERY_MS = 2000;
const KEYS_SHOWN = 5;

/** @param {string} id hexadecimal @returns {string | null} null if it is no lease ID */
function decimal(id) {
  const [, sign, digits] = /^(-?)([0-9a-f]{1,16})$/i.exec(id) ?? [];
  if (!digits) return null;
  const value = BigInt(`0x${digits}`) * (sign ? -1n : 1n);
  return value === BigInt.asIntN(64, value) ? String(value) : null;
}

/** @param {string | undefined} id @param {AbortSignal} [signal] @returns {Promise<Listing>} */
async function read(id, signal) {
  /** @type {Listing} */
  const listing = await get(id ? `leases?id=${id}` : 'leases', signal);
  for (const lease of listing.leases) lease.keys &&= lease.keys.map(atob);
  for (const lock of listing.locks) lock.prefix = atob(lock.prefix);
  return listing;
}

const leaseLink = (/** @type {string} */ id) => h('a', { href: link('leases', { id }), class: 'name' }, id);

/** Says which keys `keys` lacks. @param {Pick<Lease, 'keys' | 'keyCount'>} lease */
function unlisted({ keys, keyCount }) {
  if (!keys) return t('permission denied');
  if (keyCount === null) return t('too many keys to list');
  return keyCount > keys.length && t('{0} more key is not listed.|{0} more keys are not listed.', keyCount - keys.length);
}

/** @param {string} id */
function revoke(id) {
  const request = { ID: decimal(id) };
  return confirm({
    title: t('Revoke the lease {0}', id),
    action: t('Revoke'),
    isDangerous: true,
    async read() {
      const [lease] = (await read(id)).leases;
      if (!lease) throw new Error(t('This lease has expired or was revoked.'));
      return { keys: lease.keys, keyCount: lease.keyCount };
    },
    describe: ({ keys, keyCount }) => (keyCount === null
      ? warning(t('The keys of this lease cannot be listed. This immediately deletes all of them, and releases any lock held by the lease.'))
      : [
        note(t('This immediately deletes {0} attached key and releases any lock held by the lease.|This immediately deletes {0} attached keys and releases any lock held by the lease.', keyCount)),
        !!keys?.length && list(keys, name),
        note(unlisted({ keys, keyCount })),
      ]),
    fields: [commands(etcdctl('lease revoke', id), curl('lease/revoke', request))],
    act: () => v3('lease/revoke', request),
  });
}

/** @param {HTMLElement} element @param {import('../route.js').Params} params @param {AbortSignal} signal */
export function show(element, params, signal) {
  const only = params.id;
  const toAll = only !== undefined && h('a', { class: 'button', href: link('leases') }, t('All leases'));
  if (only !== undefined && !decimal(only)) {
    return fill(element, card(t('Lease'), [toAll], empty(t('This is not a lease ID.'), name(only), t('A lease ID has up to 16 hexadecimal digits, as "etcdctl lease list" prints them.'))));
  }

  const { form, matches, wanted } = filterForm(t('ID, key or lock name'), params, () => redraw());
  const [limit, limitCell] = [pager(() => redraw()), pager(() => redraw(), only ? 100 : KEYS_SHOWN)];
  const hasText = (/** @type {string} */ bytes) => !wanted() || matches(shown(bytes));
  // etcdctl pads an ID with zeros.
  const hasId = (/** @type {string} */ id) => matches(id.padStart(16, '0'));

  /** @param {Lock} lock */
  const lockRow = ({ prefix, queue }) => {
    const title = h('a', { href: link('keys', { path: prefix }) }, name(prefix.slice(0, -1)));
    if (!queue) return row(title, t('unknown'), t('Its keys are too many, or you may not read them.'));
    const client = (/** @type {typeof queue[0]} */ { lease, value }) => h('div', {}, lease === '0' ? t('a key without a lease') : leaseLink(lease), ' ', shown(excerpt(atob(value))));
    const [waiters, more] = limitCell(prefix, queue.slice(1));
    return row(title, client(queue[0]), waiters.length ? [...waiters.map(client), more] : '–');
  };

  /** @param {Lease} lease @param {boolean} isCurrent */
  const leaseRow = (lease, isCurrent) => {
    const { id, ttl, granted, keys } = lease;
    const [some, more] = limitCell(id, keys?.filter((key) => hasId(id) || hasText(key)) ?? []);
    const links = some.map((key) => h('div', {}, h('a', { href: link('keys', { key }) }, name(key))));
    return row(leaseLink(id), [h('meter', { max: granted, value: ttl, 'aria-hidden': 'true' }), duration(Math.max(1, ttl))], duration(granted),
      lease.keyCount === 0 ? '–' : [...links, more, h('small', {}, unlisted(lease))],
      isCurrent && keys?.every((key) => may('WRITE', key)) && h('div', { class: 'row end' }, button(t('Revoke'), () => revoke(id).finally(() => void refresh()), 'quiet')));
  };

  /** @param {Listing} listing */
  const locksCard = ({ locks, hasAllLocks }) => {
    const [some, more] = limit('locks', locks.filter(({ prefix, queue }) => hasText(prefix) || queue?.some(({ lease }) => hasId(lease))));
    const none = locks.length ? t('No matches.') : hasAllLocks && t('None of the leases below holds a lock or waits for one.');
    return card(t('Locks and elections'), [],
      !hasAllLocks && warning(t('Some locks may be missing, because not all keys could be read.')),
      some.length ? table(t('Locks and elections'), [t('Name'), t('Held by'), t('Waiters, in order')], some.map(lockRow)) : note(none), more);
  };

  /** @param {Listing} listing @param {boolean} isCurrent @returns {Child | Child[]} */
  const draw = (listing, isCurrent) => {
    const { total, leases, hasAllLeases } = listing;
    const title = only ? t('Lease') : t('{0} lease|{0} leases', total);
    if (!total) return card(title, [toAll], only ? empty(t('This lease has expired or was revoked.')) : empty(t('There are no leases.'), t('Keys attached to a lease are deleted unless its owner renews it. Service registrations and locks use leases.')));

    const [some, more] = limit('leases', leases.filter(({ id, keys }) => hasId(id) || keys?.some(hasText)));
    const unsearched = wanted() ? leases.filter(unlisted).length : 0;
    return [
      !hasAllLeases && warning(t('Only {0} of {1} leases could be read. To open another one, enter its ID.', leases.length, total), ' ', decimal(wanted()) && h('a', { class: 'button', href: link('leases', { id: wanted() }) }, t('Open the lease {0}', wanted()))),
      locksCard(listing),
      card(title, [toAll],
        unsearched > 0 && warning(t('The search omits the unlisted keys of {0} lease.|The search omits the unlisted keys of {0} leases.', unsearched)),
        some.length ? table(t('Leases'), [t('Lease'), t('Time left'), t('Granted TTL'), t('Keys'), ''], some.map((lease) => leaseRow(lease, isCurrent))) : note(t('No matches.')), more),
    ];
  };

  const body = h('div');
  fill(element, form, body);
  const { refresh, redraw } = load(body, { read: (ended) => read(only, ended), draw, everyMs: only ? ONE_EVERY_MS : LIST_EVERY_MS, signal });
}
