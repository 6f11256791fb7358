// Live shows every change once, or says what is missing.

import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { createInterface } from 'node:readline';
import { test } from 'node:test';
import { base64, cluster, folder, open, run, shell, until } from './harness.js';

const [member] = await cluster(1);
const at = (place, server = member) => `${server.url}/console/#/live?${place}`;
const names = (page) => page.locator('.events .name').allTextContents();
const shows = (page, expected) => until(`the list is ${expected}`, async () => (await names(page)).join() === expected.join());
const isGreen = (page) => page.locator('.head .badge.good').count();
const pairs = (prefix, count) => Array.from({ length: count }, (_, number) => [`${prefix}${number}`, 'v']);
const v2 = async (method, path) => assert.ok((await fetch(`${member.url}/v2/keys${path}`, { method })).ok);

test('a burst can be reached, a gap outlasts its row, and dropped changes are counted', async (t) => {
  const { page, sees, press, review } = await open(t, at('prefix=/burst/'));
  await sees('watching');
  await press('Pause');
  await member.put('/burst/lost', 'v');
  await member.call('kv/compaction', { revision: await member.put('/other', 'v') });
  await press('Resume');
  await sees('Changes are missing here');
  await member.call('lease/grant', { ID: 0xb1, TTL: 600 });
  await member.put('/burst/leased', `\n${'键'.repeat(40)}`, 0xb1);
  await sees('Lease b1');
  assert.equal(await page.locator('.events .excerpt').textContent(), ` ${'键'.repeat(26)}`);
  await page.locator('.events summary').click();
  await sees('Times are arrival times');
  await review('live-gap');

  const burst = pairs('/burst/', 10_050);
  await member.putMany(burst);
  await sees('51 older changes no longer fit');
  await sees('This list has 1 gap');
  for (const text of ['Show 1,000 of 10,000', 'Show all 10,000']) await page.locator('.events + div').getByText(text).click();
  const all = await page.evaluate(() => [...document.querySelectorAll('.events .name')].map((one) => one.textContent));
  assert.deepEqual(all, burst.slice(50).map(([key]) => key).reverse());
});

test('after a restore, Live says so and continues at the present', async (t) => {
  const [server] = await cluster(1);
  const data = `${folder}/${new URL(server.url).port}`;
  await shell(`etcdctl --endpoints=${server.url} snapshot save live.db`);
  const { sees, press } = await open(t, at('prefix=/r/', server));
  await sees('watching');
  const clusterId = async () => (await server.call('maintenance/status')).header.cluster_id;

  const cases = [
    ['a lower revision', ''],
    ['the old revision passed again', '', 20],
    ['a bumped revision', '--bump-revision 1000000000 --mark-compacted'],
    ['another ID', '--bump-revision 1000000100 --mark-compacted --initial-cluster-token other'],
  ];
  for (const [number, [what, flags, writes]] of cases.entries()) {
    const id = await clusterId();
    await server.put(`/r/undone-${number}`, 'v');
    await sees(`/r/undone-${number}`);
    if (writes) await press('Pause');
    await server.kill();
    rmSync(data, { recursive: true });
    await shell(`quorate etcdutl snapshot restore live.db --data-dir ${data} --name ${server.name} --initial-cluster ${server.name}=${server.peer} --initial-advertise-peer-urls ${server.peer} ${flags}`);
    server.start();
    await server.ready();
    assert.equal(id !== await clusterId(), what === 'another ID');
    for (const [key, value] of pairs('/r/unseen-', writes ?? 0)) await server.put(key, value);
    if (writes) await press('Resume');

    await sees(new RegExp(`This list has ${number + 1} gaps?, .* restored or replaced`));
    await sees('watching');
    await server.put(`/r/later-${number}`, 'v');
    await sees(`/r/later-${number}`);
  }
  await server.kill();
});

test('a leader change loses and repeats nothing, and a member that hangs or lacks a quorum is not green', async (t) => {
  const members = await cluster(3, ['--heartbeat-interval=50', '--election-timeout=500']);
  const statuses = await Promise.all(members.map((one) => one.call('maintenance/status')));
  const leader = members[statuses.findIndex(({ header, leader: id }) => header.member_id === id)];
  const [watched, other] = members.filter((one) => one !== leader);
  const { page, sees, review } = await open(t, at('prefix=/l/', watched));
  await sees('watching');

  const keys = pairs('/l/', 30).map(([key]) => key);
  for (const key of keys) {
    if (key === '/l/15') leader.child.kill('SIGKILL');
    // The condition makes it safe to repeat a write whose outcome is unknown.
    const txn = { compare: [{ key: base64(key), target: 'VERSION', version: 0 }], success: [{ request_put: { key: base64(key) } }] };
    await until(`${key} is written`, async () => (await fetch(`${other.url}/v3/kv/txn`, { method: 'POST', body: JSON.stringify(txn), signal: AbortSignal.timeout(500) })).ok);
  }
  await shows(page, keys.toReversed());

  for (const hung of [watched, other]) {
    await sees('watching');
    hung.child.kill('SIGSTOP');
    await sees('New changes may not appear');
    assert.equal(await isGreen(page), 0);
    if (hung === watched) await review('live-hung');
    hung.child.kill('SIGCONT');
  }
  await sees('watching');
  await watched.put('/l/last', 'v');
  await shows(page, ['/l/last', ...keys.toReversed()]);
  assert.equal(await page.getByText('This list has').count(), 0);
  await Promise.all([watched.kill(), other.kill()]);
});

test('only the four newest tabs hold a stream, and an older one resumes at its revision', async (t) => {
  const { page, sees, press } = await open(t, at('prefix=/tabs/'));
  await sees('watching');
  const tabs = [];
  while (tabs.length < 4) {
    tabs.push(await page.context().newPage());
    await tabs.at(-1).goto(at('prefix=/tabs/'));
    await tabs.at(-1).getByText('watching').waitFor();
  }
  await sees('Paused, because 4 newer Live tabs are open.');
  await member.put('/tabs/meanwhile', 'v');
  for (const tab of tabs) await shows(tab, ['/tabs/meanwhile']);
  assert.deepEqual(await names(page), []);

  await press('Resume');
  await shows(page, ['/tabs/meanwhile']);
  await tabs[0].getByText('Paused, because').waitFor();

  // A tab that has left gives up its stream.
  await tabs[3].goto('about:blank');
  await tabs[0].getByRole('button', { name: 'Resume' }).click();
  await tabs[0].getByText('watching').waitFor();
  assert.deepEqual(await Promise.all([page, tabs[1], tabs[2]].map(isGreen)), [1, 1, 1]);
});

test('in v2, a prefix is a prefix, and the deletion of a directory above it is shown', async (t) => {
  await v2('PUT', '/top/app/service-old?value=1');
  const lines = createInterface(run(['console', `--endpoints=${member.url}`], undefined, 'pipe').stdout)[Symbol.asyncIterator]();
  const standalone = await open(t, /http\S+/.exec((await lines.next()).value)[0]);
  await standalone.sees('1 of 1 members reachable');
  await standalone.go('live?api=v2&key=/top/app/service-old');
  const { page, sees } = await open(t, at('api=v2&prefix=/top/app/ser'));
  await Promise.all([sees('watching'), standalone.sees('watching')]);

  await v2('PUT', '/top/app/other?value=1');
  await v2('PUT', '/top/app/service-a?value=1&ttl=600');
  await v2('PUT', '/top/app/servers/b?value=1');
  await sees('TTL 10 min');
  await v2('DELETE', '/top?recursive=true');
  await shows(page, ['/top/', '/top/app/servers/b', '/top/app/service-a']);
  await shows(standalone.page, ['/top/']);
});
