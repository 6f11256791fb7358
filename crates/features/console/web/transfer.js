// Writes files of keys: the JSON of `quorate keys export`, the JSON of `etcdctl get -w json`, and CSV.

import { show, toText } from './bytes.js';
import { readable } from './formats.js';

/** @typedef {{ key: string, value: string, lease?: string }} Item */

const ENCODED_NAME = 'base64:';

/** A field that no spreadsheet takes for a formula. @param {string} text */
const cell = (text) => `"${(/^\s*[=+\-@＝＋－＠]|^[\t\r\n]/.test(text) ? `'${text}` : text).replaceAll('"', '""')}"`;

/** @param {Item} item */
function writeEntry({ key, value }) {
  const name = key.startsWith(ENCODED_NAME) ? null : toText(key);
  const text = name === null || value.includes('\0') ? null : toText(value);
  return `${JSON.stringify(name ?? ENCODED_NAME + btoa(key))}: ${text === null ? `{"base64": "${btoa(value)}"}` : JSON.stringify(text)}`;
}

/** Each returns the parts of a file. @type {Record<string, (items: Item[]) => string[]>} */
export const WRITERS = {
  json: (items) => ['{', ...items.map((item, at) => `${at ? ',' : ''}\n  ${writeEntry(item)}`), items.length ? '\n}\n' : '}\n'],
  etcdctl: (items) => ['{"kvs":[', ...items.map(({ key, value, lease }, at) => `${at ? ',' : ''}\n{"key":"${btoa(key)}","value":"${btoa(value)}"${lease ? `,"lease":${lease}` : ''}}`), '\n]}\n'],
  csv: (items) => ['\ufeffkey,value\r\n', ...items.map(({ key, value }) => `${cell(show(key))},${cell(readable(value) ?? show(value))}\r\n`)],
};
