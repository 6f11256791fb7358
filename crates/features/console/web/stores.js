// The keys of the v3 API and those of the v2 API, behind the same methods.

import { FOREVER, change as write, get, keysOf, send, stream, v3 } from './api.js';
import { escape, fromText, show } from './bytes.js';
import { curl, curlV2, etcdctl } from './commands.js';
import { Refusal, isRefusal } from './errors.js';
import { t } from './i18n.js';
import { prefixOf } from './permissions.js';
import { query } from './route.js';
import { may, session } from './session.js';

/** @typedef {{ key: string, value: string, created: number, modified: number, version?: number, lease?: string, ttl?: number, isInTimedFolder?: boolean }} Pair */
/** @typedef {Pick<Pair, 'value' | 'modified' | 'lease' | 'ttl'>} Version */
/** @typedef {{ key: string, isFolder: boolean, count?: number, isLeased?: boolean, preview?: string, size?: number }} Entry */
/**
 * It is made only if the key is still `before`, and `source` is unchanged too. Then `source` is deleted.
 * `origin` is the key of which it is a copy. The last two fields come from `foresee`.
 * @typedef {{ key: string, before: Version | null, value: string | null, lease?: string, ttl?: number, source?: Pair,
 *   origin?: string, isInTimedFolder?: boolean, wasInTimedFolder?: boolean }} Change
 */
/** @typedef {{ key: string, before: Version | null, value: string }} Put */
/** The effect of a rejected change on the others, as in the crate `keys`. @typedef {'atomic' | 'stop-at-rejection' | 'skip-rejected'} Mode */
/** @typedef {{ key: string, reason: string, source?: string }} Skipped */
/** @typedef {{ changed: number, skipped: Skipped[] }} Applied */
/** @typedef {{ hits: { key: string, excerpt: string }[], scanned: number, total: number, next?: string }} Found */
/** Only the v2 API stores a `directory`. @typedef {{ entries: Entry[], next?: string, directory?: { ttl?: number } }} Level */
/** @typedef {V3 | V2} Store */

/** The changes of one call. The server divides them into transactions. */
const CALL_CHANGES = 512;
const CALL_BYTES = 1_500_000;
/** The longest transaction of an equivalent command. */
const TXN_CHANGES = 40;
const PREVIEW_BYTES = 160;

/** @param {any} kv @returns {Pair} */
export function pairOf(kv) {
  const [created, modified, version] = [kv.create_revision, kv.mod_revision, kv.version].map((text) => Number(text ?? 0));
  return { key: atob(kv.key), value: atob(kv.value ?? ''), created, modified, version, lease: kv.lease };
}

/** The seconds that a lease has left; negative if it has ended. @param {string} lease @param {AbortSignal} [signal] */
export const timeToLive = async (lease, signal) => Number((await v3('lease/timetolive', { ID: lease }, signal)).TTL ?? 0);

/** @param {{ lease?: string, ttl?: number, isInTimedFolder?: boolean } | null} pair */
export const expires = (pair) => !!(pair?.lease || pair?.ttl || pair?.isInTimedFolder);

/** @param {any[]} skipped as the server has them @returns {Skipped[]} */
export const skippedOf = (skipped) => skipped.map(({ key, reason }) => ({ key: atob(key), reason }));

/** For an equivalent command. @param {Change[]} changes */
function txnOf(changes) {
  const same = (/** @type {string} */ key, modified = 0) => ({ key: btoa(key), target: 'MOD', mod_revision: modified });
  const remove = (/** @type {string} */ key) => ({ request_delete_range: { key: btoa(key) } });
  return {
    compare: changes.flatMap(({ key, before, source }) => [same(key, before?.modified), ...(source ? [same(source.key, source.modified)] : [])]),
    success: changes.flatMap(({ key, value, lease, source }) => [
      value === null ? remove(key) : { request_put: { key: btoa(key), value: btoa(value), lease } },
      ...(source ? [remove(source.key)] : []),
    ]),
  };
}

export class V3 {
  /** The longest lease that etcd grants, in seconds. */
  ttlMax = 9_000_000_000;

  /** @param {string} separator @param {number} revision 0 for the newest */
  constructor(separator = '/', revision = 0) {
    this.separator = separator;
    this.revision = revision;
  }

  /** The name under which a key is stored. @param {string} key */
  clean = (key) => key;

  /** @param {string} key */
  mayRead = (key, isFolder = false) => may('READ', key, isFolder);

  /** @param {string} key */
  mayWrite = (key, isFolder = false) => !this.revision && may('WRITE', key, isFolder);

  /** @param {string} prefix @param {string} [from] @returns {Promise<Level>} */
  async level(prefix, from, withValues = false) {
    if (!prefix && !this.mayRead('', true)) return { entries: await this.#readable() };
    const page = await get(`level?${query({ prefix, from, values: String(withValues), separator: this.separator, revision: String(this.revision) })}`);
    const entry = (/** @type {any} */ one) => ({ key: atob(one.folder ?? one.key), isFolder: !!one.folder, count: one.count, isLeased: Number(one.lease ?? 0) !== 0, preview: atob(one.preview ?? ''), size: one.size });
    return { entries: page.entries.map(entry), next: page.next ? atob(page.next) : undefined };
  }

  /** The first level for a user who may read only some keys. @returns {Promise<Entry[]>} */
  async #readable() {
    const entries = new Map();
    for (const permission of session.permissions.filter(({ type }) => type.includes('READ'))) {
      const { key, end } = permission;
      if (!end) entries.set(`${key} `, { key, isFolder: false });
      else if (prefixOf(permission)) entries.set(`${key}/`, { key, isFolder: true, count: (await this.count(key)).count });
    }
    return [...entries.values()];
  }

  /** @param {object} request @param {AbortSignal} [signal] */
  #range = (request, signal) => v3('kv/range', { revision: this.revision, serializable: true, ...request }, signal);

  /** @param {string} key @param {AbortSignal} [signal] @returns {Promise<Pair | null>} */
  async get(key, signal) {
    return (await this.#range(keysOf(key), signal)).kvs?.map(pairOf)[0] ?? null;
  }

  /** @param {string} prefix @returns {Promise<{ count: number, revision: number, first: string[] }>} */
  async count(prefix, listed = 1) {
    const { count = 0, header, kvs = [] } = await this.#range({ ...keysOf(prefix, true), keys_only: true, limit: listed });
    return { count: Number(count), revision: Number(header.revision), first: kvs.map((/** @type {any} */ kv) => atob(kv.key)) };
  }

  /** All pairs with a prefix, as of one revision. @param {string} prefix @param {AbortSignal} signal @returns {AsyncGenerator<Pair>} */
  async* all(prefix, signal) {
    const request = { ...keysOf(prefix, true), revision: this.revision, limit: 8 };
    for (;;) {
      const page = await this.#range(request, signal).catch((error) => (request.limit > 1 && isRefusal(error, 'larger than max') ? null : Promise.reject(error)));
      if (!page) {
        request.limit = 1;
        continue;
      }
      /** @type {Pair[]} */
      const pairs = (page.kvs ?? []).map(pairOf);
      yield* pairs;
      if (!page.more) return;
      const bytes = pairs.reduce((sum, pair) => sum + pair.key.length + pair.value.length, 0);
      request.limit = Math.min(100, 2 * request.limit, Math.ceil((pairs.length * 1e6) / bytes));
      request.revision ||= Number(page.header.revision);
      request.key = btoa(`${pairs[pairs.length - 1].key}\0`);
    }
  }

  /** @param {{ prefix: string, text: string, from?: string }} asked @param {boolean} inValues @param {AbortSignal} signal @returns {AsyncGenerator<Found>} */
  async* search(asked, inValues, signal) {
    for await (const line of stream(`search?${query({ ...asked, values: String(inValues), revision: String(this.revision) })}`, null, signal)) {
      const hits = line.hits.map((/** @type {any} */ hit) => ({ key: atob(hit.key), excerpt: atob(hit.excerpt ?? '') }));
      yield { ...line, hits, next: line.next ? atob(line.next) : undefined };
    }
  }

  /** Keys are independent of each other, so there is nothing to add. @param {Change[]} changes */
  foresee = async (changes) => changes;

  /** The changes of the next call. @param {Change[]} changes @param {number} first */
  batch(changes, first) {
    let bytes = 0;
    const fits = (/** @type {Change} */ change, /** @type {number} */ at) => (bytes += 2 * change.key.length + (change.value?.length ?? 0)) < CALL_BYTES || at === 0;
    return changes.slice(first, first + CALL_CHANGES).filter(fits);
  }

  /** A key that already is as planned counts as changed, so a call can be repeated. @param {Change[]} changes @param {Mode} mode @returns {Promise<Applied>} */
  async apply(changes, mode = 'skip-rejected') {
    const encoded = changes.map(({ key, before, value, lease, source }) => ({
      key: btoa(key), before: before && { modified: before.modified }, value: value && btoa(value), lease, source: source && { key: btoa(source.key), modified: source.modified },
    }));
    const { changed, skipped } = await write('apply', { changes: encoded, mode });
    return { changed, skipped: skippedOf(skipped) };
  }

  /** Writes a key with a new lease, or with none if `ttl` is 0. @param {Put} put @param {number} ttl in seconds */
  async putWithTtl(put, ttl) {
    const lease = ttl ? (await v3('lease/grant', { TTL: ttl })).ID : undefined;
    // After an error the key may have been written, so the lease is then left to expire.
    const applied = await this.apply([{ ...put, lease }]);
    if (lease && !applied.changed) await v3('lease/revoke', { ID: lease }).catch(() => {});
    return applied;
  }

  /** @param {Put} put @param {number} ttl */
  ttlCommands({ key }, ttl) {
    // etcdctl prints its password prompt on standard output.
    const grant = `${etcdctl(`lease grant ${ttl}`)}${session.hasPassword ? ' | tee /dev/stderr' : ''}`;
    const put = ttl ? `put --lease="$(${grant} | awk '/granted/ {print $2}')"` : 'put';
    return [etcdctl(`${put} --ignore-value`, key)];
  }

  /** Deletes a folder, unless a key in it has changed after the revision. @param {string} prefix @param {number} revision */
  async removeFolder(prefix, revision) {
    const keys = keysOf(prefix, true);
    const compare = [{ ...keys, target: 'MOD', result: 'LESS', mod_revision: revision + 1 }];
    return !!(await v3('kv/txn', { compare, success: [{ request_delete_range: keys }] })).succeeded;
  }

  /** @param {string} key @param {boolean} isFolder */
  readCommands(key, isFolder) {
    const flags = (isFolder ? ' --prefix' : '') + (this.revision ? ` --rev=${this.revision}` : '');
    return [etcdctl(`get${flags}`, key), curl('kv/range', { ...keysOf(key, isFolder), revision: this.revision || undefined })];
  }

  /** @param {string} key @param {boolean} isFolder */
  removeCommands = (key, isFolder) => [etcdctl(isFolder ? 'del --prefix' : 'del', key), curl('kv/deleterange', keysOf(key, isFolder))];

  /** @param {Change[]} changes */
  changeCommands(changes) {
    const [{ key, value, lease, source }] = changes;
    const isPut = changes.length === 1 && value !== null && !source;
    const put = lease ? `put --lease=${BigInt(lease).toString(16)}` : 'put';
    return [isPut ? etcdctl(put, key, value) : null, changes.length <= TXN_CHANGES ? curl('kv/txn', txnOf(changes)) : null];
  }
}

/** @param {any} node @returns {Pair} */
export function pairOfV2(node) {
  return { key: fromText(node.key), value: fromText(node.value ?? ''), created: node.createdIndex, modified: node.modifiedIndex, ttl: node.ttl };
}

/** Errors of the v2 API for a key that is not as expected: missing, changed, or there already. */
const V2_MISMATCHES = [100, 101, 105];

/** A name as the v2 API stores it. A slash at its end stays. @param {string} key */
export function cleanV2(key) {
  const names = key.split('/').reduce((path, name) => (name === '..' ? path.slice(0, -1) : name && name !== '.' ? [...path, name] : path), /** @type {string[]} */ ([]));
  return `/${names.join('/')}${key.endsWith('/') && names.length ? '/' : ''}`;
}

/** @param {string} verb @param {string} key @param {string} asked @param {import('./api.js').Options} [options] @returns {Promise<any>} null after a mismatch */
export async function v2(verb, key, asked, options) {
  const headers = { 'Content-Type': 'application/x-www-form-urlencoded' };
  const { response, body } = await send(`v2/keys${escape(cleanV2(key))}?${asked}`, { method: verb, headers, isChange: verb !== 'GET', ...options });
  if (response.ok) return { ...body, index: Number(response.headers.get('X-Etcd-Index')), cluster: response.headers.get('X-Etcd-Cluster-Id') };
  if (response.status === 404 && !body.errorCode) throw new Error(t('This cluster does not serve the v2 API.'));
  if (V2_MISMATCHES.includes(body.errorCode)) return null;
  throw new Refusal([body.message, body.cause].filter(Boolean).join(': '), { cause: body });
}

/** @param {Change} change */
const conditionOf = ({ before, ttl }) => (before ? `prevIndex=${before.modified}` : 'prevExist=false') + (ttl ? `&ttl=${ttl}` : '');

/** The v2 API returns U+FFFD in place of each byte that is not UTF-8. @param {string | null} value */
export const mayBeAltered = (value) => !!value?.includes('\xef\xbf\xbd');

/** The directories above a key, without the root. @param {string} key */
const parentsOf = (key) => [...key.matchAll(/(?<=[^])\//g)].map(({ index }) => key.slice(0, index));

/** @param {boolean} exists @param {number} ttl */
const directoryQuery = (exists, ttl) => `dir=true&prevExist=${exists}&ttl=${ttl || ''}`;

/** @param {string} key @param {boolean} isMade @returns {Applied} */
const outcome = (key, isMade) => ({ changed: Number(isMade), skipped: isMade ? [] : [{ key, reason: 'modified' }] });

/** This API has neither pages nor a search. Its keys all fit into a member's memory, and so into the browser's. */
export class V2 {
  separator = '/';
  revision = 0;
  /** A hundred years. A time of expiry after the year 2262 would be stored as none. */
  ttlMax = 3_153_600_000;
  clean = cleanV2;
  mayRead = () => true;
  mayWrite = () => true;

  /** @param {string} prefix @param {string} [from] @returns {Promise<Level>} */
  async level(prefix, from = '') {
    const folder = (await v2('GET', prefix, 'sorted=true'))?.node;
    /** @type {any[]} */
    const nodes = folder?.nodes ?? [];
    const rest = nodes.filter((node) => fromText(node.key) >= from);
    const entry = (/** @type {any} */ node) => {
      const { key, value, ttl } = pairOfV2(node);
      return { isLeased: !!ttl, ...(node.dir ? { key: `${key}/`, isFolder: true } : { key, isFolder: false, preview: value.slice(0, PREVIEW_BYTES), size: value.length }) };
    };
    return { entries: rest.slice(0, 200).map(entry), next: rest[200] && fromText(rest[200].key), directory: folder?.dir && folder.key ? { ttl: folder.ttl } : undefined };
  }

  /** @param {string} key @param {AbortSignal} [signal] @returns {Promise<Pair | null>} */
  async get(key, signal) {
    const node = (await v2('GET', key, '', { signal }))?.node;
    return node && !node.dir ? pairOfV2(node) : null;
  }

  /** The keys, and the empty directories, whose names end with a slash. @param {string} prefix @param {AbortSignal} [signal] */
  async #leaves(prefix, signal) {
    /** @type {(node: any, isTimed: boolean) => Pair[]} */
    const leaves = (node, isTimed) => (node.nodes
      ? node.nodes.flatMap((/** @type {any} */ child) => leaves(child, isTimed || !!node.ttl))
      : [{ ...pairOfV2({ ...node, key: `${node.key ?? ''}${node.dir ? '/' : ''}` }), isInTimedFolder: isTimed }]);
    const top = (await v2('GET', prefix, 'recursive=true&sorted=true', { signal }))?.node;
    return top ? leaves(top, !!(await this.folderTtl(cleanV2(prefix).replace(/\/$/, '')))) : [];
  }

  /** @param {string} prefix @param {AbortSignal} [signal] */
  #pairs = async (prefix, signal) => (await this.#leaves(prefix, signal)).filter(({ key }) => !key.endsWith('/'));

  /** The existing nodes above a key, from the top. Only the last can be a key. @param {string} key @param {Map<string, any>} known */
  async #above(key, known) {
    const nodes = [];
    for (const path of parentsOf(key)) {
      if (!known.has(path)) known.set(path, (await v2('GET', path, ''))?.node);
      const node = known.get(path);
      if (node) nodes.push(node);
      if (!node?.dir) break;
    }
    return nodes;
  }

  /** The seconds until a directory above the key expires, and takes the key with it. @param {string} key @param {Map<string, any>} known */
  async folderTtl(key, known = new Map()) {
    const ttls = (await this.#above(key, known)).flatMap(({ ttl }) => ttl ?? []);
    return ttls.length ? Math.min(...ttls) : undefined;
  }

  /**
   * Adds the effect of directories to a plan, and refuses one that would stop halfway: a name is either a key or a directory.
   * @param {Change[]} changes @returns {Promise<Change[]>}
   */
  async foresee(changes) {
    const known = new Map();
    const puts = changes.filter(({ value }) => value !== null);
    const planned = new Set(puts.flatMap(({ key }) => parentsOf(key)));
    /** @type {Map<string, Set<string>>} */
    const directories = new Map();
    for (const change of puts) {
      const { key, value, origin } = change;
      if (key.endsWith('/') || cleanV2(key) !== key) throw new Error(t('The v2 API cannot store a key named {0}.', show(key)));
      if (origin && mayBeAltered(value)) throw new Error(t('The value of {0} may be binary. The v2 API cannot return such a value, so a copy would differ.', show(origin)));

      const parent = key.slice(0, key.lastIndexOf('/') + 1);
      const obstacle = (await this.#above(key, known)).find((node) => !node.dir);
      if (!obstacle && !directories.has(parent)) {
        const nodes = (known.get(parent.slice(0, -1)) ?? (await v2('GET', parent, ''))?.node)?.nodes ?? [];
        directories.set(parent, new Set(nodes.flatMap((/** @type {any} */ node) => (node.dir ? fromText(node.key) : []))));
      }
      if (obstacle || planned.has(key) || directories.get(parent)?.has(key)) {
        throw new Error(t('{0} would be both a key and a directory, which the v2 API does not allow. Nothing was changed.', show(obstacle ? fromText(obstacle.key) : key)));
      }
      change.isInTimedFolder = !!(await this.folderTtl(key, known));
      change.wasInTimedFolder = !!origin && !!(await this.folderTtl(origin, known));
    }
    return changes;
  }

  /** @param {string} prefix */
  async count(prefix, listed = 1) {
    const nodes = await this.#leaves(prefix);
    const pairs = nodes.filter(({ key }) => !key.endsWith('/'));
    return { count: pairs.length, revision: nodes.reduce((newest, pair) => Math.max(newest, pair.modified), 0), first: nodes.slice(0, listed).map((pair) => pair.key) };
  }

  /** @param {string} prefix @param {AbortSignal} signal @returns {AsyncGenerator<Pair>} */
  async* all(prefix, signal) {
    yield* await this.#pairs(prefix, signal);
  }

  /** @param {{ prefix: string, text: string, from?: string }} asked @param {boolean} inValues @param {AbortSignal} signal @returns {AsyncGenerator<Found>} */
  async* search({ prefix, text, from }, inValues, signal) {
    const pairs = await this.#pairs(prefix, signal);
    const place = (/** @type {string} */ bytes) => bytes.toLowerCase().indexOf(text.toLowerCase());
    const all = pairs.flatMap(({ key, value }) => {
      const at = inValues ? place(value) : -1;
      return at < 0 && place(key) < 0 ? [] : [{ key, excerpt: at < 0 ? '' : value.slice(Math.max(0, at - 40), at + 60) }];
    });
    const hits = all.slice(Math.max(0, all.findIndex((hit) => hit.key === from)));
    yield { hits: hits.slice(0, 1000), scanned: pairs.length, total: pairs.length, next: hits[1000]?.key };
  }

  /** @param {Change[]} changes @param {number} first */
  batch = (changes, first) => [changes[first]];

  /** @param {Change[]} changes one of them */
  apply = async ([change]) => outcome(change.key, await this.#make(change));

  /** As in the v3 API, a key that already is as planned counts as changed. @param {Change} change */
  async #make(change) {
    const { key, value, source } = change;
    const isMade = async () => {
      const now = await this.get(key, FOREVER);
      return (now?.value ?? null) === value && (!now || !now.ttl === !change.ttl);
    };
    if (value === null) return !!(await v2('DELETE', key, conditionOf(change))) || isMade();

    // Without transactions, a look at the source is the nearest to a condition on it.
    const timed = source || change.ttl ? await this.get(source?.key ?? key, FOREVER) : null;
    if (source && timed?.modified !== source.modified) return !timed && isMade();
    const isPut = !!(await v2('PUT', key, conditionOf({ ...change, ttl: timed?.ttl ?? change.ttl }), { body: `value=${escape(value)}` })) || (await isMade());
    return isPut && (!source || !!(await v2('DELETE', source.key, `prevIndex=${source.modified}`)));
  }

  /** @param {Put} put @param {number} ttl in seconds, or 0 */
  putWithTtl = async (put, ttl) => outcome(put.key, !!(await v2('PUT', put.key, conditionOf({ ...put, ttl }), { body: `value=${escape(put.value)}` })));

  /** Creates a directory, or sets the TTL of one. @param {string} key @param {boolean} exists @param {number} ttl in seconds, or 0 */
  putDirectory = async (key, exists, ttl) => !!(await v2('PUT', key, directoryQuery(exists, ttl)));

  /** @param {string} key @param {boolean} exists @param {number} ttl */
  directoryCommand = (key, exists, ttl) => curlV2('PUT', key, directoryQuery(exists, ttl));

  /** @param {Put} put @param {number} ttl */
  ttlCommands = (put, ttl) => this.changeCommands([{ ...put, ttl }]);

  /** @param {string} prefix @param {number} revision */
  async removeFolder(prefix, revision) {
    return (await this.count(prefix)).revision <= revision && v2('DELETE', prefix, 'recursive=true').then(() => true);
  }

  /** @param {string} key @param {boolean} isFolder */
  readCommands = (key, isFolder) => [curlV2('GET', key || '/', isFolder ? 'recursive=true' : '')];

  /** @param {string} key @param {boolean} isFolder */
  removeCommands = (key, isFolder) => [curlV2('DELETE', key, isFolder ? 'recursive=true' : '')];

  /** @param {Change[]} changes */
  changeCommands([change, second]) {
    const isPut = !second && change.value !== null && !change.source;
    return isPut ? [`${curlV2('PUT', change.key, conditionOf(change))} -d value=${escape(change.value ?? '')}`] : [];
  }
}

/** The first pages of a level. @param {Store} store @param {string} prefix @param {number} pages */
export async function levelOf(store, prefix, pages, withValues = false) {
  const level = await store.level(prefix, undefined, withValues);
  for (let count = 1; count < pages && level.next; count++) {
    const { entries, next } = await store.level(prefix, level.next, withValues);
    level.entries.push(...entries);
    level.next = next;
  }
  return level;
}
