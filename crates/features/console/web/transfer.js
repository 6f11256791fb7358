// Files of keys. The JSON is that of `etcdctl get -w json`, so each reads what the other writes.

import { fromText, show } from './bytes.js';
import { readable } from './formats.js';
import { t } from './i18n.js';

/** @typedef {{ key: string, value: string }} Item */

/** A field that no spreadsheet takes for a formula. @param {string} text */
const cell = (text) => `"${(/^\s*[=+\-@＝＋－＠]|^[\t\r\n]/.test(text) ? `'${text}` : text).replaceAll('"', '""')}"`;

/** @type {Record<string, { head: string, line: (item: Item, at: number) => string, tail: string }>} */
export const WRITERS = {
  json: { head: '{"kvs":[', line: ({ key, value }, at) => `${at ? ',' : ''}\n{"key":"${btoa(key)}","value":"${btoa(value)}"}`, tail: '\n]}\n' },
  csv: { head: '\ufeffkey,value\r\n', line: ({ key, value }) => `${cell(show(key))},${cell(readable(value) ?? show(value))}\r\n`, tail: '' },
};

/** Also reads a plain object of names and texts. Of two equal keys the last counts. @param {Uint8Array} bytes @returns {Item[]} */
export function parse(bytes) {
  // PowerShell saves UTF-16. The decoder drops a byte order mark.
  const encoding = { 255: 'utf-16le', 254: 'utf-16be' }[bytes[0]] ?? 'utf-8';
  let file;
  try {
    file = JSON.parse(new TextDecoder(encoding, { fatal: true }).decode(bytes));
  } catch (error) {
    throw new Error(t('The file is not valid JSON and may be truncated. Nothing was changed. ({0})', String(error)), { cause: error });
  }
  if (file?.kvs && file.more) throw new Error(t('The file contains only the first page of a paginated result. Nothing was changed.'));
  const wrong = new Error(t('The file is neither an export nor an object that maps keys to strings. Nothing was changed.'));
  let pairs;
  try {
    pairs = Array.isArray(file.kvs)
      ? file.kvs.map((/** @type {any} */ kv) => [atob(kv.key.trim()), atob((kv.value ?? '').trim())])
      : Object.entries(file).map(([key, value]) => [fromText(key), typeof value === 'string' ? fromText(value) : null]);
  } catch {
    throw wrong;
  }
  const items = new Map(pairs);
  if (!items.size || items.has('') || [...items.values()].includes(null) || typeof file !== 'object' || Array.isArray(file)) throw wrong;
  return [...items].map(([key, value]) => ({ key, value }));
}
