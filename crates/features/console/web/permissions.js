// What a set of roles may do, by etcd's rules: the ranges of all roles count together.

import { rangeOf } from './bytes.js';

/** @typedef {{ role: string, type: string, key: string, end: string }} Permission An empty `end` means one key, `\0` no end. */
/** @typedef {'READ' | 'WRITE'} Kind */

/** Above every string of bytes. */
const INFINITY = '\u0100';

/** @param {{ key: string, end: string }} range */
const bounds = ({ key, end }) => [key || '\0', end === '\0' ? INFINITY : end || `${key}\0`];

/** @param {string} role @param {any[]} [perm] as the gateway has them @returns {Permission[]} */
export function permissionsOf(role, perm = []) {
  if (role === 'root') return [{ role, type: 'READWRITE', key: '\0', end: '\0' }];
  return perm.map((one) => ({ role, type: one.permType ?? 'READ', key: atob(one.key ?? ''), end: atob(one.range_end ?? '') }));
}

/** @param {Permission} permission @returns {string | null} its prefix, if it has all keys with one */
export function prefixOf({ key, end }) {
  if (key <= '\0' && end === '\0') return '';
  return rangeOf(key).end === end ? key : null;
}

/**
 * @param {Permission[]} permissions @param {Kind} kind @param {string} key @param {boolean} isPrefix
 * @returns {{ by: Permission[], lacking: string | null }} those that count, and the first key that none covers
 */
export function judge(permissions, kind, key, isPrefix) {
  const [first, end] = bounds(isPrefix ? rangeOf(key) : { key, end: '' });
  const by = [];
  for (let at = first; at < end;) {
    const covering = permissions.find((one) => one.type.includes(kind) && bounds(one)[0] <= at && at < bounds(one)[1]);
    if (!covering) return { by, lacking: at };
    by.push(covering);
    at = bounds(covering)[1];
  }
  return { by, lacking: null };
}
