// Leases with their keys, and the locks and elections that are made of them.

import { keysOf, v3 } from '../api.js';
import { show as shown } from '../bytes.js';
import { commands, curl, etcdctl } from '../commands.js';
import { ask, badge, button, card, empty, fill, h, load, name, note, row, table } from '../dom.js';
import { duration, t } from '../i18n.js';
import { link } from '../route.js';
import { may } from '../session.js';
import { pairOf } from '../stores.js';

/** @typedef {{ id: string, end: number, granted: number, keys: string[] | null }} Lease `keys` is null if the user may not read them. */

const PAGE = 50;
const KEYS_SHOWN = 5;
const hex = (/** @type {string} */ id) => BigInt(id).toString(16);

/** @param {string} id @returns {Promise<Lease[]>} none if it has ended */
async function read(id) {
  const answer = await v3('lease/timetolive', { ID: id, keys: true }).catch(async (error) => {
    if (!error.message.includes('permission denied')) throw error;
    return { ...(await v3('lease/timetolive', { ID: id })), keys: null };
  });
  const keys = answer.keys === null ? null : (answer.keys ?? []).map(atob).sort();
  return answer.TTL < 0 ? [] : [{ id, end: Date.now() / 1000 + Number(answer.TTL ?? 0), granted: Number(answer.grantedTTL), keys }];
}

/** @param {Lease} lease */
function revoke({ id, keys }) {
  const content = [note(t('This immediately deletes {0} attached key and releases any lock held by the lease.|This immediately deletes {0} attached keys and releases any lock held by the lease.', keys?.length ?? 0)), commands(etcdctl(`lease revoke ${hex(id)}`), curl('lease/revoke', { ID: id }))];
  return ask({ title: t('Revoke the lease {0}', hex(id)), content, action: t('Revoke'), isDangerous: true, act: () => v3('lease/revoke', { ID: id }) });
}

/** Each client of a lock has the key `NAME/LEASE`, and the oldest key holds it. @param {Lease[]} leases */
async function locks(leases) {
  const names = new Set(leases.flatMap(({ id, keys }) => (keys ?? []).filter((key) => key.endsWith(`/${hex(id)}`)).map((key) => key.slice(0, -hex(id).length))));
  const rows = await Promise.all([...names].filter((prefix) => may('READ', prefix, true)).sort().map(async (prefix) => {
    const { kvs = [], count = 0 } = await v3('kv/range', { ...keysOf(prefix, true), sort_target: 'CREATE', sort_order: 'ASCEND', limit: 10 });
    const clients = kvs.map(pairOf).map((/** @type {import('../stores.js').Pair} */ { lease = '0', value }) =>
      h('div', {}, h('a', { href: link('leases', { id: lease }), class: 'name' }, hex(lease)), value && ` ${shown(value.slice(0, 60))}`));
    const waiting = [...clients.slice(1), count > kvs.length && t('… and {0} more', count - kvs.length)];
    return row(h('a', { href: link('keys', { path: prefix }) }, name(prefix.slice(0, -1))), clients[0], count > 1 ? waiting : '–');
  }));
  return card(t('Locks and elections'), [], rows.length ? table(t('Locks and elections'), [t('Name'), t('Held by'), t('Waiters, in order')], rows) : note(t('None of the leases below holds a lock or waits for one.')));
}

/** @param {HTMLElement} element @param {import('../route.js').Params} params @param {AbortSignal} signal */
export function show(element, params, signal) {
  const from = Number(params.from) || 0;
  /** @type {(() => void)[]} */
  let countdowns = [];
  const timer = setInterval(() => countdowns.forEach((count) => count()), 1000);
  signal.addEventListener('abort', () => clearInterval(timer));

  /** @param {Lease} lease */
  const line = (lease) => {
    const [left, meter] = [h('span'), h('meter', { max: lease.granted, 'aria-hidden': 'true' })];
    let [ticks, isGone] = [0, false];
    const count = () => {
      meter.value = lease.end - Date.now() / 1000;
      fill(left, isGone ? badge(t('expired')) : duration(Math.max(1, Math.round(meter.value))));
      // Its owner may have renewed it.
      if (isGone || document.hidden || (++ticks % 10 && meter.value > 1)) return;
      v3('lease/timetolive', { ID: lease.id }, signal).then(({ TTL = 0 }) => { [isGone, lease.end] = [TTL < 0, Date.now() / 1000 + Number(TTL)]; }, () => {});
    };
    count();
    countdowns.push(count);
    const { id, keys } = lease;
    const most = params.id ? 1000 : KEYS_SHOWN;
    const links = keys?.slice(0, most).map((key) => h('div', {}, h('a', { href: link('keys', { key }) }, name(key))));
    const all = keys ? [...(links ?? []), keys.length > most && t('… and {0} more', keys.length - most), !keys.length && '–'] : t('permission denied');
    return row(h('a', { href: link('leases', { id }), class: 'name' }, hex(id)), [meter, left], duration(lease.granted), all,
      keys?.every((key) => may('WRITE', key)) && button(t('Revoke'), async () => (await revoke(lease)) && refresh(), 'quiet'));
  };

  /** @type {() => Promise<void>} */
  const refresh = () => load(element, async () => {
    /** @type {string[]} */
    const ids = params.id ? [params.id] : ((await v3('lease/leases', {}, signal)).leases ?? []).map((/** @type {any} */ lease) => lease.ID).sort();
    const leases = (await Promise.all(ids.slice(from, from + PAGE).map(read))).flat();
    countdowns = [];
    const page = (/** @type {string} */ text, /** @type {number} */ at) => h('a', { class: 'button', href: link('leases', { from: String(at) }) }, text);
    const actions = [params.id && page(t('All leases'), 0), from > 0 && page(t('Previous'), Math.max(0, from - PAGE)), from + PAGE < ids.length && page(t('Next'), from + PAGE), button(t('Refresh'), refresh)];
    const title = params.id ? t('Lease') : t('{0} lease|{0} leases', ids.length);
    if (!leases.length) return card(title, actions, params.id ? empty(t('This lease has expired or was revoked.')) : empty(t('There are no leases.'), t('Keys attached to a lease are deleted unless its owner renews it. Service registrations and locks use leases.')));
    return [await locks(leases), card(title, actions, table(t('Leases'), [t('Lease'), t('Time left'), t('Granted TTL'), t('Keys'), ''], leases.map(line)))];
  });
  refresh();
}
