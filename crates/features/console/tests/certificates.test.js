// Clusters that require a client certificate: with one in the browser, and behind `quorate console`.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { dirname } from 'node:path';
import { createInterface } from 'node:readline';
import { test } from 'node:test';
import { Member, base64, folder, freePort, open, run, shell, until } from './harness.js';

const file = (name) => `${dirname(process.env.AUTHORITY)}/${name}.pem`;

/** A member with users, and the flags of a client that is root by its certificate. */
async function secured(program) {
  const member = new Member('secured', 'https');
  member.start([`--initial-cluster=secured=${member.peer}`, `--cert-file=${file('server')}`, `--key-file=${file('server-key')}`, `--trusted-ca-file=${file('ca')}`, '--client-cert-auth'], program);
  const flags = [`--endpoints=${member.url}`, `--cacert=${file('ca')}`, `--cert=${file('root')}`, `--key=${file('root-key')}`];
  for (const line of ['put /app/title Shop', 'put services/web/1 10.0.0.7:80', 'user add root:secret', 'role add root', 'user grant-role root root', 'auth enable']) {
    await until(line, async () => (await once(run(['etcdctl', ...flags, ...line.split(' ')]), 'exit'))[0] === 0);
  }
  return { member, flags };
}

test('the certificate of the browser names the user', async (t) => {
  const { member } = await secured();
  const clientCertificates = [{ origin: member.url, certPath: file('root'), keyPath: file('root-key') }];
  const { page, sees } = await open(t, `${member.url}/console/#/keys?key=/app/title`, { clientCertificates, ignoreHTTPSErrors: true });
  await sees('Shop');
  assert.equal(await page.locator('.who strong').textContent(), 'root');
});

test('a browser with the certificate of one prefix reads its history, imports and rolls back as that user', async (t) => {
  const port = freePort();
  const origin = `https://127.0.0.1:${port}`;
  const member = run(['init', `--dir=${folder}/one`, '--address=127.0.0.1', `--client-port=${port}`, `--peer-port=${freePort()}`, `--set=ETCD_BACKUP_URL=${folder}/backups`, '--set=ETCD_BACKUP_UPLOAD_INTERVAL=100ms']);
  t.after(() => member.kill('SIGKILL'));
  const asRoot = (line) => shell(`export QUORATE_ETCDCTL_CONF=one/etcdctl.conf; ${line}`);
  await until('the first backup exists', () => shell(`quorate cert list --dir one && quorate backup verify --from ${folder}/backups`));
  await asRoot('quorate cert issue shop --readwrite /shop/ --dir one && etcdctl put /shop/title Market && etcdctl put /private hidden && etcdctl del /shop/title');

  const clientCertificates = [{ origin, certPath: `${folder}/shop/client.crt`, keyPath: `${folder}/shop/client.key` }];
  const { page, sees, press, confirm, closed, go, offers } = await open(t, `${origin}/console/#/keys?path=/shop/&tab=history`, { clientCertificates, ignoreHTTPSErrors: true });
  await sees('- Market');
  assert.equal(await page.locator('.who strong').textContent(), 'shop');
  assert.equal(await offers('Show times and users'), 0);
  await press('Roll back to before this');
  await confirm('Roll back');
  await closed();

  await go('keys?path=/shop/');
  await press('Import');
  await page.getByLabel('File', { exact: true }).setInputFiles({ name: 'keys.json', mimeType: 'application/json', buffer: Buffer.from('{"color": "green"}') });
  await confirm('Preview');
  await sees('1 new, 0 replaced, 0 deleted');
  await confirm('Import');
  await closed();

  const { entries } = JSON.parse(await asRoot(`quorate keys history --prefix /shop/ --from ${folder}/backups -w json`));
  assert.deepEqual(entries.map(({ user, changes }) => `${user} ${changes[0].kind} ${atob(changes[0].key)}`), ['shop created /shop/color', 'shop created /shop/title', 'root deleted /shop/title', 'root created /shop/title']);
  await go('keys?key=/private&tab=history');
  await sees(/permission/i);
  assert.equal(await page.getByText('hidden').count(), 0);
});

for (const [name, program, graphs] of [['etcd', process.env.ETCD, 'Graphs require a Quorate member'], ['Quorate', undefined, 'Writes per second']]) {
  test(`quorate console serves one browser for each link, in front of ${name}`, async (t) => {
    const { flags } = await secured(program);
    const variables = Object.fromEntries(flags.map((flag) => flag.slice(2).split('=')).map(([name, value]) => [`ETCDCTL_${name.toUpperCase()}`, value]));
    const [given, set] = program ? [flags, {}] : [[], variables];
    const lines = createInterface(run(['console', ...given], undefined, 'pipe', set).stdout)[Symbol.asyncIterator]();
    const nextLink = async () => /http\S+/.exec((await lines.next()).value)[0];
    const link = await nextLink();
    const { page, sees, press, confirm, closed, write, go, downloaded, commands } = await open(t, link);
    await sees('1 of 1 members reachable');
    await sees(graphs);
    assert.doesNotMatch(page.url(), /enter/);
    await press('Download a snapshot');
    assert.ok((await downloaded(() => confirm('Download'))).length > 10_000);
    await closed();

    await (await open(t, link)).sees('This link has already been used');
    const answer = await fetch(new URL('api/v3/kv/range', link), { method: 'POST', body: '{"key":"YQ=="}', headers: { 'x-quorate-console': '1' } });
    assert.equal(answer.status, 410);
    const second = await open(t, await nextLink());
    await second.sees('1 of 1 members reachable');
    await second.go('live');
    await second.sees('watching');

    await go('keys?text=shop&in=values');
    await page.locator('.hits a').click();
    for (const command of await commands()) assert.match(await shell(command), /Shop/);
    await press('Edit');
    await write('Value', 'Market');
    await press('Review and save');
    await confirm('Save');
    await second.sees('Market');
    await go('keys?key=/app/title&tab=history');
    await sees('- Shop');
    await go('services');
    await sees('10.0.0.7:80');
    await go('access');
    await sees('Why is this denied?');

    // With root's certificate, no read shows whether authentication is enabled.
    const call = (path, body) => page.evaluate(async ([to, text]) => (await fetch(to, { method: 'POST', body: text, headers: { 'x-quorate-console': localStorage.getItem('secret') } })).json(), [`api/${path}`, body]);
    assert.equal((await call('session')).user, 'root');
    await second.page.close();
    await call('v3/auth/disable', '{}');
    assert.equal((await call('session')).hasUsers, false);
  });
}

test('quorate console sends etcd an old watch only after a warning', async (t) => {
  const member = new Member('large');
  member.start([`--initial-cluster=large=${member.peer}`], process.env.ETCD);
  await member.ready();
  await member.put('/gone', 'last words');
  await member.call('kv/deleterange', { key: base64('/gone') });
  // Ranges alone find a recent deletion.
  for (let count = 0; count < 40; count++) await member.put('/live/a', 'up');
  for (let count = 0; count < 6; count++) await member.put('/large', 'v'.repeat(1e6));
  await until('the database is large', async () => (await member.call('maintenance/status')).dbSize > 5e6);
  const events = async () => Number(/^etcd_debugging_mvcc_events_total (\S+)/m.exec(await (await fetch(`${member.url}/metrics`)).text())[1]);

  const lines = createInterface(run(['console', `--endpoints=${member.url}`], undefined, 'pipe').stdout)[Symbol.asyncIterator]();
  const { page, sees, press, go } = await open(t, /http\S+/.exec((await lines.next()).value)[0]);
  await sees('1 of 1 members reachable');
  await go('keys?key=/gone&tab=history');
  await sees('That can block writes for seconds');
  assert.equal(await events(), 0);
  await press('Search anyway');
  await sees('+ last words');

  await go('live?prefix=/live/');
  await sees('watching');
  await member.put('/live/a', 'down');
  await page.locator('.events summary').first().click();
  await sees('- up');
  await press('Pause');
  await member.put('/live/missed', 'up');
  await press('Resume');
  await sees('catching up would put too much load on etcd');
  await until('the watch continues', async () => (await member.put('/live/b', 'up')) && page.getByText('/live/b').count());
  assert.equal(await page.getByText('/live/missed').count(), 0);
});
