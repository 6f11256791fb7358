// Keys, their history and their changes, as a person works with them.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { base64, cluster, open, until } from './harness.js';

const [member] = await cluster(1, ['--max-request-bytes=12000000']);
const at = (place) => `${member.url}/console/#/${place}`;
const field = (number, ...parts) => Buffer.concat([Buffer.from([number * 8 + 2, Buffer.concat(parts).length]), ...parts]);
const text = (number, value) => field(number, Buffer.from(value));
const POD = Buffer.concat([Buffer.from('k8s\0'), field(1, text(1, 'v1'), text(2, 'Pod')), field(2, field(1, text(1, 'web-0'), text(3, 'shop')), field(2, text(10, 'worker-7')))]);

await member.putMany([
  ['/config/shop/database', '{"host":"db.internal","port":5432,"pool":{"min":2,"max":20},"replicas":["db-1","db-2"]}'],
  ['/config/shop/motto', 'Fresh every day'],
  ['/config/billing/currency', 'EUR'],
  ['/registry/pods/shop/web-0', POD],
  ...Array.from({ length: 3000 }, (_, number) => [`/sessions/${String(number).padStart(4, '0')}`, `visitor ${number}`]),
]);

test('the first view is small, and a browser finds it at /', async (t) => {
  const { page, sees } = await open(t, member.url);
  await sees('The cluster is healthy');
  const bytes = await page.evaluate(() => performance.getEntries().reduce((sum, entry) => sum + (entry.transferSize ?? 0), 0));
  t.diagnostic(`first view: ${bytes} bytes`);
  assert.ok(bytes > 5000 && bytes < 150_000);
  assert.equal((await fetch(member.url)).status, 404);
});

test('the tree opens by keyboard, level by level, and values have their formats', async (t) => {
  const { page, sees, press, go, review } = await open(t, at('keys'));
  const focus = (name) => until(`the focus is on ${name}`, () => page.evaluate((known) => document.activeElement.textContent.startsWith(known), name));
  await page.locator('.tree').getByText('3,004').waitFor();
  await page.locator('.tree a').first().focus();
  await page.keyboard.press('ArrowDown');
  for (const name of ['config/', 'billing/', 'currency']) {
    await page.keyboard.press('ArrowRight');
    await sees(name);
    await page.keyboard.press('ArrowDown');
    await focus(name);
  }
  await page.keyboard.press('Enter');
  await sees('EUR');
  await go('keys?key=/config/shop/database');
  await sees('"max": 20');
  await review('key');
  await press('YAML');
  await sees('- db-2');
  await press('Hex');
  await sees('7b 22 68 6f');
  await go('keys?key=/registry/pods/shop/web-0');
  await sees(/kind: Pod\s+name: web-0\s+namespace: shop[^]*10: worker-7/);
  await go('keys?path=/');
  await page.locator('.entries').getByText('3,000').waitFor();
  await review('folder');
  await go('keys?path=/sessions/');
  await page.locator('.pane').getByRole('button', { name: 'Show more' }).click();
  await until('two pages', async () => (await page.locator('.entries tbody tr').count()) === 400);
});

test('the server searches names and values, and a search can be stopped', async (t) => {
  const { page, sees, press, go, review } = await open(t, at('keys'));
  await sees('Search all keys');
  await page.keyboard.press('/');
  await page.keyboard.type('MOTTO\n');
  await sees('1 hit · 3,004 of 3,004');
  await go('keys?text=visitor%20299&in=values');
  await sees('11 hits');
  await review('search');
  await go('keys?text=visitor');
  await sees('No matches.');
  await go('keys?text=sessions');
  await page.locator('.pane').getByRole('button', { name: 'Show more' }).click();
  await sees('2,012 hits');
  await page.route('**/api/search*', () => {});
  await go('keys?text=slow');
  await press('Stop');
  await sees('stopped');
});

test('an edit is compared, survives a visit elsewhere, and does not replace that of another', async (t) => {
  const { ID: lease } = await member.call('lease/grant', { TTL: 600 });
  await member.put('/edit/a', 'one\r\ntwo\r\n', lease);
  const { page, sees, press, confirm, closed, write, go, review } = await open(t, at('keys?key=/edit/a'));
  await press('Edit');
  await write('Value', 'one\nmine\n');
  await go('leases');
  await sees('Time left');
  await go('keys?key=/edit/a');
  await member.put('/edit/a', 'one\r\ntheirs\r\n', lease);
  await press('Review and save');
  await sees('- two');
  await confirm('Save');
  await sees('another client has modified this key');
  await sees('- theirs');
  await page.getByText('Equivalent command').last().click();
  await sees(/etcdctl --endpoints=\S+ put --lease=\w+ \/edit\/a \$'one\\x0d\\x0amine/);
  await review('conflict');
  assert.deepEqual(await member.all('/edit/'), { '/edit/a': 'one\r\ntheirs\r\n' });
  await confirm('Save');
  await closed();
  assert.deepEqual(await member.all('/edit/'), { '/edit/a': 'one\r\nmine\r\n' });
  assert.equal((await member.call('lease/timetolive', { ID: lease, keys: true })).keys.length, 1);
  await member.call('lease/revoke', { ID: lease });
});

test('folders and selections are copied, renamed, exported, imported and deleted', async (t) => {
  const named = (prefix) => Object.fromEntries(Array.from({ length: 90 }, (_, number) => [`${prefix}${number % 3}/${number}`, `=${number}`]));
  await member.putMany(Object.entries(named('/one/')));
  const { page, sees, press, confirm, closed, write, go, downloaded, review } = await open(t, at('keys?path=/one/'));
  await press('Duplicate');
  await write('New name', '/two');
  await confirm('Preview');
  await sees('90 new, 0 replaced');
  await review('preview');
  await member.put('/two/1/1', 'meanwhile');
  await confirm('Duplicate');
  await sees('changed after the preview');
  await confirm('Close');
  assert.deepEqual(await member.all('/two/'), { ...named('/two/'), '/two/1/1': 'meanwhile' });
  await closed();
  await press('Export');
  const file = await downloaded(() => confirm('Export'));
  await closed();
  await press('Rename');
  await write('New name', '/three/');
  await confirm('Preview');
  await confirm('Rename');
  await sees('There are no keys here.');
  assert.deepEqual(await member.all('/three/'), named('/three/'));

  await press('Import');
  const choose = (buffer) => page.getByLabel('File').setInputFiles({ name: 'keys.json', mimeType: 'application/json', buffer });
  await choose(file.subarray(0, 500));
  await confirm('Preview');
  await sees('invalid JSON: EOF');
  await choose(Buffer.concat([Buffer.from('\ufeff'), file]));
  await confirm('Preview');
  await confirm('Import');
  await page.getByLabel('Select 2/').waitFor();
  assert.deepEqual(await member.all('/one/'), named('/one/'));

  await page.getByLabel('Select 0/').check();
  await page.getByLabel('Select 2/').check();
  await press('Delete');
  await sees('Delete 60 keys');
  await member.put('/one/2/new', 'after the preview');
  await confirm('Delete 60 keys');
  await confirm('Close');
  assert.equal(Object.keys(await member.all('/one/')).length, 61);
  await go('keys?path=/two/');
  await page.locator('h2').getByText('two/').waitFor();
  await press('Export');
  await page.getByLabel('Format').selectOption('csv');
  assert.match(String(await downloaded(() => confirm('Export'))), /"\/two\/0\/3","'=3"/);
});

test('an action stops when its dialog is closed, and says how far it has come', async (t) => {
  await member.putMany(['a', 'b', 'c'].map((name) => [`/stop/${name}`, name]));
  const { page, sees, press, confirm, closed } = await open(t, at('keys?path=/stop/'));
  await page.getByLabel('Select all shown').check();
  await press('Delete');
  const held = new Promise((resolve) => page.route('**/api/apply', resolve, { times: 1 }));
  await sees('Delete 3 keys');
  await confirm('Delete 3 keys');
  const call = await held;
  await confirm('Cancel');
  await closed();
  await call.continue();
  await sees('Stopped after 1 of 3 keys.');
  assert.deepEqual(await member.all('/stop/'), { '/stop/b': 'b', '/stop/c': 'c' });
});

test('a rename in the v2 API leaves both keys alone if the source has changed', async (t) => {
  const v2 = async (key, value) => (await (await fetch(`${member.url}/v2/keys/${key}`, value && { method: 'PUT', body: new URLSearchParams({ value }) })).json()).node.value;
  await Promise.all([v2('from', 'old'), v2('to', 'precious')]);
  const { sees, press, confirm, write } = await open(t, at('keys?api=v2&key=/from'));
  await press('Rename');
  await write('New name', 'dir/../to');
  await confirm('Preview');
  await sees('0 new, 1 replaced');
  await v2('from', 'new');
  await confirm('Rename');
  await sees('changed after the preview');
  assert.deepEqual([await v2('from'), await v2('to')], ['new', 'precious']);
});

test('names and values stay text, whatever they are', async (t) => {
  const markup = '<img src=x onerror=document.title=1>';
  const large = 'x'.repeat(10_000_000);
  await member.putMany([[`/odd/${markup}`, `<script>document.title=1</script>${markup}`], ['/odd/', ''], ['/odd//a\u202eb\\c:d', '1'], [Buffer.from('/odd/\xff\0', 'latin1'), Buffer.from([0, 255])], ['/odd/large', large]]);
  const { page, sees, press, confirm, closed, write, go, downloaded } = await open(t, at('keys?path=/odd/'));
  await sees('(no name)');
  await page.locator('.excerpt').getByText(markup).waitFor();
  await page.locator('.entries a').getByText(markup).click();
  await page.locator('.value').getByText('<script>document.title=1</script>').waitFor();
  await go('keys?text=img&in=values');
  await sees('1 hit');
  assert.equal(await page.locator('main img, main script').count(), 0);
  await go('keys?path=/odd//');
  await sees('a\\xe2\\x80\\xaeb\\\\c:d');
  await go('keys?path=/odd//&separator=:');
  await page.locator('.entries .folder').waitFor();
  await go('keys?key=/odd/%ff%00');
  await press('Edit');
  await write('Value', '\\x00\\xfe');
  await press('Review and save');
  await confirm('Save');
  await closed();
  assert.equal((await member.call('kv/range', { key: base64(Buffer.from('/odd/\xff\0', 'latin1')) })).kvs[0].value, 'AP4=');
  await go('keys?key=/odd/large');
  await sees('only the beginning of 9.5 MiB');
  assert.equal((await downloaded(() => press('Download'))).length, large.length);
  assert.equal(await page.title(), 'Keys · Quorate');
});

test('history shows differences across a deletion, brings a value back, and ends at a compaction', async (t) => {
  await member.put('/past/a', '{"replicas":1}');
  await member.call('kv/deleterange', { key: base64('/past/a') });
  const second = await member.put('/past/a', '{"image":"shop:1.4","replicas":2}');
  await member.put('/past/b', 'later');
  const newest = await member.put('/past/a', '{"image":"shop:1.4","replicas":3}');
  const { page, sees, confirm, closed, go, review, offers } = await open(t, at('keys?key=/past/a&tab=history'));
  await sees('+   "replicas": 3');
  await sees('+   "replicas": 1');
  await review('history');
  await page.getByRole('button', { name: 'Restore' }).last().click();
  await confirm('Restore');
  await closed();
  assert.equal((await member.all('/past/a'))['/past/a'], '{"replicas":1}');
  await go(`keys?path=/past/&revision=${second}`);
  await page.getByLabel('Select a', { exact: true }).waitFor();
  assert.deepEqual([await page.locator('.entries tbody tr').count(), await offers('Delete')], [1, 0]);
  await member.call('kv/compaction', { revision: newest });
  await page.locator('.entries a').click();
  await sees('This revision has been compacted');
  await go('keys?key=/past/a&tab=history');
  await sees('Earlier revisions have been compacted.');
});

test('a watch has no gap after a pause or the death of the member, and names one of a compaction', async (t) => {
  const { page, sees, press, review } = await open(t, at('live?prefix=/live/'));
  await sees('watching');
  await member.put('/live/1', 'up');
  await sees('/live/1');
  await press('Pause');
  await member.put('/live/2', 'up');
  await member.call('kv/deleterange', { key: base64('/live/1') });
  await press('Resume');
  await sees('deleted');
  await member.kill();
  await sees('reconnecting');
  member.start();
  await member.ready();
  await member.put('/live/2', 'down');
  await sees('changed');
  assert.deepEqual(await page.locator('.events .name').allTextContents(), ['/live/2', '/live/1', '/live/2', '/live/1']);
  await page.locator('.events summary').first().click();
  await sees('- up');
  await review('live');
  await press('Pause');
  await member.put('/live/3', 'lost');
  await member.call('kv/compaction', { revision: await member.put('/live/4', 'kept') });
  await press('Resume');
  await sees('Changes are missing here');
  await sees('/live/4');
});

test('leases show their keys, and a lock its holder and its queue', async (t) => {
  const { page, sees, press, confirm, review } = await open(t, at('leases'));
  await sees('There are no leases.');
  for (const ID of [0xb1, 0xa2]) {
    await member.call('lease/grant', { ID, TTL: 600 });
    await member.put(`/locks/deploy/${ID.toString(16)}`, '', ID);
  }
  await press('Refresh');
  const queue = (names) => until(`the queue is ${names}`, async () => (await page.locator('.card').first().locator('td .name').allTextContents()).join() === names);
  await queue('/locks/deploy,b1,a2');
  await review('leases');
  await page.getByRole('row', { name: /^b1/ }).getByRole('button', { name: 'Revoke' }).click();
  await confirm('Revoke');
  await queue('/locks/deploy,a2');
});

test('keys of the v2 API are created, edited, found, watched and deleted', async (t) => {
  const value = async () => (await (await fetch(`${member.url}/v2/keys/dir/a%20b`)).json()).node?.value;
  const watcher = await open(t, at('live?api=v2&prefix=/dir'));
  await watcher.sees('watching');
  const { page, sees, press, confirm, closed, write, go } = await open(t, at('keys?api=v2'));
  await press('New key');
  await write('Name', '/dir/a b');
  await write('Value', '1+1=二');
  await confirm('Create');
  await sees('Changed at index');
  assert.equal(await value(), '1+1=二');
  await watcher.sees('/dir/a b');
  await press('Edit');
  await write('Value', 'next');
  await press('Review and save');
  await confirm('Save');
  await closed();
  assert.equal(await value(), 'next');
  await go('keys?api=v2&text=NEXT&in=values');
  await sees('1 hit');
  await page.locator('.tree').getByText('dir/').click();
  await press('Delete');
  await confirm('Delete 1 key');
  await watcher.sees('deleted');
  assert.equal(await value(), undefined);
});

test('it speaks Chinese to a browser that does', async (t) => {
  const { page, sees } = await open(t, at('cluster'), { locale: 'zh-CN' });
  await sees('集群运行正常');
  assert.equal(await page.locator('html').getAttribute('lang'), 'zh');
});

test('services show their instances as they come and fail, and what was left out', async (t) => {
  const { page, sees, review } = await open(t, at('services'));
  await sees('No matching services.');
  await member.put('services/web/a', '{"Addr":"10.0.0.1:80","Checked":true}');
  await member.put('services/db/a', '{"Addr":"10.0.0.3:5432","tags":["<b>primary</b>"]}');
  await member.put('services/web/typo', 'hello');
  await member.put('services/web/b', '{"Failing":{"Addr":"10.0.0.2:80","Reason":"connection refused"}}');
  for (const words of ['1 of 2 pass', '1 unchecked', 'connection refused', '<b>primary</b>', 'invalid address']) await sees(words);
  assert.match(await page.getByRole('row', { name: '10.0.0.1:80' }).textContent(), /Passing/);
  assert.match(await page.getByRole('row', { name: '10.0.0.3:5432' }).textContent(), /Unchecked/);
  await review('services');
  await page.getByLabel('Name').fill('DB');
  await until('only db is left', async () => (await page.getByText('10.0.0.1:80').count()) === 0);
  await sees('10.0.0.3:5432');
});
