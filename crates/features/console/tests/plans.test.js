// Imports and rollbacks do what their previews list, also when something goes wrong.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { fromText } from '../web/bytes.js';
import { base64, cluster, open, until } from './harness.js';

const [member] = await cluster(1, ['--bcrypt-cost=4']);
const at = (place) => `${member.url}/console/#/${place}`;
const grant = async () => (await member.call('lease/grant', { TTL: 600 })).ID;
const pairOf = async (key) => (await member.call('kv/range', { key: base64(key) })).kvs?.[0];
const removeAll = (prefix) => member.call('kv/deleterange', { key: base64(prefix), range_end: base64(`${prefix}~`) });
const numbered = (count, prefix, value) => Array.from({ length: count }, (_, number) => [`${prefix}${String(number).padStart(4, '0')}`, value]);
const v2 = async (path, fields) => (await fetch(`${member.url}/v2/keys${path}`, fields && { method: 'PUT', body: new URLSearchParams(fields) })).json();

async function api(path, request, token) {
  const response = await fetch(`${member.url}/console/api/${path}`, { method: 'POST', body: JSON.stringify(request), headers: { 'x-quorate-console': '1', ...(token && { authorization: token }) } });
  return response.json();
}

async function preview({ page, press, confirm }, content, { name = 'keys.json', prunes = false } = {}) {
  await press('Import');
  await page.getByLabel('File').setInputFiles({ name, mimeType: 'text/plain', buffer: Buffer.from(content) });
  if (prunes) await page.getByLabel('Delete keys that are not imported').check();
  await confirm('Preview');
}

/** The server gets the next change, but the browser no response. */
const loseResponse = (page) => page.route('**/api/apply', (route) => route.fetch().then(() => route.abort()), { times: 1 });

const rollBack = (page, revision) => page.locator('.history > li', { has: page.getByRole('link', { name: `Revision ${revision}`, exact: true }) }).getByRole('button', { name: 'Roll back to before this' }).click();

test('an import lists its deletions first, has every row, and survives a lost response', async (t) => {
  await member.putMany([...numbered(5, '/big/kept', 'old'), ['/big/zz', 'surplus']]);
  const file = Object.fromEntries([...numbered(5, 'kept', 'new'), ...numbered(600, 'added', 'new')]);
  const steps = await open(t, at('keys?path=/big/'));
  const { page, sees, confirm, closed, review } = steps;
  await preview(steps, JSON.stringify(file), { prunes: true });
  await sees('600 new, 5 replaced, 1 deleted');
  const rows = page.locator('.preview summary');
  assert.deepEqual((await rows.allTextContents()).slice(0, 2).map((text) => text.trim()), ['deleted /big/zz', 'replaced /big/kept0000']);
  await review('import-preview');
  await confirm('Show all 606');
  assert.equal(await rows.count(), 606);

  await loseResponse(page);
  await confirm('Import');
  await sees('The change may or may not have been made.');
  await confirm('Import');
  await sees('Done');
  await closed();
  assert.deepEqual(await member.all('/big/'), Object.fromEntries(Object.entries(file).map(([name, value]) => [`/big/${name}`, value])));
  await page.locator('.tree').getByText('605').last().waitFor();
});

test('a small import is one revision, or changes nothing if a key has changed', async (t) => {
  await member.put('/small/a', 'old');
  const steps = await open(t, at('keys?path=/small/'));
  const { sees, confirm, closed } = steps;
  const file = `a: new\n${numbered(99, 'b', '1').map((pair) => pair.join(': ')).join('\n')}\n`;
  await preview(steps, file, { name: 'keys.yaml' });
  await sees('99 new, 1 replaced');
  await member.put('/small/a', 'theirs');
  await confirm('Import');
  await sees('0 of 100 keys were changed');
  assert.deepEqual(await member.all('/small/'), { '/small/a': 'theirs' });
  await confirm('Close');

  await preview(steps, Buffer.from(`\ufeff${file.replaceAll('\n', '\r\n')}`, 'utf16le'), { name: 'keys.YML' });
  await confirm('Import');
  await closed();
  assert.equal((await pairOf('/small/a')).mod_revision, (await pairOf('/small/b0098')).mod_revision);
});

test('a refused import needs an override for that very file', async (t) => {
  await member.putMany([['/wrong/a', '1'], ['/wrong/b', '2']]);
  const steps = await open(t, at('keys?path=/wrong/'));
  const { page, sees, confirm, closed, write } = steps;
  await preview(steps, '{"c":"3"}', { prunes: true });
  await page.getByLabel('Import it anyway').check();
  await write('Import into', '/wrong');
  await confirm('Preview');
  await sees('would delete 2 of 2 keys');
  await page.getByLabel('Import it anyway').check();
  await confirm('Preview');
  await confirm('Import');
  await closed();
  assert.deepEqual(await member.all('/wrong/'), { '/wrong/c': '3' });
});

test('any name and value that the page exports is imported as it was', async () => {
  Object.defineProperty(globalThis, 'navigator', { value: { languages: ['en'] } });
  const { WRITERS } = await import('../web/transfer.js');
  const pieces = ['base64:', 'kvs', '__proto__', '"', '\\', '1', '\0', '\r\n', '\xff', fromText('键'), fromText('\ufeff')];
  const words = pieces.flatMap((first) => ['', ...pieces].map((second) => first + second)).sort();
  const items = words.map((key, index) => ({ key, value: words.at(index - 1) }));
  const { changes } = await api('import', { name: 'keys.json', content: base64(WRITERS.json(items).join('')), prefix: base64('/any/'), force: true });
  assert.deepEqual(changes.map(({ key, value }) => ({ key: atob(key).slice('/any/'.length), value: atob(value) })), items);
});

test('rolling back a deletion spares later changes, without backups and at any size', async (t) => {
  const { page, sees, confirm, closed, go, review } = await open(t, at('keys'));
  for (const [folder, count] of [['/few/', 2], ['/many/', 1100]]) {
    const lost = numbered(count, `${folder}gone/`, 'lost');
    await member.putMany([...lost, [`${folder}gone/edited`, 'old']]);
    const { header } = await member.call('kv/deleterange', { key: base64(`${folder}gone/0`), range_end: base64(`${folder}gone/9`) });
    const later = [[`${folder}gone/edited`, 'new'], [`${folder}gone/created`, 'new']];
    await member.putMany(later);

    await go(`keys?path=${folder}&tab=history`);
    await rollBack(page, header.revision);
    await sees(`${count.toLocaleString('en')} new, 0 replaced, 0 deleted`);
    await confirm('Roll back');
    await closed();
    assert.deepEqual(await member.all(folder), Object.fromEntries([...lost, ...later]));
  }
  await go('keys?path=/few/&tab=history');
  await sees('No earlier changes were found.');
  await review('folder-history');
});

test('no key comes back without its lease, and none loses one silently', async (t) => {
  const [ended, alive] = [await grant(), await grant()];
  await member.put('/leased/dead', 'instance', ended);
  const revoked = Number((await member.call('lease/revoke', { ID: ended })).header.revision);
  await member.put('/leased/alive', 'instance', alive);
  await removeAll('/leased/alive');
  await member.put('/leased/later', 'permanent');
  const leased = await member.put('/leased/later', 'temporary', alive);

  const steps = await open(t, at('keys?key=/leased/dead&tab=history'));
  const { page, sees, press, confirm, closed, go } = steps;
  await rollBack(page, revoked);
  await sees('its lease has ended');
  await confirm('Close');

  await go('keys?key=/leased/alive&tab=history');
  await page.locator('h2').getByText('alive').waitFor();
  await press('Restore');
  await confirm('Restore');
  await closed();
  assert.equal((await pairOf('/leased/alive')).lease, alive);

  await go('keys?key=/leased/later&tab=history');
  await rollBack(page, leased);
  await sees('1 key would lose its lease or TTL');
  await confirm('Cancel');

  await go('keys?path=/leased/');
  await page.getByLabel('Select later').waitFor();
  await preview(steps, JSON.stringify({ kvs: [{ key: base64('/leased/dead'), value: '', lease: 7 }] }));
  await sees('left out keys with leases: /leased/dead');
  assert.equal(await pairOf('/leased/dead'), undefined);
});

test('a save whose response is lost blames no other client, and a restore ends a draft', async (t) => {
  await member.put('/one/key', 'first');
  const { page, sees, press, confirm, closed, write } = await open(t, at('keys?key=/one/key'));
  await press('Edit');
  await write('Value', 'second');
  await press('Review and save');
  await loseResponse(page);
  await confirm('Save');
  await sees('may or may not');
  await confirm('Save');
  await sees('Saved');

  await press('Edit');
  await write('Value', 'draft');
  await page.getByRole('link', { name: 'History' }).click();
  await press('Restore');
  await sees('This discards your unsaved edit');
  await confirm('Restore');
  await closed();
  await page.locator('.value').getByText('first').waitFor();
});

test('keys follow the cluster, and say so when the member hangs', async (t) => {
  await member.putMany([['/moving/a', '1'], ['/moving/b', '1']]);
  const { page, sees, offers } = await open(t, at('keys?path=/moving/'));
  await page.getByLabel('Select a', { exact: true }).check();
  await removeAll('/moving/a');
  await member.put('/moving/c', '1');
  for (const part of ['.tree', '.entries']) await page.locator(part).getByText('c', { exact: true }).waitFor();
  await sees('0 selected');
  assert.equal(await offers('Delete'), 0);

  member.child.kill('SIGSTOP');
  try {
    await page.locator('.pane').getByText('may be out of date').waitFor();
  } finally {
    member.child.kill('SIGCONT');
  }
  await page.locator('.pane').getByText('may be out of date').waitFor({ state: 'detached' });
});

test('the form for a new key follows the keyboard, and a long name leaves room for the other columns', async (t) => {
  await member.put(`/form/${'long'.repeat(100)}`, 'value');
  const { page, sees, press, closed, review } = await open(t, at('keys?path=/form/'));
  await sees('5 B');
  assert.ok(await page.locator('.entries .scroll').evaluate((table) => table.scrollWidth <= table.clientWidth));
  await review('long-name');
  await press('New key');
  await page.keyboard.press('Enter');
  await page.keyboard.type('text');
  await page.keyboard.press('Control+Enter');
  await sees('The name is that of a folder.');
  await page.getByLabel('Name', { exact: true }).fill('/form/key');
  await page.keyboard.press('Control+Enter');
  await closed();
  assert.deepEqual([await pairOf('/form/'), atob((await pairOf('/form/key')).value)], [undefined, 'text']);
});

test('v2 directories are created and timed, and an import spares keys that expire', async (t) => {
  const steps = await open(t, at('keys?api=v2'));
  const { page, sees, press, confirm, closed, write, go, review } = steps;
  const ttl = page.getByLabel('TTL in seconds');
  await press('New key');
  await write('Name', '/dir/');
  await confirm('Create');
  await sees('use New folder');
  await confirm('Cancel');
  await press('New folder');
  await write('Name', '/dir');
  await ttl.fill('9000000000');
  assert.equal(await ttl.evaluate((field) => field.validity.rangeOverflow), true);
  await ttl.fill('36000');
  await confirm('Create');
  await closed();

  await go('keys?api=v2&path=/dir/');
  await sees('expire in 10 h');
  await review('v2-directory');
  await press('Set TTL');
  await confirm('Set TTL');
  await until('the TTL is gone', async () => (await v2('/dir')).node.ttl === undefined);

  await Promise.all([v2('/dir/a', { value: 'old' }), v2('/dir/timed', { value: 'old', ttl: 600 }), v2('/dir/surplus', { value: 'old' })]);
  await preview(steps, '{"a":"new","b/c":"new","timed":"new"}', { prunes: true });
  await sees('1 new, 1 replaced, 1 deleted');
  await confirm('Import');
  await closed();
  const values = await Promise.all(['a', 'b/c', 'timed', 'surplus'].map(async (name) => (await v2(`/dir/${name}`)).node?.value));
  assert.deepEqual(values, ['new', 'new', 'old', undefined]);
  await go('keys?api=v2&key=/../dir/a');
  await page.locator('.value').getByText('new').waitFor();
});

test('a v2 plan foresees directories, their TTLs and values that it cannot copy', async (t) => {
  await v2('/q/timed', { dir: true, ttl: 600 });
  await Promise.all([v2('/q/empty', { dir: true }), v2('/q/timed/out', { value: '1' }), v2('/q/stays', { value: '1' }), v2('/q/db/host', { value: '1' })]);
  await fetch(`${member.url}/v2/keys/q/binary?value=%89PNG`, { method: 'PUT' });
  const steps = await open(t, at('keys?api=v2&path=/q/'));
  const { page, sees, press, confirm, closed, write, go } = steps;
  const cancel = () => confirm('Cancel').then(closed);
  for (const [file, name] of [['{"a":"1","db":"url"}', '/q/db'], ['{"a":"1","stays/x":"1"}', '/q/stays'], ['{"x":"1","x/y":"1"}', '/q/x']]) {
    await preview(steps, file);
    await sees(`${name} would be both a key and a directory`);
    await cancel();
  }
  await press('Delete');
  await page.locator('.preview').getByText('/q/empty/').waitFor();
  await v2('/q/stays', { value: '2' });
  await confirm('Delete 4 keys');
  await sees('Nothing was deleted in 1 folder');
  await confirm('Close');
  await press('Export');
  assert.deepEqual(JSON.parse(await steps.downloaded(() => confirm('Export'))), { 'db/host': '1', stays: '2' });
  await sees('its value may be binary');
  await confirm('Close');

  for (const [key, to, expected] of [['/q/timed/out', '/q/out', 'loses its expiry'], ['/q/stays', '/q/timed/stays', /^expires$/], ['/q/binary', '/q/moved', 'may be binary']]) {
    await go(`keys?api=v2&key=${key}`);
    await page.locator('h2').getByText(key.split('/').pop()).waitFor();
    if (key === '/q/timed/out') await sees('A directory above this key expires');
    await press('Rename');
    await write('New name', to);
    await confirm('Preview');
    await page.locator('dialog').getByText(expected).waitFor();
    await cancel();
  }
});

test('a rename names the key that it has skipped, and names show their spaces', async (t) => {
  await member.putMany([['/from/a', '1'], ['/from/a ', '1']]);
  const { sees, press, confirm, write } = await open(t, at('keys?path=/from/'));
  await press('Rename');
  await write('New name', '/to/');
  await confirm('Preview');
  await sees('2 new');
  await member.put('/from/a ', '2');
  await confirm('Rename');
  for (const text of ['1 of 2 keys were changed', '/from/a\\x20 → /to/a\\x20']) await sees(text);
  assert.deepEqual([await member.all('/from/'), await member.all('/to/')], [{ '/from/a ': '2' }, { '/to/a': '1' }]);
});

test('a plan has only the access of its user', async () => {
  await member.putMany([['/mine/a', 'own'], ['/read/a', 'shown'], ['/secret/a', 'hidden']]);
  await member.call('auth/role/add', { name: 'app' });
  for (const [permType, prefix] of [['READWRITE', '/mine'], ['READ', '/read']]) await member.call('auth/role/grant', { name: 'app', perm: { permType, key: base64(`${prefix}/`), range_end: base64(`${prefix}0`) } });
  for (const name of ['root', 'app']) {
    await member.call('auth/user/add', { name, password: name });
    await member.call('auth/user/grant', { user: name, role: name });
  }
  await member.call('auth/enable');
  const [root, token] = await Promise.all(['root', 'app'].map(async (name) => (await member.call('auth/authenticate', { name, password: name })).token));
  member.token = root;

  const importInto = (prefix) => ({ name: 'a.json', content: base64('{"a":"new"}'), prefix: base64(prefix) });
  const undo = (prefix, more) => ({ selection: [{ key: base64(prefix), prefix: true }], revision: 1, ...more });
  const apply = async (key) => ({ changes: [{ key: base64(key), before: { modified: Number((await pairOf(key)).mod_revision) }, value: null }], mode: 'atomic' });
  for (const [path, request] of [['import', importInto('/mine/')], ['undo', undo('/mine/')], ['apply', await apply('/mine/a')], ['yaml', { text: 'a' }]]) {
    assert.match((await api(path, request)).message, /user name is empty/, path);
  }
  assert.equal(atob((await api('import', importInto('/mine/'), token)).changes[0].before.value), 'own');
  for (const [path, request] of [['import', importInto('/secret/')], ['import', importInto('/read/')], ['undo', undo('/secret/')], ['undo', undo('', { past: [] })], ['undo', undo('/secret/', { onlyNext: true })]]) {
    assert.match((await api(path, request, token)).message, /permission (is )?denied/, JSON.stringify(request));
  }
  for (const key of ['/read/a', '/secret/a']) {
    assert.deepEqual(await api('apply', await apply(key), token), { changed: 0, skipped: [{ key: base64(key), reason: 'denied' }] });
    assert.ok(await pairOf(key));
  }
  assert.match((await api('apply', { changes: [{ key: base64('/mine/a') }], mode: 'atomic' }, token)).message, /missing field `value`/);
});
