// The modules that need no page.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { readFileSync, readdirSync } from 'node:fs';
import { test } from 'node:test';

Object.defineProperty(globalThis, 'navigator', { value: { languages: ['en'] } });
const [{ escape, excerpt, fromText, show, typed, unescape }, { formatsOf, kubernetes, render }, permissions, { WRITERS }, { default: zh }] =
  await Promise.all(['bytes', 'formats', 'permissions', 'transfer', 'zh'].map((name) => import(`../web/${name}.js`)));

/** The same strings of bytes in each run. */
function* samples(count, pieces) {
  let state = 1;
  const below = (bound) => (state = (state * 48271) % 0x7fffffff) % bound;
  while (count--) yield Array.from({ length: below(12) }, () => (below(3) ? pieces[below(pieces.length)] : String.fromCharCode(below(256)))).join('');
}

test('every text has its Chinese, with the same values', () => {
  const web = new URL('../web/', import.meta.url);
  const sources = readdirSync(web, { recursive: true }).filter((name) => name.endsWith('.js')).map((name) => readFileSync(new URL(name, web), 'utf8'));
  const used = new Set(sources.flatMap((source) => [...source.matchAll(/\bt\('((?:[^'\\]|\\.)*)'/g)].map(([, text]) => text.replaceAll('\\\\', '\\'))));
  assert.deepEqual(new Set(Object.keys(zh)), used);
  for (const text of used) assert.deepEqual(new Set(zh[text].match(/\{\d\}/g)), new Set(text.match(/\{\d\}/g)), text);
});

test('any name is shown without hidden characters, and is typed and linked as it is', () => {
  for (const bytes of samples(3000, ['\\', 'x', '41', '%', '+', '&', ...['é', '键', '\u202e', '\ufeff', '😀'].map(fromText)])) {
    assert.doesNotMatch(show(bytes), /\p{C}/u);
    assert.equal(typed(show(bytes)), bytes);
    assert.equal(unescape(escape(bytes)), bytes);
  }
});

test('a shell reads each quoted word as it was', async () => {
  Object.assign(globalThis, { location: {}, document: { createElement: () => ({ setAttribute() {}, replaceChildren() {} }) } });
  for (const name of ['localStorage', 'sessionStorage']) Object.defineProperty(globalThis, name, { value: { getItem: () => null } });
  const { quote } = await import('../web/commands.js');
  const words = [...samples(300, ["'", '$(x)', '`', '\\', '!', ' ', '\n', '~', '*', fromText('键')])].filter((word) => !word.includes('\0'));
  const printed = execFileSync('bash', ['-c', `printf '%s\\0' ${words.map(quote).join(' ')}`]).toString('latin1');
  assert.deepEqual(printed.split('\0').slice(0, -1), words);
});

test('JSON keeps its numbers and its order, and no value breaks a format', () => {
  const value = '{"id":12345678901234567890,"2":[{"a":"no","b":[]}],"1":"x y"}';
  assert.equal(render(value, 'json').replace(/\n */g, '').replaceAll(': ', ':'), value);
  assert.equal(render(value, 'yaml'), 'id: 12345678901234567890\n"2":\n  - a: "no"\n    b: []\n"1": "x y"');
  const odd = [...samples(3000, ['{', '}', '[', ']', '"', '1', '\n', '\x12', '\x02'])];
  for (const bytes of [...odd, ...odd.map((rest) => `k8s\0\n\x03\x12\x01A${rest}`), '['.repeat(5000) + ']'.repeat(5000), `{"${'a'.repeat(150_000)}`]) {
    kubernetes(bytes);
    for (const format of formatsOf(bytes)) assert.equal(typeof render(bytes, format), 'string');
  }
});

test('an export names the lease of a key, and tables have no formulas', () => {
  const items = [{ key: '\xff/a', value: '\0', lease: '7587869753155676930' }, { key: '=1+1', value: ' @x "y"' }];
  const written = (write) => write(items).join('');
  assert.equal(written(WRITERS.etcdctl), '{"kvs":[\n{"key":"/y9h","value":"AA==","lease":7587869753155676930},\n{"key":"PTErMQ==","value":"IEB4ICJ5Ig=="}\n]}\n');
  assert.ok(written(WRITERS.csv).endsWith('"\'=1+1","\' @x ""y"""\r\n'));
});

test('an excerpt has only whole characters, on one line', () => {
  const bytes = fromText('aé\n键😀\r\nz');
  for (let start = 0; start <= bytes.length; start++) {
    for (let end = start; end <= bytes.length; end++) assert.doesNotMatch(show(excerpt(bytes.slice(start, end))), /\\x/);
  }
  assert.equal(show(excerpt(bytes)), 'aé 键😀 z');
});

test('the ranges of all roles count together', () => {
  const given = [['a', 'c'], ['c', 'e'], ['x', '']].map(([key, end]) => ({ role: 'r', type: 'READ', key, end }));
  const lacking = (kind, key, isPrefix) => permissions.judge(given, kind, key, isPrefix).lacking;
  assert.deepEqual([lacking('READ', 'b', true), lacking('READ', 'x', false), lacking('READ', 'd', true)], [null, null, null]);
  assert.deepEqual([lacking('READ', 'x', true), lacking('READ', '', true), lacking('WRITE', 'b', false)], ['x\0', '\0', 'b']);
});
