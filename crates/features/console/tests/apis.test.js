// The console with keys in only one of the two APIs.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { cluster, open } from './harness.js';

const [member] = await cluster(1);
await fetch(`${member.url}/v2/keys/services/web`, { method: 'PUT', body: new URLSearchParams({ value: '10.0.0.7:80' }) });

test('the cluster page counts the keys of both APIs', async (t) => {
  const { page, sees, review } = await open(t, `${member.url}/console/`);
  await sees('v2 keys');
  assert.match(await page.locator('.verdict .facts').textContent(), /v3 keys0v2 keys1Revision/);
  await review('both-apis');
});

test('an empty result leads to the other API', async (t) => {
  const { page, sees, go, review } = await open(t, `${member.url}/console/#/keys`);
  const switchTo = (api) => page.getByRole('link', { name: `Switch to ${api}` }).click();
  await sees('The v2 API has keys here.');
  await review('other-api');
  await switchTo('v2');
  await sees('services/');

  await member.put('app/color', 'blue');
  for (const [place, api, expected] of [
    ['key=services/web', 'v2', '10.0.0.7:80'],
    ['api=v2&key=/app/color', 'v3', 'blue'],
    ['text=web', 'v2', '1 hit'],
    ['api=v2&path=/app/', 'v3', 'Entire folder:'],
  ]) {
    await go(`keys?${place}`);
    await switchTo(api);
    await sees(expected);
    assert.equal(page.url().includes('api=v2'), api === 'v2');
  }
});

test('there is no notice if the other API lacks the key, or is disabled', async (t) => {
  const [withoutV2] = await cluster(1, ['--enable-v2=false']);
  for (const url of [`${member.url}/console/#/keys?key=/missing`, `${withoutV2.url}/console/#/keys`]) {
    const { page } = await open(t, url);
    await page.locator('.other-api[aria-busy=false]').waitFor({ state: 'attached' });
    assert.equal(await page.locator('.problem').count(), 0);
  }
});
