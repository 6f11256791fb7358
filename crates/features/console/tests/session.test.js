// A session across tabs, changes of the user, and a lost quorum.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { cluster, open, until } from './harness.js';

const [member, second] = await cluster(2, ['--bcrypt-cost=4']);
const at = (place) => `${member.url}/console/#/${place}`;
await member.put('/app/title', 'Shop');
await member.call('auth/role/add', { name: 'none' });
for (const [name, role] of [['root', 'root'], ['other', 'root'], ['web', 'none']]) {
  await member.call('auth/user/add', { name, password: name });
  await member.call('auth/user/grant', { user: name, role });
}

async function signIn({ page, write, confirm }, name) {
  await write('User', name);
  await page.getByLabel('Password', { exact: true }).fill(name);
  await confirm('Sign in');
}

const names = ({ page }, user) => page.locator('.who strong').getByText(user, { exact: true }).waitFor();

/** This ends the user's tokens. */
async function expire(name) {
  member.token = (await member.call('auth/authenticate', { name: 'root', password: 'root' })).token;
  await member.call('auth/user/changepw', { name, password: name });
}

test('the screen names the user who has signed in at a prompt, and Cancel ends the prompts', async (t) => {
  const steps = await open(t, at('services'));
  const { page, sees, press, confirm, go, offers, review } = steps;
  await sees('No matching services.');
  await member.call('auth/enable');
  await signIn(steps, 'root');
  await names(steps, 'root');
  assert.equal(await offers('Sign out'), 1);
  await go('access');
  await sees('Add a user');
  assert.equal(await page.getByText('Authentication is disabled').count(), 0);

  await go('services');
  await expire('root');
  await sees('Your session has expired');
  await confirm('Cancel');
  await names(steps, 'Not signed in');
  for (let polls = 0; polls < 2; polls++) await page.waitForResponse('**/api/services');
  await sees('You must sign in');
  assert.equal(await page.locator('dialog').count(), 0);
  await review('signed-out');

  await press('Sign in');
  await signIn(steps, 'web');
  await names(steps, 'web');
  await go('access');
  await sees('Your permissions');
});

test('a change of one user is not made as another', async (t) => {
  const steps = await open(t, at('keys?key=/app/title'));
  const { page, sees, press, confirm, write } = steps;
  await signIn(steps, 'other');
  await press('Edit');
  await write('Value', 'draft');
  await press('Review and save');
  await expire('other');
  await confirm('Save');
  await sees('Your session has expired');
  await signIn(steps, 'root');
  await names(steps, 'root');
  await page.locator('.value').getByText('Shop').waitFor();
  assert.deepEqual(await member.all('/app/'), { '/app/title': 'Shop' });
});

test('a sign-out ends the session in every tab', async (t) => {
  const first = await open(t, at('access'));
  await signIn(first, 'root');
  await names(first, 'root');
  const [shown, away] = [await first.duplicate(), await first.duplicate()];
  for (const tab of [shown, away]) await names(tab, 'root');
  await away.page.goto(`${member.url}/version`);

  await first.press('Sign out');
  await away.page.goto(at('access'));
  for (const { page, sees } of [first, shown, away]) {
    await sees('Sign in to continue');
    assert.equal(await page.getByText('Add a user').count(), 0);
  }
});

test('without a quorum, every page says so, and the sign-in says what to do', async (t) => {
  const steps = await open(t, at('keys?key=/app/title'));
  await signIn(steps, 'root');
  await steps.sees('Shop');
  await second.kill();
  await steps.sees('This member has no quorum.');
  await steps.review('no-quorum');

  const { page, sees } = await open(t, at('cluster'));
  await sees('so it cannot check passwords. Start or reconnect the other members.');
  second.start();
  await until('there is a quorum', async () => !(await steps.page.getByText('This member has no quorum.').isVisible()));
  assert.equal(await page.getByText('See the Cluster page').count(), 0);
});
