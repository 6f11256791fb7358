// The first page, while members come, lead, die and go.

import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { mkdirSync, mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Member, base64, cluster, open, until } from './harness.js';

const members = await cluster(3, ['--warning-unary-request-duration=1s']);

async function leader() {
  const statuses = await Promise.all(members.map((member) => member.call('maintenance/status')));
  return members[statuses.findIndex((status) => status.header.member_id === status.leader)];
}

const actOn = (page, member, name) => page.getByRole('row', { name: new RegExp(`^${member.name}`) }).getByRole('button', { name }).click();

test('it shows a cluster that is healthy, with graphs and the largest folders', async (t) => {
  const [member] = members;
  // A picture for the README needs some minutes of load.
  for (let round = 0; round < Number(process.env.QUORATE_SHOT_SECONDS ?? 1) * 4; round++, await sleep(250)) {
    const count = 30 + Math.round(20 * Math.sin(round / 70));
    await member.putMany(Array.from({ length: count }, (_, number) => [`/sessions/${round % 200}/${number}`, 'x'.repeat(300)]));
    await Promise.all(Array.from({ length: 55 - count }, () => member.all('/config/')));
  }
  await member.put('/config/large', 'x'.repeat(100_000));
  const { page, sees, press, review } = await open(t, `${member.url}/console/`);
  await sees('3 of 3 members reachable. Tolerates 1 member failure.');
  await page.getByRole('img', { name: /^Writes per second: peak [1-9]/ }).waitFor();
  await review('cluster');
  await press('Measure');
  await page.getByRole('row', { name: /^\/config\/ 1 98 KiB 1/ }).waitFor();
  await review('usage');
});

test('the history of a deleted key is the largest folder, and the Top page names the key', async (t) => {
  const key = '/jobs/<b>state';
  for (let round = 0; round < 20; round++) await members[1].put(key, 'x'.repeat(500_000));
  await members[0].call('kv/deleterange', { key: btoa(key) });
  const { page, press, go, review } = await open(t, `${members[0].url}/console/`);
  const first = (name, hasText) => page.getByRole('group', { name }).locator('tbody tr').first().filter({ hasText }).waitFor();
  await press('Measure');
  await first('Largest folders', '/jobs/');
  await go('top');
  await first('Busiest clients', '127.0.0.1');
  await first('Busiest prefixes', key);
  await first('Space by prefix', key);
  await review('top');
  await press('Keys');
  await first('Space by prefix', '/sessions/');
});

test('it renders the sample overview of the crate health, in both languages', async (t) => {
  const body = readFileSync(new URL('../../health/testdata/overview.json', import.meta.url));
  for (const [locale, texts] of Object.entries({
    en: ['is degraded', '<b>one</b> uses 87%', 'would stop writes', '2 ms', '3 ms', '30 s ago'],
    zh: ['<b>one</b> 已使用 87% 的存储配额', '请调大 --quota-backend-bytes', '1.5 秒', '最高 7'],
  })) {
    const { page, sees } = await open(t, 'about:blank', { locale });
    await page.route('**/api/overview', (route) => route.fulfill({ body }));
    await page.goto(`${members[0].url}/console/`);
    const values = ['1,234', '900 MiB', '1 GiB', '64 MiB', '2 GiB', 'file:///var/backups/etcd'];
    for (const text of [...texts, ...values]) await sees(text);
    await sees(`etcdctl --endpoints=${members[0].url} compact 42 --physical`);
  }
});

test('it shows the states, the history and both choices of a conflict, in both languages', async (t) => {
  const alternative = { remedy: 'keep-other-cluster', advice: 'Or keep that one.', commands: ['second choice'] };
  const finding = { severity: 'critical', kind: 'rival-cluster', message: '', remedy: 'compare-clusters', advice: '', commands: ['first choice'], values: ['there', '9', '41', '42'], alternative };
  const overview = await (await fetch(`${members[0].url}/console/api/overview`, { headers: { 'X-Quorate-Console': '1' } })).json();
  for (const [locale, texts] of Object.entries({ en: ['serving', 'Or keep that one.'], zh: ['服务中', '若要改为保留位于 there 的集群'] })) {
    const { page, sees } = await open(t, 'about:blank', { locale });
    await page.route('**/api/overview', (route) => route.fulfill({ json: { ...overview, findings: [finding] } }));
    await page.goto(`${members[0].url}/console/`);
    for (const text of [...texts, overview.members[0].report.history, 'first choice', 'second choice']) await sees(text);
  }
});

test('it shows the backups, and why they fail', async (t) => {
  const folder = mkdtempSync(`${tmpdir()}/quorate-backups-`);
  t.after(() => rmSync(folder, { recursive: true, force: true }));
  const [member] = await cluster(1, [`--backup-url=${folder}/<b>/new`]);
  const { page, sees, review } = await open(t, `${member.url}/console/`);
  await sees('create or mount its parent directory');
  mkdirSync(`${folder}/<b>`);
  await page.getByRole('row', { name: /<b>\/new now 1 .* ago$/ }).waitFor();
  await sees('The cluster is healthy');
  await review('backups');
});

test('it moves the leader, compacts, disarms, and downloads a snapshot', async (t) => {
  const old = await leader();
  const next = members.find((member) => member !== old);
  const { page, sees, press, confirm, closed, downloaded } = await open(t, `${old.url}/console/`);
  await actOn(page, next, 'Make leader');
  await sees(`${old.name} will transfer leadership.`);
  await confirm(`Make ${next.name} the leader`);
  await page.getByRole('row', { name: new RegExp(`^${next.name} \\S+ leader`) }).waitFor();
  assert.equal(await leader(), next);
  await actOn(page, old, 'Make leader');
  await sees(`Use the console of ${next.name}`);
  await confirm('Close');
  await closed();

  await press('Compact');
  await confirm('Compact');
  await closed();
  await assert.rejects(old.call('kv/range', { key: base64('a'), revision: 2 }), /compacted/);

  await old.call('maintenance/alarm', { action: 'ACTIVATE', alarm: 'CORRUPT' });
  await sees('The CORRUPT alarm is active');
  await sees('The cluster cannot accept writes');
  await press('Disarm alarms');
  await page.locator('dialog').getByText('CORRUPT').waitFor();
  await old.call('maintenance/alarm', { action: 'ACTIVATE', alarm: 'NOSPACE', memberID: '1' });
  await until('all members have both alarms', async () => (await Promise.all(members.map((one) => one.call('maintenance/status')))).every(({ errors }) => errors.length === 2));
  await confirm('Disarm alarms');
  await sees('Nothing was done');
  await page.locator('dialog').getByText('NOSPACE').waitFor();
  await confirm('Disarm alarms');
  await sees('The cluster is healthy');

  await press('Download a snapshot');
  const file = await downloaded(() => confirm('Download'));
  assert.ok(file.length > 100_000);
  assert.deepEqual(createHash('sha256').update(file.subarray(0, -32)).digest(), file.subarray(-32));
});

test('it adds, promotes and removes a member', async (t) => {
  const added = new Member('node-4');
  const { page, sees, press, confirm, closed, write } = await open(t, `${members[0].url}/console/`);
  // A cluster refuses changes until its members have been connected for five seconds.
  const insist = (name) => page.getByRole('dialog', { name }).waitFor().then(() => until(name, async () => {
    if (!(await page.getByRole('dialog', { name }).count())) return true;
    await page.getByRole('dialog', { name }).getByRole('button').last().click({ timeout: 1000 });
    await sleep(500);
  }));
  await actOn(page, members[0], 'Remove');
  await sees('node-1 serves this console, which will stop working.');
  await confirm('Cancel');
  await press('Add a member');
  await write('Name', 'node-2');
  await write('Peer URL', added.peer);
  await confirm('Add');
  await sees('A member named node-2 already exists.');
  assert.equal((await members[0].call('cluster/member/list')).members.length, 3);
  await write('Name', added.name);
  await insist('Add a member');
  const [, list] = /ETCD_INITIAL_CLUSTER="(.*)"/.exec(await page.locator('dialog pre').textContent());
  await confirm('Close');
  await sees('was added but has not started');
  added.start([`--initial-cluster=${list}`, '--initial-cluster-state=existing']);
  await actOn(page, added, 'Promote');
  await insist('Promote node-4');
  await page.getByRole('row', { name: /^node-4 \S+ follower/ }).waitFor();
  await actOn(page, added, 'Remove');
  await sees('will then tolerate 1 failure.');
  assert.equal(await page.getByText('serves this console').count(), 0);
  await insist('Remove node-4');
  await closed();
  await sees('3 of 3 members reachable');
});

test('while members hang, nothing looks healthy, and the page of leases holds up no other', async (t) => {
  await Promise.all(Array.from({ length: 160 }, () => members[0].call('lease/grant', { TTL: 600 })));
  const { page, sees, press, go, review } = await open(t, `${members[0].url}/console/`);
  const signal = (name, ...some) => some.forEach(({ child }) => child.kill(name));
  t.after(() => signal('SIGCONT', ...members));
  await sees('The cluster is healthy');
  await press('Measure');
  await sees('Show subfolders');

  signal('SIGSTOP', members[0], members[1]);
  await page.getByText('The state of the cluster is unknown').waitFor({ timeout: 19_000 });
  assert.doesNotMatch(await page.locator('main').innerText(), /healthy|reachable|serving|leader/);
  assert.equal(await page.locator('main .good, main button').filter({ visible: true }).count(), 0);
  assert.equal(await page.getByRole('link', { name: 'node-3' }).getAttribute('href'), `${members[2].url}/console/`);
  await review('unknown');
  signal('SIGCONT', members[0], members[1]);
  await sees('Show subfolders');

  signal('SIGSTOP', members[1], members[2]);
  const calls = [];
  page.on('request', (request) => /api\/.*lease/.test(request.url()) && calls.push(request));
  await go('leases');
  await until('the leases are requested', () => calls.length);
  await go('cluster');
  await page.getByText('1 of 3 members reachable').waitFor({ timeout: 19_000 });
  assert.deepEqual(calls.map((call) => call.failure()?.errorText), ['net::ERR_ABORTED']);
});

test('it says what to do while members die, and shows keys without a leader', async (t) => {
  const { page, sees, go, review } = await open(t, `${members[0].url}/console/`);
  await sees('The cluster is healthy');
  await members[2].kill();
  await sees('node-3 is unreachable.');
  await sees('Losing a voting member would stop writes.');
  await members[1].kill();
  await assert.rejects(fetch(`${members[0].url}/v3/kv/put`, { method: 'POST', body: '{"key":"YQ=="}', signal: AbortSignal.timeout(1500) }));
  await sees('The cluster cannot accept writes');
  await sees(/^Put$/);
  await review('trouble');
  await go('keys?key=/config/large');
  await sees('98 KiB');
  await go('cluster');
  await sees('No quorum: 1 of 3 voting members reachable');
  await sees('quorate recover');
  assert.equal(await page.getByText(/rejoin|replace/).count(), 0);
  await members[0].kill();
  await sees('The server is not responding.');
  await sees('The state of the cluster is unknown');
  members.forEach((member) => member.start());
  await sees('The cluster is healthy');
});
