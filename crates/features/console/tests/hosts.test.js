// Hosts and their instances. The tests write most records as agents would; the last one has a real agent.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdirSync, writeFileSync } from 'node:fs';
import { createInterface } from 'node:readline';
import { test } from 'node:test';
import { base64, cluster, folder, freePort, open, run, shell, until } from './harness.js';

const PREFIXES = '--services-prefix=services,/other';
const THEN = 1_767_225_600;
const [member] = await cluster(1, [PREFIXES, '--enable-v2', '--bcrypt-cost=4']);
const at = (place) => `${member.url}/console/#/${place}`;
const cli = (line) => shell(`quorate ${line} --endpoints=${member.url}`);

const part = (key, value = {}) => [`quorate/hosts/${key}`, JSON.stringify({ format: 1, ...value })];
const failed = (id, facts) => [part(`${id}/agent`, { since: THEN, version: '0.6.0', address: '10.9.0.1', ...facts })];
const alive = (id, facts) => [...failed(id, facts), part(`${id}/alive`)];
const instance = (name, address, host) => [`services/${name}`, JSON.stringify({ Addr: address, Checked: true, Meta: { quorate_host: host } })];
const titles = (page) => page.locator('.card h2').allTextContents();
const hostsIn = (page, title) => page.getByRole('group', { name: title, exact: true }).locator('td:first-child a').allTextContents();

async function api(path, body) {
  const response = await fetch(`${member.url}/console/api/${path}`, { method: body ? 'POST' : 'GET', body: JSON.stringify(body), headers: { 'x-quorate-console': '1' } });
  return response.json();
}

test('the fleet is that of the command, is filtered through the URL, and links to instances and back', async (t) => {
  assert.deepEqual(await api('hosts'), { hosts: [] });
  await member.putMany([
    ...alive('apps/app1', { instances: ['web/1'], address: '10.0.0.1' }), instance('web/1', '10.0.0.1:80', 'apps/app1'),
    ...alive('apps/app10', { instances: ['web/10'], address: '10.0.0.10' }), instance('web/10', '10.0.0.10:80', 'apps/app10'),
    ...failed('apps/app2', { instances: ['web/2', 'db/2'] }),
    ...alive('db/app1', { version: '0.5.1', problems: ['<b>web.yaml</b> is invalid'], problem_count: 3 }),
    ...failed('-/solo', { activity: 'left' }), part('-/solo/drain', { reason: 'new disk', since: THEN }),
    part('apps/old/enrollment', { address: '10.0.0.5', expires: THEN }),
  ]);
  await member.put(...part('apps/app2/absence', { since: Math.floor(Date.now() / 1000) }));
  assert.deepEqual(await api('hosts'), JSON.parse(await cli('host list -w json')));
  assert.deepEqual(await api('services'), JSON.parse(await cli(`service list -w json ${PREFIXES}`)));

  const { page, sees, press, review } = await open(t, at('hosts'));
  for (const text of ['6 hosts', '<b>web.yaml</b> is invalid', '2 more problems', 'new disk', 'Expiry of its certificate']) await sees(text);
  assert.deepEqual(await page.locator('.choices button').allTextContents(), ['Alive 3', 'Failed 1', 'Unknown 1', 'Left 1', 'Drained 1', '0.6.0 4', 'Unknown 1', '0.5.1 1']);
  assert.deepEqual(await hostsIn(page, 'Need attention'), ['apps/app2', 'db/app1', 'apps/old']);
  await review('hosts');

  await press('Alive 3');
  await page.keyboard.press('/');
  await page.keyboard.type('WEB/1');
  await page.reload();
  await sees('6 hosts');
  assert.deepEqual(await page.locator('td:first-child a').allTextContents(), ['apps/app1', 'apps/app10']);

  await page.getByRole('link', { name: 'Instances of apps/app1: 1' }).click();
  await sees('10.0.0.1:80');
  assert.equal(await page.locator('tbody tr').count(), 1);
  await page.locator('tbody').getByRole('link', { name: 'apps/app1' }).click();
  await sees('last reported 1 instance');
  await review('host');
  await page.getByRole('link', { name: 'web/1' }).click();
  await sees('10.0.0.1:80');

  const chinese = await open(t, at('hosts'), { locale: 'zh-CN' });
  for (const text of ['6 台主机', '需要关注']) await chinese.sees(text);
});

test('the last passing instance is named before its drain, and old data is not green', async (t) => {
  const long = 'x'.repeat(200);
  await member.putMany([instance(`zoo/${long}`, '10.0.1.1:80', 'apps/app1'), ['services/api/1', '10.0.2.1:80']]);
  await fetch(`${member.url}/v2/keys/services/api/old`, { method: 'PUT', body: new URLSearchParams({ value: '10.0.2.2:80' }) });
  const { page, sees, press, confirm, closed, review } = await open(t, at('services'), { viewport: { width: 1280, height: 800 } });
  for (const text of ['A v2 instance cannot be drained', 'The host has crashed']) await sees(text);
  assert.deepEqual(await titles(page), ['db', 'web', 'api', 'zoo']);
  assert.ok(await page.locator('.scroll').evaluateAll((all) => all.every((one) => one.scrollWidth <= one.clientWidth)));
  await review('services-hosts');

  await member.put('services/zoo/spare', '10.0.1.2:80');
  await press(`Drain zoo/${long}`);
  await sees('The instance keeps running');
  assert.equal(await page.getByText('leaves no passing instance').count(), 0);
  await member.call('kv/deleterange', { key: base64('services/zoo/spare') });
  await confirm('Drain');
  for (const text of ['the situation has changed', 'leaves no passing instance of zoo']) await sees(text);
  await confirm('Drain');
  await page.getByLabel('Drain it anyway').check();
  await confirm('Drain');
  await confirm('Close');
  await sees('1 drained');
  await closed();
  assert.deepEqual(await titles(page), ['zoo', 'db', 'web', 'api']);

  await page.getByLabel('Name').fill('web');
  await page.reload();
  await sees('2 of 2 passing');
  assert.deepEqual(await titles(page), ['web']);
  await page.route('**/api/services', (route) => route.fulfill({ status: 503, json: { message: 'unavailable' } }));
  await sees('Was passing');
  assert.equal(await page.locator('.badge.good').count(), 0);
});

test('an instance that has vanished with its host is drained under every prefix', async (t) => {
  const markers = async () => Object.keys({ ...(await member.all('services/db/')), ...(await member.all('/other/')) });
  const { sees, press, confirm, commands } = await open(t, at('services?filter=db'));
  await press('Drain db/2');
  await sees('The instance is not registered.');
  assert.match((await commands())[0], new RegExp(PREFIXES));
  await confirm('Drain');
  await sees('Drained, but not registered');
  assert.deepEqual(await markers(), ['services/db/2@drained', '/other/db/2@drained']);

  await member.put(...instance('db/2', '10.0.0.2:5432', 'apps/app2'));
  await cli(`service undrain db 2 ${PREFIXES}`);
  assert.deepEqual(await markers(), ['services/db/2']);

  // Under the first prefix, this marker would belong to the service "a".
  await member.putMany(failed('apps/nested', { instances: ['pool/a/b'] }));
  await cli('service drain pool a/b --services-prefix=nested,nested/pool');
  assert.deepEqual(Object.keys(await member.all('nested/')), ['nested/pool/pool/a/b@drained']);
});

test('a drain that no agent obeys says so, and only a dead host is forgotten', async (t) => {
  const { page, sees, press, confirm, closed, write, commands } = await open(t, at('hosts'));
  await press('Drain apps/old');
  await write('Reason', 'x'.repeat(513));
  await confirm('Drain');
  await sees('at most 512 bytes');
  await write('Reason', 'upgrade');
  await confirm('Drain');
  await sees('the drain of apps/old is stored, but its agent has written no record');
  await confirm('Close');

  await press('Undrain -/solo');
  await sees('new disk');
  assert.match(await shell((await commands())[0]), /no longer drained/);
  await confirm('Undrain');
  await sees('This host is not drained.');
  await confirm('Cancel');
  await closed();

  await press('Forget apps/app2');
  await sees('Instances to delete: 0.');
  await member.put(...part('apps/app2/alive'));
  await confirm('Forget');
  await sees('the agent of apps/app2 is running');
  await member.call('kv/deleterange', { key: base64('quorate/hosts/apps/app2/alive') });
  await confirm('Forget');
  await page.getByRole('row', { name: 'apps/app2' }).waitFor({ state: 'detached' });
  assert.deepEqual(await member.all('quorate/hosts/apps/app2/'), {});

  assert.match((await api('hosts', { action: 'drain', host: 'apps/app2' })).message, /knows no host/);
  assert.match((await api('hosts', { action: 'forget', host: 'apps/' })).message, /invalid host/);
});

test('5,000 hosts are counted, paged and filtered', async (t) => {
  const hosts = Array.from({ length: 5000 }, (_, number) => {
    const address = `10.1.${number >> 8}.${number & 255}`;
    return (number % 50 ? alive : failed)(`many/node${number}`, { address, instances: [`web/${address}:80`, `node-exporter/${address}:9100`] });
  });
  await member.putMany(hosts.flat());
  const { page, sees, press } = await open(t, at('hosts?filter=many/'));
  await sees('Failed 101');
  assert.equal(await page.locator('tbody tr').count(), 100);

  const figures = await page.evaluate(async () => {
    const box = document.querySelector('input[type=search]');
    const keystrokeMs = ['many/n', 'many/no', 'many/node4', 'many/node49', 'many/'].map((text) => {
      const begun = performance.now();
      box.value = text;
      box.dispatchEvent(new Event('input'));
      document.body.getBoundingClientRect();
      return Math.round(performance.now() - begun);
    });
    const { duration, decodedBodySize } = performance.getEntriesByType('resource').find(({ name }) => name.endsWith('api/hosts')) ?? {};
    return { readMs: Math.round(duration), bytes: decodedBodySize, keystrokeMs };
  });
  t.diagnostic(JSON.stringify(figures));

  await press('Show all 100');
  assert.equal((await hostsIn(page, 'Need attention')).length, 100);
  await page.getByLabel('Name').fill('10.1.19.135');
  assert.deepEqual(await hostsIn(page, 'Hosts'), ['many/node4999']);
});

test('a user who may read no host, or only some, is not shown an empty fleet', async (t) => {
  for (const name of ['root', 'ann']) {
    await member.call('auth/user/add', { name, password: 'secret' });
    await member.call('auth/role/add', { name });
    await member.call('auth/user/grant', { user: name, role: name });
  }
  await member.call('auth/enable');
  const { page, sees, confirm, write, offers } = await open(t, at('hosts'));
  await write('User', 'ann');
  await page.getByLabel('Password').fill('secret');
  await confirm('Sign in');
  await sees('Permission denied');
  assert.equal(await page.getByText('knows no hosts').count(), 0);

  await shell(`etcdctl --endpoints=${member.url} --user=root:secret role grant-permission ann --prefix read quorate/hosts/db/`);
  await page.reload();
  for (const text of ['may read only some hosts', '1 host']) await sees(text);
  assert.equal(await offers('Drain db/app1'), 0);
  const { token } = await member.call('auth/authenticate', { name: 'ann', password: 'secret' });
  const response = await fetch(`${member.url}/console/api/hosts`, { method: 'POST', body: '{"action":"drain","host":"db/app1"}', headers: { 'x-quorate-console': '1', authorization: token } });
  assert.match((await response.json()).message, /needs write permission/);
});

test('quorate console drains, undrains, revokes and forgets a host that has joined', async (t) => {
  run(['init', `--dir=${folder}/one`, '--name=one', '--address=127.0.0.1', `--client-port=${freePort()}`, `--peer-port=${freePort()}`]);
  await until('the member serves', () => shell('quorate cert list --dir one'));
  const [token] = /quorate1\S+/.exec(await shell('quorate token create --agent apps --service web --dir one'));
  run(['join', token, `--dir=${folder}/app7`, '--name=app7', '--address=127.0.0.7', ...['dns', 'catalog', 'gateway'].map((listener) => `--set=listen-${listener}=127.0.0.1:${freePort()}`)]);
  const [line] = await once(createInterface(run(['console', `--dir=${folder}/one`], undefined, 'pipe').stdout), 'line');
  const { page, sees, press, confirm, closed, write, go, commands } = await open(t, /http\S+/.exec(line)[0]);
  const listed = async () => JSON.parse(await shell('quorate host list -w json --dir one')).hosts[0];
  await until('the agent runs', async () => (await listed()).state === 'alive');
  mkdirSync(`${folder}/app7/services.d`, { recursive: true });
  writeFileSync(`${folder}/app7/services.d/web.yaml`, 'name: web\nid: a\nport: 80\n');
  await until('it registers', async () => /passing/.test(await shell('QUORATE_ETCDCTL_CONF=one/etcdctl.conf quorate service list')));

  await go('hosts?host=apps/app7');
  await press('Drain apps/app7');
  await sees('leaves no passing instance of web');
  await write('Reason', "Ann's upgrade");
  const [drain] = await commands();
  await confirm('Drain');
  await sees('these services have no passing instance now: web');
  await confirm('Close');
  assert.match(await shell(drain), /already drained/);

  await press('Undrain apps/app7');
  await confirm('Undrain');
  await closed();
  assert.equal((await listed()).drain, null);

  await press('Revoke apps/app7');
  await page.getByLabel('Its join token').selectOption('revoke');
  const [revoke] = await commands();
  assert.match(revoke, /cert revoke --host=apps\/app7 --revoke-token/);
  await confirm('Revoke');
  await sees('is revoked too');
  await confirm('Close');
  assert.equal((await listed()).state, 'revoked');

  await press('Forget apps/app7');
  await confirm('Forget');
  await sees('The cluster knows no hosts.');
});
