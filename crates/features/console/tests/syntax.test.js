// The checks and formatters of the editor, compared with `JSON.parse` and PyYAML, and the diff.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { test } from 'node:test';
import { cluster } from './harness.js';

Object.defineProperty(globalThis, 'navigator', { value: { languages: ['en'] } });
globalThis.document = { createElement: () => ({ setAttribute() {}, replaceChildren() {} }) };
const [{ analyzeJson, languageOf, offsetOf, positionOf }, { colorYaml, indentYaml }, { formatJson }, { compare }] =
  await Promise.all(['syntax', 'yaml', 'formats', 'diff'].map((name) => import(`../web/${name}.js`)));

const ROUNDS = Number(process.env.QUORATE_ROUNDS ?? 1000);

const YAML = [
  '# shop\nserver:\n    port:   8080  # public\n    # Norway\n    country: no\n    version: 1.10\n    id: 12345678901234567890\nhosts:\n-   a\n-   name: b\n    tags: [x, "y z"]\n',
  'a:\n     keep: |+\n          one\n            # two\n\n     fold: >-  # why\n       x\n\n        y\n      # after\n     stated: |2\n          deep\n       flat',
  'base: &base\n   url: http://a:1/#b\nother:\n   <<: *base\n   text: one\n      two\n   said: "a \\\n      b\\n"\n   it: \'it\'\'s\n\n       so\'\n',
  '%YAML 1.1\n---\n- - a\n  -   !!str 1\n-   ? k\n    : - v\n-\n     &x k: {a: 1,  # one\n        b: [2, 3], c}\n...\n--- |\n  text\n',
  ' 键:\n - |\n    a\n   \n      \n - empty: >\n   next:\n       |1-\n      b\n "q": !t\n    - ~\n',
];

/** The same small edits of the texts in each run. */
function* mutations(texts, pieces) {
  let state = 1;
  const below = (bound) => (state = (state * 48271) % 0x7fffffff) % bound;
  for (let round = 0; round < ROUNDS; round++) {
    let text = texts[round % texts.length];
    for (let edits = 1 + below(3); edits > 0; edits--) {
      const at = below(text.length + 1);
      text = text.slice(0, at) + pieces[below(pieces.length)] + text.slice(at + below(3));
    }
    yield text;
  }
}

/** For each text, the parser's events with their values, styles, anchors and tags; null if it is invalid. */
function pyYaml(texts) {
  const script = `
import json, sys, yaml
def events(text: str) -> list | None:
    try:
        parsed = yaml.parse(text, getattr(yaml, "CBaseLoader", yaml.BaseLoader))
        return [f"{event} {getattr(event, 'style', '')}" for event in parsed]
    except yaml.YAMLError:
        return None
print(json.dumps([events(text) for text in json.load(sys.stdin.buffer)]))`;
  return JSON.parse(execFileSync('python3', ['-c', script], { input: JSON.stringify(texts), maxBuffer: 1e9 }));
}

test('JSON is judged like JSON.parse, and formatting keeps every token', () => {
  const sample = '{"id":12345678901234567890,"2":[1.10,-0,1E400,true,null,{}],"1":"\\u00e9 \\" ,:","id":[ ]}\n';
  const compact = (text) => text.replace(/("(?:[^"\\]|\\.)*")|\s+/g, '$1');
  for (const text of [sample, ...mutations([sample, '[0, "a"]'], ['', '//', ...'{}[]",:\\ \n\t0.e-\u00a0'])]) {
    if (analyzeJson(text).error) {
      assert.throws(() => JSON.parse(text), text);
      assert.equal(formatJson(text), null);
    } else {
      JSON.parse(text);
      assert.equal(compact(formatJson(text)), compact(text));
    }
  }
});

test('formatting YAML changes the indentation, and keeps scalars and comments', () => {
  assert.equal(indentYaml(YAML[0]), '# shop\nserver:\n  port: 8080  # public\n  # Norway\n  country: no\n  version: 1.10\n  id: 12345678901234567890\nhosts:\n  - a\n  - name: b\n    tags: [x, "y z"]\n');
  assert.equal(indentYaml('a:\n    - |\n         x:   1\n          - y\n    - b:   >2\n          z\n'), 'a:\n  - |\n    x:   1\n     - y\n  - b: >2\n        z\n');
});

test('PyYAML reads YAML like the original whenever the server accepts its formatting', async (t) => {
  const [member] = await cluster(1);
  const texts = [...YAML, ...mutations(YAML, ['', '', '  ', '\n  ', ': ', '- ', ' #', ...' \n\t:-#"\'[]{},|>\\?'])];
  const formatted = texts.map(indentYaml);
  const [before, after] = [texts, formatted].map(pyYaml);
  const words = (text) => text.split('\n').map((line) => line.match(/[^ \t]+/g));
  let accepted = 0;
  for (const [at, original] of texts.entries()) {
    assert.deepEqual(words(formatted[at]), words(original));
    const body = JSON.stringify({ text: formatted[at], original });
    const { isSame } = await (await fetch(`${member.url}/console/api/yaml`, { method: 'POST', body, headers: { 'x-quorate-console': '1' } })).json();
    if (at < 3) assert.ok(isSame, formatted[at]);
    if (!isSame) continue;
    assert.ok(before[at], original);
    assert.deepEqual(after[at], before[at], original);
    if (formatted[at] !== original) accepted++;
  }
  t.diagnostic(`${accepted} of ${before.filter(Boolean).length} valid texts were reformatted and compared`);
  assert.ok(accepted > ROUNDS / 5);
});

test('the colors of YAML are in order, and end where its scalars do', () => {
  const text = '- a: "x # y" # z\n  b: |\n    c: 1\n  d: 1';
  const tokens = colorYaml(text).map(({ start, end, kind }) => `${kind} ${text.slice(start, end).trim()}`);
  assert.deepEqual(tokens, ['key a', 'string "x # y"', 'comment # z', 'key b', 'meta |', 'string c: 1', 'key d', 'literal 1']);
  for (const mutated of mutations(YAML, [...' \n\r\t:-#"\'|\u2028'])) {
    const bounds = [0, ...colorYaml(mutated).flatMap(({ start, end }) => [start, end]), mutated.length];
    assert.deepEqual(bounds, bounds.toSorted((a, b) => a - b), mutated);
  }
});

test('an error in JSON has its line, its column and its cause', () => {
  for (const [text, line, column, cause] of [
    ['{"😀":1 "b":2}', 1, 8, /Expected a comma or }/],
    ['{\n  "a": 1,\n}', 3, 1, /Expected a key/],
    ['['.repeat(100_000), 1, 100_001, /ends too early/],
  ]) {
    const { at, message } = analyzeJson(text).error;
    assert.deepEqual(positionOf(text, at), { line, column });
    assert.equal(offsetOf(text, { line, column }), at);
    assert.match(message, cause);
  }
});

test('other text is not mistaken for JSON or YAML', () => {
  for (const text of ['', '42', '[::1]:80', '[main]\na=1', 'http://a:1', 'error: open: denied', '{{ name }}', '# a\nb=c', 'Note: this is\nprose']) assert.equal(languageOf('/a', text), 'text', text);
  for (const text of ['# c\r\na: 1\r\n', 'a: "b: c"', 'a: |\n  b', '- a\n- b']) assert.equal(languageOf('/a', text), 'yaml', text);
  assert.equal(languageOf('/a.yml', ''), 'yaml');
});

test('a diff leads from the old lines to the new ones with the fewest edits', () => {
  const longestCommon = (a, b) => a.reduce((above, line) => b.reduce((row, other, at) => [...row, line === other ? above[at] + 1 : Math.max(row[at], above[at + 1])], [0]), Array(b.length + 1).fill(0)).at(-1);
  const check = (a, b) => {
    const { lines, isMinimal } = compare(a, b);
    const without = (sign) => lines.filter(([other]) => other !== sign).map(([, line]) => line);
    assert.deepEqual([without('+'), without('-')], [a, b]);
    return isMinimal ? lines.filter(([sign]) => sign === ' ').length : null;
  };
  const texts = [...mutations(['abcabba', 'cbabac', '', 'aaaabaaaab', 'abcdefg'], ['', 'ab', ...'abcx'])].map((text) => [...text]);
  texts.forEach((a, at) => assert.equal(check(a, texts.at(at - 1)), longestCommon(a, texts.at(at - 1))));

  const many = Array.from({ length: 20_000 }, (_, at) => String(at));
  assert.equal(check(many, many.map((line, at) => (at % 2 ? line : `${line}!`))), 10_000);
  assert.equal(check(many, many.toReversed()), null);
});
