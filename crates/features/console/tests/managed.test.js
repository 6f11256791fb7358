// A cluster from `quorate init`. Equivalent commands run in a shell, as shown.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createInterface } from 'node:readline';
import { test } from 'node:test';
import { base64, folder, freePort, open, run, shell, until } from './harness.js';

const port = freePort();
const url = `https://127.0.0.1:${port}`;
const member = (name, clientPort) => [`--dir=${folder}/${name}`, `--name=${name}`, '--address=127.0.0.1', `--client-port=${clientPort}`, `--peer-port=${freePort()}`];

run(['init', `--set=ETCD_BACKUP_URL=${folder}/backups`, ...member('one', port)]);
await until('the member serves', () => shell('quorate cert list --dir one'));
await until('the first backup exists', () => shell(`quorate backup verify --from ${folder}/backups`));
await shell('quorate cert issue reader --read /shop/ --dir one && QUORATE_ETCDCTL_CONF=one/etcdctl.conf etcdctl put /shop/title Market');

async function standalone(t) {
  const [line] = await once(createInterface(run(['console', `--dir=${folder}/one`], undefined, 'pipe').stdout), 'line');
  const steps = await open(t, /http\S+/.exec(line)[0]);
  await steps.sees('1 of 1 members reachable');
  return steps;
}

async function readsWithCommands({ go, sees, commands }, cwd) {
  await go('keys?key=/shop/title');
  await sees('Market');
  const [etcdctl, curl] = await commands();
  assert.match(await shell(etcdctl, { cwd }), /Market/);
  assert.match(await shell(curl, { cwd }), new RegExp(base64('Market')));
}

test('only root gets a join token, and only from the origin of the console', async () => {
  const status = (files, path, ...headers) => shell(
    `curl -s -o /dev/null -w '%{http_code}' --cacert ca.crt --cert client.crt --key client.key -A Mozilla/5.0 ${headers.map((header) => `-H ${header}`).join(' ')} ${url}${path} -d '{"command":"token-create","ttl":60}'`,
    { cwd: `${folder}/${files}` });
  const own = 'X-Quorate-Console:1';
  assert.equal(await status('one/admin', '/console/api/pki', own), '200');
  assert.equal(await status('reader', '/console/api/pki', own), '403');
  assert.equal(await status('one/admin', '/console/api/pki'), '403');
  assert.equal(await status('one/admin', '/console/api/pki', own, 'Sec-Fetch-Site:cross-site'), '403');
  assert.equal(await status('one/admin', '/quorate/pki', own), '403');
});

test('a browser with a certificate lists certificates, and gets commands for its files', async (t) => {
  const files = `${folder}/one/admin`;
  const clientCertificates = [{ origin: url, certPath: `${files}/client.crt`, keyPath: `${files}/client.key` }];
  const steps = await open(t, `${url}/console/#/access`, { clientCertificates, ignoreHTTPSErrors: true });
  await steps.page.getByRole('row', { name: 'reader valid' }).waitFor();
  await readsWithCommands(steps, files);
});

test('revoking the certificate of the acting user needs a warning', async (t) => {
  await shell('quorate cert issue ops --role root --dir one');
  const clientCertificates = [{ origin: url, certPath: `${folder}/ops/client.crt`, keyPath: `${folder}/ops/client.key` }];
  const { page, confirm } = await open(t, `${url}/console/#/access`, { clientCertificates, ignoreHTTPSErrors: true });
  for (const [name, isOwn] of [['reader', false], ['ops', true]]) {
    await page.getByRole('row', { name: `${name} valid` }).getByRole('button', { name: 'Revoke' }).click();
    assert.equal((await page.locator('dialog').textContent()).includes('it will lose its access at once'), isOwn);
    await confirm('Cancel');
  }
});

test('quorate console shows who wrote a key, manages certificates, and lets a member join', async (t) => {
  const steps = await standalone(t);
  const { page, sees, press, confirm, closed, write, go, commands, review } = steps;
  await readsWithCommands(steps, '/');
  await go('keys?path=/shop/&tab=history');
  await press('Show times and users');
  await sees('User root');
  assert.match(await shell(`${(await commands())[0]} --dry-run`), /\/shop\/title/);

  // As after a restore of data that is older than the user.
  await page.route('**/api/pki', (route) => route.fulfill({ json: [{ name: 'later', state: 'valid', serial: '01', expires: 2e9, connections: 0 }] }));
  await go('access');
  await page.getByRole('row', { name: 'later valid Its user no longer exists.' }).waitFor();
  await page.unroute('**/api/pki');
  await press('Issue a certificate');
  await write('Name', 'shop');
  await write('Prefix', '/shop/');
  await shell((await commands())[0]);
  await confirm('Close');
  await page.getByRole('row', { name: 'shop certificate' }).getByRole('button', { name: 'Password' }).click();
  await page.getByLabel('New password').fill('unused');
  await page.getByLabel('Repeat it').fill('unused');
  await confirm('Change the password');
  await sees('can only use a certificate');
  await confirm('Close');
  await page.getByRole('row', { name: 'reader certificate' }).getByRole('button', { name: 'Delete' }).click();
  await sees('Its certificates are revoked too');
  await confirm('Delete the user');
  await page.getByRole('row', { name: 'reader revoked' }).waitFor();
  await page.getByRole('row', { name: 'shop valid' }).getByRole('button', { name: 'Revoke' }).click();
  await confirm('Revoke');
  await closed();
  await sees('certificate revoked');
  assert.match(await shell((await commands())[0]), /shop.*revoked/);
  assert.equal(await page.getByText('quorate-pki').count(), 0);
  await review('certificates');

  await go('cluster');
  await press('Add a member');
  await confirm('Create a join token');
  await sees('The token works once');
  const [join] = await commands();
  await confirm('Close');
  run([...join.split(' ').slice(1), ...member('two', freePort())]);
  await sees('2 of 2 members reachable');
});
