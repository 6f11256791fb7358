// The pages Leases and Access: their lists, and confirmations whose facts change.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createInterface } from 'node:readline';
import { test } from 'node:test';
import { Member, base64, cluster, open, run } from './harness.js';

const [member] = await cluster(1, ['--bcrypt-cost=4']);
const at = (place) => `${member.url}/console/#/${place}`;
const grant = (server, ID) => server.call('lease/grant', { ID, TTL: 600 });
const actOn = (page, row, name) => page.getByRole('row', { name: row }).getByRole('button', { name, exact: true }).first().click();

/** Returns the names of the page's calls from now on, and the most that were open at once. */
function watchCalls(page, pattern) {
  const [seen, open] = [{ names: [], most: 0 }, new Set()];
  page.on('request', (request) => {
    if (!pattern.test(request.url())) return;
    seen.names.push(request.url().split('/api/').pop());
    seen.most = Math.max(seen.most, open.add(request).size);
  });
  for (const event of ['response', 'requestfailed']) page.on(event, (it) => open.delete(it.request?.() ?? it));
  return seen;
}

test('revoking a lease lists the keys that it has now', async (t) => {
  await grant(member, 0xabc);
  const { page, sees, press, confirm, go, review } = await open(t, at('leases?id=0000000000000ABC'));
  await sees('Time left');
  for (const key of ['/held/a', '/held/b', '/held/c']) await member.put(key, '', 0xabc);
  await press('Revoke');
  await sees('deletes 3 attached keys');
  await member.put('/held/d', '', 0xabc);
  await confirm('Revoke');
  await sees('Nothing was done');
  assert.deepEqual(await page.locator('dialog li').allTextContents(), ['/held/a', '/held/b', '/held/c', '/held/d']);
  assert.equal(Object.keys(await member.all('/held/')).length, 4);
  await review('revoke-lease');
  await confirm('Revoke');
  await sees('This lease has expired or was revoked.');
  assert.deepEqual(await member.all('/held/'), {});

  for (const id of ['xyz', 'ffffffffffffffff', '']) {
    await go(`leases?id=${id}`);
    await page.locator('.empty', { hasText: `This is not a lease ID.${id}` }).waitFor();
  }
});

for (const name of ['Quorate', 'etcd']) {
  test(`one call finds the locks among all leases of ${name}, and the search is in the URL`, async (t) => {
    let [server, url] = [member, at('cluster')];
    if (name === 'etcd') {
      server = new Member('old');
      server.start([`--initial-cluster=old=${server.peer}`], process.env.ETCD);
      await server.ready();
      [url] = /http\S+/.exec(await once(createInterface(run(['console', `--endpoints=${server.url}`], undefined, 'pipe').stdout), 'line'));
    }
    await Promise.all(Array.from({ length: 164 }, (_, number) => grant(server, 0x1000 + number)));
    await server.put('/locks/发布/10a3', `first\n${'键'.repeat(30)}`, 0x10a3);
    await server.put('/locks/发布/10a0', '', 0x10a0);
    for (let number = 0; number < 8; number++) await server.put(`/many/${number}`, '', 0x1001);

    const { page, sees, press, go, review } = await open(t, url);
    await sees('members reachable');
    const calls = watchCalls(page, /api\/.*(lease|range)/);
    await go('leases');
    await page.getByRole('row', { name: /^\/locks\/发布 10a3 first 键{18} 10a0$/ }).waitFor();
    await sees('164 leases');
    await press('Show all 8');
    await sees('/many/7');
    await press('Show all 164');
    await page.getByRole('row', { name: /^10a2/ }).waitFor();

    const ids = page.getByRole('group', { name: 'Leases' }).locator('tbody td:first-child');
    for (const [text, found] of [['00001002', ['1002']], ['MANY/7', ['1001']], ['发布', ['10a0', '10a3']]]) {
      await page.getByRole('searchbox').fill(text);
      assert.deepEqual(await ids.allTextContents(), found);
    }
    assert.deepEqual(calls.names, ['leases']);
    await page.reload();
    await sees('164 leases');
    assert.deepEqual(await ids.allTextContents(), ['10a0', '10a3']);
    if (server === member) await review('lease-search');
  });
}

test('an incomplete list of leases says so, and claims no absence of locks', async (t) => {
  const leases = [{ id: 'a', ttl: 5, granted: 9, keyCount: 70_000, keys: [base64('/first')] }, { id: 'b', ttl: 5, granted: 9, keyCount: null, keys: [] }];
  const { page, sees, review } = await open(t, 'about:blank');
  await page.route('**/api/leases', (route) => route.fulfill({ json: { total: 30_000, leases, locks: [], hasAllLeases: false, hasAllLocks: false } }));
  await page.goto(at('leases'));
  for (const text of ['Only 2 of 30,000 leases', 'Some locks may be missing', '69,999 more keys are not listed', 'too many keys to list']) await sees(text);
  assert.equal(await page.getByText('None of the leases').count(), 0);
  await review('leases-incomplete');
  await page.getByRole('searchbox').fill('1001');
  await sees('The search omits the unlisted keys of 2 leases.');
  await page.getByRole('link', { name: 'Open the lease 1001' }).click();
  await sees('/many/7');
});

test('Access asks before it grants all keys, and reads again before it deletes', async (t) => {
  await member.call('auth/role/add', { name: 'shop' });
  for (const name of ['root', 'ops', ...'abcdefgh']) await member.call('auth/user/add', { name, password: 'secret' });
  const { page, sees, press, confirm, closed, write, review } = await open(t, 'about:blank');
  const calls = watchCalls(page, /api\/v3\/auth/);
  await page.goto(at('access'));
  await sees('Why is this denied?');
  assert.ok(calls.most <= 3, `${calls.most} calls at once`);
  await page.getByRole('combobox', { name: 'User' }).selectOption('ops');
  await write('Key', '/typed');
  await press('Check');
  await sees('ops has no roles.');

  await actOn(page, /^shop/, 'Add a permission shop');
  await confirm('Add a permission');
  await sees('Enter a prefix, or confirm that the permission covers all keys.');
  assert.equal((await member.call('auth/role/get', { role: 'shop' })).perm, undefined);
  await review('all-keys');
  await member.call('auth/user/grant', { user: 'ops', role: 'shop' });
  await page.getByRole('checkbox').check();
  await confirm('Add a permission');
  await sees('Granted by these permissions');
  assert.equal(await page.getByRole('textbox', { name: 'Key' }).inputValue(), '/typed');
  assert.equal(await page.getByRole('combobox', { name: 'User' }).inputValue(), 'ops');

  await actOn(page, /^shop/, 'Delete shop');
  await sees('1 user has the role shop');
  await member.call('auth/user/grant', { user: 'a', role: 'shop' });
  await confirm('Delete the role');
  await sees('2 users have the role shop');
  await review('delete-role');
  await confirm('Delete the role');
  await sees('There are no roles.');

  await press('Add a user');
  await write('Name', 'web');
  await page.getByLabel('Password', { exact: true }).fill('secret');
  await page.getByLabel('Repeat it').fill('secert');
  await confirm('Add a user');
  await sees('The passwords differ.');
  await page.getByLabel('Repeat it').fill('secret');
  await confirm('Add a user');
  await closed();
  assert.ok((await member.call('auth/user/list')).users.includes('web'));
});

test('the acting user is warned of a lock-out, and another sees no keys that it may not read', async (t) => {
  await member.call('auth/role/add', { name: 'root' });
  for (const user of ['root', 'ops']) await member.call('auth/user/grant', { user, role: 'root' });
  await member.call('auth/enable');
  const { page, sees, confirm, write } = await open(t, at('access'));
  await write('User', 'ops');
  await page.getByLabel('Password').fill('secret');
  await confirm('Sign in');
  for (const [action, text] of [['Delete ops', 'takes your own access away'], ['Revoke root from ops', 'takes your own access away'], ['Password ops', 'will have to sign in again']]) {
    await actOn(page, /^ops/, action);
    await sees(text);
    await confirm('Cancel');
  }

  const { token } = await member.call('auth/authenticate', { name: 'web', password: 'secret' });
  const asked = async (query, headers) => (await fetch(`${member.url}/console/api/leases${query}`, { headers: { 'x-quorate-console': '1', ...headers } })).json();
  const { leases: [lease], locks } = await asked('?id=10a3', { authorization: token });
  assert.deepEqual([lease.keys, lease.keyCount, locks], [null, null, []]);
  assert.match((await asked('', { authorization: token })).message, /permission denied/);
  assert.match((await asked('?id=10a3')).message, /user name is empty/);
});
