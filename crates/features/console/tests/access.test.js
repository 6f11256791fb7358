// Users and their permissions, and pages of other sites.

import assert from 'node:assert/strict';
import { createServer } from 'node:http';
import { networkInterfaces } from 'node:os';
import { test } from 'node:test';
import { Member, cluster, freePort, open, until } from './harness.js';

// The console keeps other sites out even where the options allow them.
const [member] = await cluster(1, ['--bcrypt-cost=4', '--cors=*', '--host-whitelist=*']);
await member.putMany([['/app/title', 'Shop'], ['/app/drafts/one', 'text'], ['/secret/key', 'hidden']]);

async function signIn({ page, write, confirm }, name, password) {
  await write('User', name);
  await page.getByLabel('Password').fill(password);
  await confirm('Sign in');
}

test('another site gets nothing, by a call, a frame or its own name for our address', async (t) => {
  const port = freePort();
  const site = createServer((_, response) => response.setHeader('content-type', 'text/html').end('<p>other')).listen(port, '127.0.0.1');
  t.after(() => site.close().closeAllConnections());
  const { page } = await open(t, `http://127.0.0.1:${port}/`);
  const outcomes = await page.evaluate((url) => Promise.all([{}, { 'X-Quorate-Console': '1' }].map((headers) =>
    fetch(url, { method: 'POST', body: '{"key":"ZXZpbA=="}', headers }).then((answer) => answer.status, () => 'stopped'))), `${member.url}/console/api/v3/kv/put`);
  assert.deepEqual(outcomes, [403, 'stopped']);
  assert.deepEqual(await member.all('evil'), {});
  assert.match((await fetch(`${member.url}/console/`)).headers.get('content-security-policy'), /default-src 'none'.*frame-ancestors 'none'/);
  for (const path of ['', 'api/session']) assert.equal((await page.goto(`http://other.test:${new URL(member.url).port}/console/${path}`)).status(), 421);
});

test('--console decides who gets it', async () => {
  const own = Object.values(networkInterfaces()).flat().find(({ family, internal }) => family === 'IPv4' && !internal)?.address;
  for (const [choice, near, far] of [['auto', 200, 404], ['on', 200, 200], ['off', 404, 404]]) {
    const other = new Member(choice);
    const urls = [other.url, ...(own ? [other.url.replace('127.0.0.1', own)] : [])];
    other.start([`--console=${choice}`, `--initial-cluster=${choice}=${other.peer}`, `--listen-client-urls=${urls}`]);
    await other.ready();
    const statuses = await Promise.all(urls.map(async (url) => (await fetch(`${url}/console/`)).status));
    assert.deepEqual(statuses, [near, far].slice(0, urls.length), choice);
    await other.kill();
  }
});

test('users, roles and permissions are made, and a denial is explained', async (t) => {
  const { page, sees, press, confirm, closed, write, review } = await open(t, `${member.url}/console/#/access`);
  await sees('Authentication is disabled');
  const form = async (opener, title, fill) => {
    await opener.click();
    await fill(page.locator('dialog'));
    await confirm(title);
    await closed();
  };
  const named = (name) => page.getByRole('button', { name, exact: true });
  const rowOf = (name) => page.getByRole('row', { name: new RegExp(`^${name}`) });
  await form(named('Add a role'), 'Add a role', () => write('Name', 'shop'));
  for (const [type, key] of [['READ', '/app/'], ['READWRITE', '/app/drafts/'], ['READ', '/secret/']]) {
    await form(named('Add a permission shop'), 'Add a permission', async (dialog) => {
      await dialog.getByLabel('Allow').selectOption(type);
      await dialog.getByRole('textbox').fill(key);
    });
  }
  await rowOf('shop').getByText('/secret/').waitFor();
  await form(named('Revoke the permission').last(), 'Revoke the permission', () => {});
  for (const [user, role] of [['root', 'root'], ['web', 'shop']]) {
    await form(named('Add a user'), 'Add a user', async (dialog) => {
      await write('Name', user);
      await dialog.getByLabel('Password').fill(`${user}-secret`);
      await dialog.getByLabel('Repeat it').fill(`${user}-secret`);
    });
    await form(named(`Grant a role ${user}`), 'Grant a role', (dialog) => dialog.getByRole('combobox').selectOption(role));
  }
  await named('Revoke shop from web').waitFor();
  await page.getByRole('combobox', { name: 'User' }).selectOption('web');
  await write('Key', '/app/x');
  await press('Check');
  await sees('Granted by these permissions');
  await write('Key', '/secret/');
  await press('Check');
  await sees('No role of web has this permission');
  await review('access');
  await member.call('auth/enable');
});

test('a user of one prefix sees that, and is offered only what it may do', async (t) => {
  const steps = await open(t, `${member.url}/console/#/keys`);
  const { page, sees, go, offers, review } = steps;
  await signIn(steps, 'web', 'wrong');
  await sees('authentication failed');
  await review('sign-in');
  await signIn(steps, 'web', 'web-secret');
  await page.locator('.entries').getByText('/app/', { exact: true }).click();
  await page.locator('.entries').getByText('title').click();
  await page.locator('.value').getByText('Shop').waitFor();
  assert.deepEqual([await offers('Edit'), await offers('Delete'), await page.getByText('secret').count()], [0, 0, 0]);
  await go('keys?text=i&in=values');
  await sees('1 hit');
  await go('keys?key=/secret/key');
  await sees('Permission denied. See the Access page');
  await go('cluster');
  await sees('The cluster is healthy');
  assert.deepEqual([await offers('Compact'), await offers('Add a member'), await offers('Measure')], [0, 0, 0]);
  await go('access');
  await sees('Your permissions');

  const { token } = await member.call('auth/authenticate', { name: 'web', password: 'web-secret' });
  const asked = async (path, headers) => (await fetch(`${member.url}/console/api/${path}`, { headers: { 'x-quorate-console': '1', ...headers } })).text();
  for (const path of ['level?prefix=/', 'search?text=hidden&values=true', 'usage']) assert.match(await asked(path, { authorization: token }), /permission denied/);
  for (const path of ['level?prefix=/app/', 'search?prefix=/app/', 'usage', 'overview']) assert.match(await asked(path), /user name is empty/);
  assert.match(await asked('v2/keys/'), /404/);
});

test('a token that ends while a form is open costs no typed text', async (t) => {
  const steps = await open(t, `${member.url}/console/#/keys?key=/app/drafts/one`);
  const { page, sees, press, confirm, write } = steps;
  await signIn(steps, 'web', 'web-secret');
  await press('Edit');
  await write('Value', 'a long text');
  member.token = (await member.call('auth/authenticate', { name: 'root', password: 'root-secret' })).token;
  // This ends the user's tokens.
  await member.call('auth/user/changepw', { name: 'web', password: 'another' });
  await press('Review and save');
  await confirm('Save');
  await sees('Your session has expired');
  await signIn(steps, 'web', 'another');
  await until('it is saved', async () => (await member.all('/app/drafts/'))['/app/drafts/one'] === 'a long text');
  assert.doesNotMatch(page.url(), /token|\.\d+$/);
});
