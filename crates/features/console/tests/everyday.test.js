// Everyday work with configuration and services. Equivalent commands run in a shell, as shown.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { base64, cluster, folder, open, run, shell, until } from './harness.js';

const [member] = await cluster(1, ['--services-prefix=fleet']);
const at = (place) => `${member.url}/console/#/${place}`;
const grant = async () => (await member.call('lease/grant', { TTL: 600 })).ID;
const leaseOf = async (key) => (await member.call('kv/range', { key: base64(key) })).kvs[0].lease;

test('a key gets a TTL, changes it and loses it, in both APIs', async (t) => {
  const ttlOf = {
    v3: async () => Number((await member.call('lease/timetolive', { ID: await leaseOf('/ttl') })).grantedTTL ?? 0),
    v2: async () => 1000 * Math.round(((await (await fetch(`${member.url}/v2/keys/ttl`)).json()).node.ttl ?? 0) / 1000),
  };
  for (const [api, ttl] of Object.entries(ttlOf)) {
    const { page, sees, press, confirm, closed, write, commands } = await open(t, at(`keys?api=${api}`));
    await press('New key');
    await write('Name', '/ttl');
    await write('Value', '{"on":');
    await page.getByLabel('TTL in seconds').fill('1000');
    await confirm('Create');
    await sees('Press Create again');
    await confirm('Create');
    await sees('Expires in');
    assert.equal(await ttl(), 1000);

    await press('Set TTL');
    await page.getByLabel('TTL in seconds').fill('2000');
    await shell((await commands())[0]);
    assert.equal(await ttl(), 2000);
    await confirm('Set TTL');
    await sees('this key has changed');
    await page.reload();
    await press('Set TTL');
    await confirm('Set TTL');
    await closed();
    assert.equal(await ttl(), 0);
  }
});

test('a folder previews its values', async (t) => {
  await member.putMany([['/shop/database', '{"host":"db.internal"}'], ['/shop/logo', Buffer.from([0, 255])], ['/shop/none', ''], ['/shop/terms', '条'.repeat(100_000)], ['/shop/users/1', 'a']]);
  const { page, review } = await open(t, at('keys?path=/shop/'));
  for (const name of ['db.internal', 'logo binary 2 B', 'none empty', '条… 293 KiB', 'users/ 1 key']) await page.getByRole('row', { name }).waitFor();
  await review('previews');
});

test('a folder rolls back like its command, and spares a concurrent change', async (t) => {
  const [ended, alive] = [await grant(), await grant()];
  await member.putMany([['/undo/changed', 'good'], ['/undo/deleted', 'back']]);
  await member.put('/undo/ended', 'gone', ended);
  const revision = await member.put('/undo/leased', 'same', alive);
  await member.call('lease/revoke', { ID: ended });
  const wanted = await member.all('/undo/');
  const damage = async () => {
    await member.putMany([['/undo/changed', 'bad'], ['/undo/new', 'surplus'], ['/undo/leased', 'same']]);
    await member.call('kv/deleterange', { key: base64('/undo/deleted') });
  };
  await damage();

  const { sees, press, confirm, review, commands } = await open(t, at(`keys?path=/undo/&revision=${revision}`));
  await press('Roll back');
  await confirm('Preview');
  for (const text of ['1 new, 2 replaced, 1 deleted', '- bad', '+ good', 'its lease has ended']) await sees(text);
  const [command] = await commands();
  await review('rollback');
  await member.put('/undo/deleted', 'theirs');
  await confirm('Roll back');
  await sees('changed after the preview');
  assert.deepEqual(await member.all('/undo/'), { ...wanted, '/undo/deleted': 'theirs' });
  assert.equal(await leaseOf('/undo/leased'), alive);

  await damage();
  await shell(command, { answer: 'yes' });
  assert.deepEqual(await member.all('/undo/'), wanted);
});

test('a file with full names is imported in place, and a drain outlasts it', async (t) => {
  const marker = ['/pool/web/a@drained', '{"Drained":{"Reason":"upgrade"}}'];
  await member.putMany([['/pool/web/a', '10.0.0.1:80'], ['/pool/web/b', '10.0.0.2:80'], marker]);
  const { page, sees, press, confirm, closed } = await open(t, at('keys?path=/pool/'));
  await page.getByLabel('Select web/').waitFor();
  await press('Import');
  await page.getByLabel('Delete keys that are not imported').check();
  await page.getByLabel('File').setInputFiles({ name: 'full.json', mimeType: 'application/json', buffer: Buffer.from('{"/pool/web/a":"10.0.0.1:81"}') });
  await confirm('Preview');
  await sees('add --strip-prefix /pool/');
  await page.getByLabel('Prefix to remove').fill('/pool/');
  await confirm('Preview');
  await sees('marks a drained instance');
  await confirm('Import');
  await closed();
  assert.deepEqual(await member.all('/pool/'), Object.fromEntries([['/pool/web/a', '10.0.0.1:81'], marker]));
});

test('an export equals that of its command, and staging imports into production', async (t) => {
  await member.putMany([['/staging/', 'root'], ['/staging/db', '{"port":'], ['/staging/logo', Buffer.from([0, 255])], ['/staging/base64:a', 'é\r\n'], ['/staging/owner', 'file']]);
  await member.put('/staging/lock', '', await grant());
  await member.put('/prod/owner', 'client', await grant());
  const drift = () => member.putMany([['/prod/db', '{"port":1}'], ['/prod/surplus', '1']]);
  await drift();
  const { page, sees, press, confirm, closed, write, go, downloaded, commands, review } = await open(t, at('keys?path=/staging/'));
  await press('Export');
  await sees('Export 6 keys');
  await shell((await commands())[0]);
  assert.equal(String(await downloaded(() => confirm('Export'))), readFileSync(`${folder}/keys.json`, 'utf8'));
  await sees('1 key is skipped because it has a lease');

  await go('keys?path=/prod/');
  await page.getByLabel('Select surplus').waitFor();
  await press('Import');
  await page.getByLabel('Delete keys that are not imported').check();
  for (const [text, error] of [['{}', 'it has no keys'], ['{"other":"1"}', 'would delete 2 of 2 keys']]) {
    await page.getByLabel('File').setInputFiles({ name: 'wrong.json', mimeType: 'application/json', buffer: Buffer.from(text) });
    await confirm('Preview');
    await sees(error);
  }
  await page.getByLabel('File').setInputFiles(`${folder}/keys.json`);
  await write('Import into', '');
  await confirm('Preview');
  await sees('to delete keys, import into a prefix');
  await review('import');
  // As with the command, this prefix does not cover /production.
  await member.put('/production', 'stays');
  await write('Import into', '/prod');
  await confirm('Preview');
  await sees('a valid value stops parsing: /prod/db');
  await page.getByLabel('Import it anyway').check();
  await confirm('Preview');
  await sees('3 new, 1 replaced, 1 deleted');
  await sees('/prod/db would be invalid JSON');
  const [command] = await commands();
  await confirm('Import');
  await closed();
  const wanted = { '/prod/': 'root', '/prod/base64:a': 'é\r\n', '/prod/db': '{"port":', '/prod/logo': '\0\ufffd', '/prod/owner': 'client' };
  assert.deepEqual(await member.all('/prod'), { ...wanted, '/production': 'stays' });

  await drift();
  await assert.rejects(shell(command, { answer: 'yes' }), { code: 1, stdout: /keep values that differ from the files: \/prod\/owner/ });
  assert.deepEqual(await member.all('/prod/'), wanted);
});

test('an export with full names returns to its place, or moves to another prefix', async (t) => {
  const buffer = Buffer.from('{"kvs":[\n{"key":"L29sZC9h","value":"MQ=="}\n]}\n');
  for (const prefix of ['/old/', '/new/']) {
    const { page, sees, press, confirm, closed, write } = await open(t, at('keys?path=/elsewhere/'));
    await press('Import');
    await page.getByLabel('File').setInputFiles({ name: 'keys.json', mimeType: 'application/json', buffer });
    await confirm('Preview');
    await sees('/old/a is outside the prefix');
    await write('Import into', prefix === '/new/' ? prefix : '');
    if (prefix === '/new/') await page.getByLabel('Prefix to remove').fill('/old/');
    await confirm('Preview');
    await confirm('Import');
    await closed();
    assert.deepEqual(await member.all(prefix), { [`${prefix}a`]: '1' });
  }
});

test('every instance can be found, drained and undrained', async (t) => {
  await member.putMany(Array.from({ length: 60 }, (_, number) => [`fleet/cache/${number}`, `10.0.1.${number}:6379`]));
  const registration = run(['service', 'register', `--endpoints=${member.url}`, '--services-prefix=fleet', '--id=a', 'web', '127.0.0.1:8080']);
  const { page, sees, press, confirm, closed, write, commands, review } = await open(t, at('services'));
  await press('Show all 60');
  assert.equal(await page.getByRole('row', { name: '6379' }).count(), 60);

  await page.getByLabel('Name').fill('10.0.1.59');
  await press('Drain cache/59');
  await confirm('Drain');
  await page.getByLabel('Drain it anyway').check();
  await confirm('Drain');
  await confirm('Close');
  await closed();

  await page.getByLabel('Name').fill('web');
  await press('Drain web/a');
  await write('Reason', "Ann's upgrade");
  await shell((await commands())[0]);
  await confirm('Cancel');
  await page.getByRole('row', { name: "Drained Ann's upgrade" }).waitFor();
  await review('drained');

  registration.kill();
  await sees('Drained, but not registered');
  await press('Undrain web/a');
  await shell((await commands())[0]);
  await confirm('Cancel');
  await page.getByText('Drained, but not registered').waitFor({ state: 'detached' });

  await page.getByLabel('Name').fill('10.0.1.59');
  await press('Undrain cache/59');
  await confirm('Undrain');
  await sees('60 unchecked');
});

test('the backups name the time and user of a compacted change, and its command reverts it', async (t) => {
  const [backed] = await cluster(1, [`--backup-url=${folder}/backups`, '--bcrypt-cost=4']);
  const password = 'a "b\\ $c';
  const isBackedUp = (revision) => until('the backups catch up', async () => {
    const headers = { 'x-quorate-console': '1', ...(backed.token && { authorization: backed.token }) };
    return Number((await (await fetch(`${backed.url}/console/api/overview`, { headers })).json()).members[0].report.backups.revision) >= revision;
  });
  await isBackedUp(1);
  await backed.put('/app/pool', '{"max":20}');
  for (const name of ['root', 'alice']) {
    await backed.call('auth/user/add', { name, password });
    await backed.call('auth/user/grant', { user: name, role: 'root' });
  }
  await backed.call('auth/enable');
  backed.token = (await backed.call('auth/authenticate', { name: 'alice', password })).token;
  await backed.put('/app/pool', '{"max":2}');
  const { ID } = await backed.call('lease/grant', { TTL: 600 });
  await backed.put('/app/worker', 'up', ID);
  await backed.call('lease/revoke', { ID });
  const revision = await backed.put('/other', '');
  await backed.call('kv/compaction', { revision });
  await isBackedUp(revision);

  const { page, sees, press, confirm, write, go, commands, review } = await open(t, `${backed.url}/console/#/keys?key=/app/pool`);
  await write('User', 'root');
  await page.getByLabel('Password').fill(password);
  await confirm('Sign in');
  await sees('"max": 2');
  const [etcdctl, login, curl] = await commands();
  assert.match(await shell(etcdctl, { answer: password }), /"max":2/);
  assert.ok((await shell(`${login}\n${curl}`, { answer: password })).includes(base64('{"max":2}')));

  await go('keys?key=/app/pool&tab=history');
  await sees('Earlier revisions have been compacted.');
  await press('Show times and users');
  for (const text of ['User alice', 'No user recorded', '-   "max": 20']) await sees(text);
  assert.ok(Math.abs(Date.now() - Date.parse(await page.locator('time').first().getAttribute('datetime'))) < 600_000);
  const [undo] = await commands();
  const newest = page.locator('.history > li').first();
  assert.deepEqual(await newest.locator('.head button').allTextContents(), ['Roll back to before this']);
  await press('Roll back to before this');
  await page.locator('dialog').getByText('+   "max": 20').waitFor();
  await confirm('Cancel');
  await go('keys?path=/app/&tab=history');
  await press('Search the backups');
  await sees('expired or was revoked');
  await review('backup-history');
  await shell(undo, { answer: `${password}\nyes` });
  assert.deepEqual(await backed.all('/app/'), { '/app/pool': '{"max":20}' });

  await press('Roll back to before this');
  await sees('its lease has ended');
  await confirm('Close');
  await go('keys?path=/app/');
  await press('Roll back');
  await page.getByLabel('Revision', { exact: true }).fill(String(revision - 2));
  await confirm('Preview');
  await sees('also reaches compacted revisions');
  await shell((await commands())[0], { answer: `${password}\nyes` });
  assert.deepEqual(await backed.all('/app/'), { '/app/pool': '{"max":2}' });
});
