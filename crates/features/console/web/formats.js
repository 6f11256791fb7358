// Values as text, JSON, YAML, hex, or as objects of Kubernetes.

import { hex, show, toText } from './bytes.js';

/** @typedef {'text' | 'json' | 'yaml' | 'hex' | 'kubernetes'} Format */
/** @typedef {string | { isList: boolean, items: [string, Tree][] }} Tree JSON with its numbers and names as they were written. */

/** Larger values are shown only as text or hex, and in part. */
export const SHOWN_BYTES = 200_000;
const DEPTH_MAX = 64;

/** @param {string} text valid JSON @returns {Tree | null} null if it is nested too deeply */
function parseJson(text) {
  const tokens = text.match(/"(?:[^"\\]+|\\.)*"|[{}[\]]|[^\s{}[\],:"]+/g) ?? [];
  let at = 0;
  /** @type {(depth: number) => Tree} */
  const next = (depth) => {
    const token = tokens[at++];
    if (token !== '{' && token !== '[') return token;
    if (depth > DEPTH_MAX) throw new RangeError('too deep');
    /** @type {[string, Tree][]} */
    const items = [];
    while (tokens[at] !== '}' && tokens[at] !== ']') items.push([token === '{' ? tokens[at++] : '', next(depth + 1)]);
    at++;
    return { isList: token === '[', items };
  };
  try {
    return next(0);
  } catch {
    return null;
  }
}

/** @param {string} text */
function validTree(text) {
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  return parseJson(text);
}

/** @param {string | null} text */
const treeOf = (text) => (text !== null && text.length <= SHOWN_BYTES && /^\s*[{[]/.test(text) ? validTree(text) : null);

/** Indents JSON, and keeps each token as it was written. @param {string} text @returns {string | null} */
export function formatJson(text) {
  const tree = validTree(text);
  return tree && json(tree) + (text.endsWith('\n') ? '\n' : '');
}

/** @param {Tree} tree @returns {string} */
function json(tree, indent = '') {
  if (typeof tree === 'string') return tree;
  const lines = tree.items.map(([name, item]) => `\n${indent}  ${name && `${name}: `}${json(item, `${indent}  `)}`);
  const body = lines.length ? `${lines.join(',')}\n${indent}` : '';
  return tree.isList ? `[${body}]` : `{${body}}`;
}

/** Drops the quotes of a string that YAML can't take for anything else. @param {string} token */
const bare = (token) => (/^"(?!(?:true|false|null|yes|no|on|off|y|n)")[a-z/][\w./-]*"$/i.test(token) ? token.slice(1, -1) : token);

/** @param {Tree} tree @returns {string[]} */
function yaml(tree) {
  if (typeof tree === 'string' || !tree.items.length) return [bare(json(tree))];
  return tree.items.flatMap(([name, item]) => {
    const [first, ...rest] = yaml(item);
    const below = rest.map((line) => `  ${line}`);
    if (tree.isList) return [`- ${first}`, ...below];
    return typeof item === 'string' || !item.items.length ? [`${bare(name)}: ${first}`] : [`${bare(name)}:`, `  ${first}`, ...below];
  });
}

/** @param {string} bytes */
function dump(bytes) {
  const line = (/** @type {string} */ part, /** @type {number} */ number) =>
    `${(number * 16).toString(16).padStart(6, '0')}  ${[...part].map(hex).join(' ').padEnd(47)}  ${part.replace(/[^ -~]/g, '.')}`;
  return (bytes.match(/[^]{1,16}/g) ?? []).map(line).join('\n');
}

/** The fields of a protobuf message. @param {string} bytes @returns {[number, string | bigint][] | null} */
function fields(bytes) {
  let at = 0;
  const varint = () => {
    let value = 0n;
    for (let shift = 0n; at < bytes.length && shift < 70n; shift += 7n) {
      const byte = bytes.charCodeAt(at++);
      value |= BigInt(byte & 127) << shift;
      if (byte < 128) return value;
    }
    at = Infinity;
    return 0n;
  };
  /** @type {[number, string | bigint][]} */
  const found = [];
  while (at < bytes.length) {
    const tag = Number(varint());
    const length = { 0: 0, 1: 8, 2: -1, 5: 4 }[tag % 8];
    if (length === undefined || tag < 8) return null;
    const count = length < 0 ? Number(varint()) : length;
    found.push([Math.floor(tag / 8), length === 0 ? varint() : bytes.slice(at, (at += count))]);
  }
  return at === bytes.length ? found : null;
}

/** @param {string} bytes @param {number} number */
const part = (bytes, number) => String(fields(bytes)?.find(([known]) => known === number)?.[1] ?? '');

/** Without a schema, fields have only their numbers. @param {string} bytes @returns {string[]} */
function outline(bytes, indent = '') {
  return (fields(bytes) ?? []).flatMap(([number, value]) => {
    if (value === '' || value === 0n) return [];
    if (typeof value === 'bigint') return `${indent}${number}: ${BigInt.asIntN(64, value)}`;
    const isMessage = /[^ -~\x80-\xff]/.test(value) && indent.length < DEPTH_MAX && fields(value);
    return isMessage ? [`${indent}${number}:`, ...outline(value, `${indent}  `)] : `${indent}${number}: ${show(value)}`;
  });
}

/**
 * What an object of Kubernetes is. Source: its `runtime.Unknown` and `ObjectMeta`; custom resources are JSON.
 * @param {string} bytes @returns {{ apiVersion: string, kind: string, name: string, namespace: string } | null}
 */
export function kubernetes(bytes) {
  if (bytes.startsWith('k8s\0')) {
    const [type, meta] = [part(bytes.slice(4), 1), part(part(bytes.slice(4), 2), 1)];
    const [apiVersion, kind, name, namespace] = [part(type, 1), part(type, 2), part(meta, 1), part(meta, 3)].map(show);
    return kind ? { apiVersion, kind, name, namespace } : null;
  }
  const text = toText(bytes.slice(0, SHOWN_BYTES));
  const { apiVersion, kind, metadata } = text && treeOf(text) ? JSON.parse(text) : {};
  const isObject = [apiVersion, kind, metadata?.name].every((field) => typeof field === 'string');
  return isObject ? { apiVersion, kind, name: metadata.name, namespace: String(metadata.namespace ?? '') } : null;
}

/** @param {string} bytes @returns {string | null} null unless it is text that people read */
export function readable(bytes) {
  const text = toText(bytes);
  return text === null || /[^\P{Cc}\t\n\r]/u.test(text) ? null : text;
}

/** The formats of a value, the best one first. @param {string} bytes @returns {Format[]} */
export function formatsOf(bytes) {
  if (bytes.startsWith('k8s\0') && kubernetes(bytes)) return ['kubernetes', 'hex'];
  const text = readable(bytes);
  if (text === null) return ['hex'];
  return treeOf(text) ? ['json', 'yaml', 'text', 'hex'] : ['text', 'hex'];
}

/** At most `SHOWN_BYTES` of a value, in one of its formats. @param {string} bytes @param {Format} format */
export function render(bytes, format) {
  if (format === 'hex') return dump(bytes.slice(0, SHOWN_BYTES));
  if (format === 'kubernetes') {
    const head = Object.entries(kubernetes(bytes) ?? {}).flatMap(([name, value]) => (value ? `${name}: ${value}` : []));
    return [...head, '', ...outline(part(bytes.slice(4), 2))].join('\n').slice(0, SHOWN_BYTES);
  }
  const text = toText(bytes) ?? '';
  const tree = format !== 'text' && treeOf(text);
  if (!tree) return text.slice(0, SHOWN_BYTES);
  return format === 'json' ? json(tree) : yaml(tree).join('\n');
}
