// The editor of values, and the diff before a save.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { cluster, open, until } from './harness.js';

const [member] = await cluster(1);
const at = (place) => `${member.url}/console/#/${place}`;

test('the editor locates an error, warns before saving it, and formats without changing a value', async (t) => {
  const json = '{"id":12345678901234567890,"rate":1.10}';
  await member.putMany([['/edit/json', json], ['/edit/yaml', 'shop:\r\n     # Norway\r\n     country:   no\r\n']]);
  const { page, sees, press, confirm, closed, write, go, review } = await open(t, at('keys?key=/edit/json'));
  const save = async (action) => {
    await press('Review and save');
    await confirm(action);
    await closed();
  };
  await press('Edit');
  await write('Value', json.replace(',', ''));
  await sees('Invalid JSON at line 1, column 27.');
  await press('Go to error');
  await press('Review and save');
  await sees('Save anyway');
  assert.equal(await page.locator('del mark').textContent(), ',');
  await review('invalid');
  await confirm('Cancel');
  await closed();
  await press('Go to error');
  await page.keyboard.type(',');
  await press('Reformat');
  await press('Undo formatting');
  assert.equal(await page.locator('textarea').inputValue(), json);
  await press('Reformat');
  await save('Save');

  await go('keys?key=/edit/yaml');
  await sees('Norway');
  await press('Edit');
  await press('Reformat');
  await sees('Undo formatting');
  assert.deepEqual(await page.locator('.editor .syntax-key').allTextContents(), ['shop', 'country']);
  await save('Save');
  assert.deepEqual(Object.values(await member.all('/edit/')), ['{\n  "id": 12345678901234567890,\n  "rate": 1.10\n}', 'shop:\r\n  # Norway\r\n  country: no\r\n']);

  await press('Edit');
  await write('Value', `shop:\n  # <b>Norway</b>\n  port: 8080\n  motto: ${'fresh every day 新鲜 '.repeat(60)}\n  hosts: [a, b]\n tls: true\n\n\n`);
  await sees('Invalid YAML at line 6, column 2.');
  assert.ok(await page.locator('textarea').evaluate((area) => area.scrollHeight <= area.clientHeight + 1), 'both layers wrap alike');
  await review('editor');
  await save('Save anyway');
  assert.match((await member.all('/edit/'))['/edit/yaml'], /\n tls/);
});

test('YAML has one check in flight, is formatted only with the same meaning, and a failed check says so', async (t) => {
  const quoted = 'a:   "one\n   two:   three"\n';
  await member.put('/check/app.yaml', quoted);
  const { page, sees, press, write } = await open(t, at('keys?key=/check/app.yaml'));
  await press('Edit');
  await press('Reformat');
  await sees('cannot be formatted safely');
  assert.equal(await page.locator('textarea').inputValue(), quoted);

  const held = [];
  await page.route('**/api/yaml', (route) => held.push(route));
  await write('Value', 'a: [');
  await until('the check is sent', () => held.length);
  await write('Value', 'a: 1');
  await write('Value', 'a: 2');
  await press('Review and save');
  assert.equal(held.length, 1);
  await held[0].continue();
  await until('the newest text is checked', () => held.length > 1);
  assert.deepEqual(held.map((route) => route.request().postDataJSON().text), ['a: [', 'a: 2']);

  await held[1].abort();
  await page.locator('dialog').getByText('The syntax of this value was not checked.').waitFor();
  assert.equal(await page.getByText('Invalid YAML').count(), 0);
});

test('a diff shows exactly the edits of a long value, and every line of a long diff', async (t) => {
  const { page, sees, press, confirm, closed, go } = await open(t, at('keys'));
  const edits = () => page.locator('dialog .diff :is(del, ins)').allTextContents();
  const preview = async (key, before, after) => {
    await member.put(key, before);
    await go(`keys?key=${key}`);
    await sees(before.slice(0, 20));
    await press('Edit');
    await page.locator('textarea').evaluate((area, value) => {
      area.value = value;
      area.dispatchEvent(new Event('input'));
    }, after);
    await press('Review and save');
    await page.locator('dialog .diff').waitFor();
  };
  const cancel = async () => {
    await confirm('Cancel');
    await closed();
  };

  for (const count of [1500, 20_000]) {
    const lines = Array.from({ length: count }, (_, line) => `line ${line} of ${count}`);
    await preview(`/diff/${count}`, lines.join('\n'), lines.with(1, 'first').with(-2, 'last').join('\n'));
    assert.deepEqual(await edits(), [`- ${lines[1]}\n`, '+ first\n', `- ${lines.at(-2)}\n`, '+ last\n']);
    await cancel();
  }

  const wide = 'many words '.repeat(25_000);
  await preview('/diff/wide', `${wide}old`, `${wide}new`);
  assert.deepEqual(await page.locator('dialog .diff mark').allTextContents(), ['old', 'new']);
  assert.ok((await edits()).join('').length < 1000);
  await cancel();

  await preview('/diff/long', 'a short value', Array.from({ length: 450 }, (_, line) => `row ${line}`).join('\n'));
  await press('Show all 451');
  assert.equal((await edits()).at(-1), '+ row 449\n');
});
