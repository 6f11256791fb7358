// `quorate console` in front of etcd, of members that fail, and of backups in a bucket.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { createInterface } from 'node:readline';
import { after, test } from 'node:test';
import { Member, base64, folder, freePort, open, run, shell, until } from './harness.js';

/** Starts the command. `call` makes a page's calls, and `link` is for a browser. */
async function serve(t, ...flags) {
  const child = run(['console', ...flags], undefined, 'pipe');
  t.after(() => child.kill('SIGKILL'));
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
  const nextLink = async () => /http\S+/.exec((await lines.next()).value)[0];
  const first = await nextLink();
  let secret = first.split('#enter=')[1];
  /** Returns the last line of the response. */
  const call = async (path, request, token) => {
    const headers = { 'x-quorate-console': secret, ...(token && { authorization: token }) };
    const response = await fetch(new URL(`api/${path}`, first), { headers, ...(request && { method: 'POST', body: JSON.stringify(request) }) });
    const text = await response.text();
    if (!response.ok) throw new Error(`${path}: ${response.status} ${text}`);
    return JSON.parse(text.trim().split('\n').at(-1));
  };
  ({ secret } = await call('enter'));
  const history = async (key, fields, token) => (await call('history', { key: base64(key), backups: false, ...fields }, token)).result.history;
  return { link: await nextLink(), call, history };
}

async function single(t, name, flags, program) {
  const member = new Member(name);
  member.start([`--initial-cluster=${name}=${member.peer}`, ...flags], program);
  t.after(() => member.kill());
  await member.ready();
  return member;
}

/** Starts SeaweedFS with the bucket `backups`, and returns a file with its credentials. */
async function bucket() {
  const dir = `${folder}/weed`;
  mkdirSync(dir);
  writeFileSync(`${dir}/users.json`, JSON.stringify({ identities: [{ name: 'test', credentials: [{ accessKey: 'test', secretKey: 'secret' }], actions: ['Read', 'List', 'Write'] }] }));
  const parts = ['s3', 'filer', 'master', 'volume'].map((name) => ({ name, http: freePort(), grpc: freePort() }));
  const weed = run(['server', `-dir=${dir}`, '-master.telemetry=false', '-ip=127.0.0.1', '-ip.bind=127.0.0.1', '-master.volumeSizeLimitMB=16', '-volume.max=40', '-volume.minFreeSpace=0',
    '-s3', `-s3.config=${dir}/users.json`, '-s3.port.iceberg=0', ...parts.flatMap(({ name, http, grpc }) => [`-${name}.port=${http}`, `-${name}.port.grpc=${grpc}`])], process.env.WEED);
  after(() => {
    weed.kill('SIGKILL');
    // It leaves a Unix socket for most ports.
    for (const { name, http, grpc } of parts) [`${name}-${http}`, `${name}-grpc-${grpc}`].forEach((socket) => rmSync(`/tmp/seaweedfs-${socket}.sock`, { force: true }));
  });

  const [s3, filer] = parts.map(({ http }) => `http://127.0.0.1:${http}`);
  await until('SeaweedFS serves', async () => (await fetch(`${filer}/buckets/backups/other`, { method: 'PUT', body: 'text' })).ok && (await fetch(s3)).status < 500);
  writeFileSync(`${dir}/credentials`, `AWS_ENDPOINT_URL=${s3}\nAWS_ACCESS_KEY_ID=test\nAWS_SECRET_ACCESS_KEY=secret\n`, { mode: 0o600 });
  return `${dir}/credentials`;
}

// SeaweedFS waits many seconds for its own election, so it starts beside the other tests.
const bucketCredentials = bucket();

test('quorate console --dir uses the other members when its own hangs or is killed', async (t) => {
  const members = ['a', 'b', 'c'].map((name) => ({ name, port: freePort() }));
  const flagsOf = ({ name, port }) => [`--dir=${folder}/${name}`, `--name=${name}`, '--address=127.0.0.1', `--client-port=${port}`, `--peer-port=${freePort()}`,
    `--set=ETCD_BACKUP_URL=${folder}/backups`, '--set=ETCD_ELECTION_TIMEOUT=500', '--set=ETCD_HEARTBEAT_INTERVAL=50'];
  const [own, ...others] = members;
  t.after(() => members.forEach(({ child }) => child?.kill('SIGKILL')));
  own.child = run(['init', ...flagsOf(own)]);
  await until('the first member serves', () => shell('quorate cert list --dir a'));

  // The console starts before the others join, so it must learn of them.
  const { call, history, link } = await serve(t, `--dir=${folder}/a`);
  for (const other of others) {
    const token = (await shell('quorate token create --dir a')).trim();
    other.child = run(['join', token, ...flagsOf(other)]);
    await until(`${other.name} votes`, async () => (await call('v3/cluster/member/list', {})).members.some(({ name, isLearner }) => name === other.name && !isLearner));
  }
  await call('v3/kv/put', { key: base64('/shop/title'), value: base64('Market') });
  await until('the console knows all members', async () => (await call('session')).endpoints.length === 3);

  const facts = async () => {
    const { hasUsers, user, isManaged, hasBackupHistory, hasQuorum, endpoints } = await call('session');
    assert.deepEqual({ hasUsers, user, isManaged, hasBackupHistory }, { hasUsers: true, user: 'root', isManaged: true, hasBackupHistory: true });
    return { hasQuorum, serving: members.find(({ port }) => endpoints[0].endsWith(`:${port}`)) };
  };
  assert.deepEqual(await facts(), { hasQuorum: true, serving: own });
  const { sees, page } = await open(t, link);
  await sees('3 of 3 members reachable');

  // An HTTP call comes first, because it must find another member by itself.
  own.child.kill('SIGSTOP');
  await call('pki', { command: 'cert-list' });
  await Promise.all([call('top'), call('v2/keys/').catch((error) => assert.match(error.message, / 40\d /))]);
  assert.equal((await history('/shop/title')).entries.length, 1);
  const { serving } = await facts();
  assert.notEqual(serving, own);

  own.child.kill('SIGKILL');
  await sees('2 of 3 members reachable');
  await page.locator('.who', { hasText: String(serving.port) }).waitFor();
  assert.equal((await (await serve(t, `--dir=${folder}/a`)).call('session')).user, 'root');

  serving.child.kill('SIGKILL');
  await until('the quorum is lost', async () => !(await facts()).hasQuorum);
  const last = (await facts()).serving;
  assert.equal((await history('/shop/', { prefix: true })).entries.length, 1);
  const files = '--cacert a/admin/ca.crt --cert a/admin/client.crt --key a/admin/client.key';
  assert.match(await shell(`curl -s ${files} -H X-Quorate-Console:1 https://127.0.0.1:${last.port}/console/api/history -d '{"key":"Lw==","prefix":true,"backups":false}'`), new RegExp(base64('Market')));
  await sees('This member has no quorum');

  last.child.kill('SIGKILL');
  await once(last.child, 'exit');
  await assert.rejects(call('top'), /the console cannot reach any member/);
});

for (const [name, flags, program] of [['etcd', [], process.env.ETCD], ['a member without a console', ['--console=off'], undefined]]) {
  test(`the session and the history follow the users of ${name}`, async (t) => {
    const member = await single(t, 'users', ['--bcrypt-cost=4', ...flags], program);
    const ctl = (lines) => shell(lines.map((line) => `etcdctl --endpoints=${member.url} --user=root:secret ${line}`).join(' && '));
    await member.putMany([['/app/a', '1'], ['/app/b', '1'], ['/other', '1']]);
    await member.call('kv/deleterange', { key: base64('/app/'), range_end: base64('/app0') });
    await ctl(['user add root:secret', 'role add root', 'user grant-role root root', 'user add app:secret', 'role add app', 'role grant-permission app read /app/ --prefix', 'user grant-role app app']);

    const [anonymous, asRoot] = await Promise.all([[], ['--user=root:secret']].map((user) => serve(t, `--endpoints=${member.url}`, ...user)));
    const who = async ({ call }, token) => {
      const { hasUsers, user, hasQuorum } = await call('session', null, token);
      assert.ok(hasQuorum);
      return hasUsers && user;
    };
    const printed = JSON.parse(await shell(`ETCDCTL_ENDPOINTS=${member.url} quorate keys history --prefix /app/ -w json`));
    assert.deepEqual(printed.entries.map(({ revision }) => revision), [3, 2]);
    assert.deepEqual(await anonymous.history('/app/', { prefix: true }), printed);
    assert.deepEqual([await who(anonymous), await who(asRoot)], [false, false]);

    await ctl(['auth enable']);
    assert.deepEqual([await who(anonymous), await who(asRoot)], [null, 'root']);
    const { token } = await asRoot.call('v3/auth/authenticate', { name: 'app', password: 'secret' });
    const raftIndex = async () => (await asRoot.call('v3/maintenance/status', {})).raftIndex;
    const poll = async () => [await who(anonymous), await who(asRoot), await who(asRoot, token)];
    assert.deepEqual(await poll(), [null, 'root', '']);
    // A member that has just started also writes entries of its own.
    await until('three polls add no entry to the log', async () => {
      const before = await raftIndex();
      for (let count = 0; count < 3; count++) await poll();
      return (await raftIndex()) === before;
    });

    // The page's user has no part in the permissions of the command line's.
    assert.deepEqual(await asRoot.history('/app/', { prefix: true, scan: true }, token), printed);
    await assert.rejects(asRoot.history('/other', {}, token), /permission denied/);
    await assert.rejects(anonymous.history('/other'), /user name is empty/);

    await ctl(['user delete app']);
    assert.equal(await who(asRoot, token), null);
    await ctl(['auth disable']);
    assert.deepEqual([await who(anonymous), await who(asRoot), await who(asRoot, token)], [false, false, false]);
  });
}

test('keys of etcd are edited, imported and rolled back, and its leases are revoked', async (t) => {
  const etcd = await single(t, 'etcd', [], process.env.ETCD);
  await etcd.putMany([['/app/title', 'Shop'], ['/app/old/a', '1'], ['/app/old/b', '2']]);
  await etcd.call('kv/deleterange', { key: base64('/app/old/'), range_end: base64('/app/old0') });
  await etcd.put('/lock/holder', 'one', (await etcd.call('lease/grant', { TTL: 600 })).ID);

  const { page, sees, press, confirm, closed, write, go, review } = await open(t, (await serve(t, `--endpoints=${etcd.url}`)).link);
  await sees('1 of 1 members reachable');
  await go('keys?key=/app/title');
  await press('Edit');
  await write('Value', 'Market');
  await press('Review and save');
  await confirm('Save');
  await closed();

  await go('keys?path=/app/');
  await press('Import');
  await page.getByLabel('File', { exact: true }).setInputFiles({ name: 'keys.yaml', mimeType: 'text/yaml', buffer: Buffer.from('color: green\n') });
  await confirm('Preview');
  await sees('1 new, 0 replaced, 0 deleted');
  await confirm('Import');
  await closed();

  await go('keys?path=/app/&tab=history');
  await sees('+ green');
  await review('etcd-history');
  await page.locator('.history > li', { hasText: /^Revision 3/ }).getByRole('button', { name: 'Roll back to before this' }).click();
  await sees('2 new, 0 replaced, 0 deleted');
  await confirm('Roll back');
  await closed();
  assert.deepEqual(await etcd.all('/app/'), { '/app/color': 'green', '/app/old/a': '1', '/app/old/b': '2', '/app/title': 'Market' });

  await go('leases');
  await sees('/lock/holder');
  await press('Revoke');
  await sees('deletes 1 attached key');
  await confirm('Revoke');
  await sees('There are no leases');
  assert.deepEqual(await etcd.all('/lock/'), {});
});

test('backups in a bucket bring back a folder whose deletion has been compacted', async (t) => {
  const credentials = await bucketCredentials;
  const member = await single(t, 'bucket', ['--backup-url=s3://backups/prod', `--backup-credentials-file=${credentials}`, '--backup-upload-interval=100ms']);
  const { link, history } = await serve(t, `--endpoints=${member.url}`);
  const fromBackups = () => history('/app/', { prefix: true, backups: true, scan: false });
  await until('the first backup exists', fromBackups);
  await member.putMany([['/app/a', '1'], ['/app/b', '2']]);
  await member.call('kv/deleterange', { key: base64('/app/'), range_end: base64('/app0') });
  await until('the deletion is uploaded', async () => (await fromBackups()).entries[0].time);
  await member.call('kv/compaction', { revision: await member.put('/app/later', '3') });

  const { page, sees, press, confirm, closed, go, review } = await open(t, link);
  await sees('s3://backups/prod');
  await go('keys?path=/app/&tab=history');
  await sees('Earlier revisions have been compacted');
  await press('Show times and users');
  const deletion = page.locator('.history > li', { hasText: /^Revision 3/, has: page.locator('time') });
  await deletion.getByRole('button', { name: 'Roll back to before this' }).waitFor();
  await review('bucket-history');
  await deletion.getByRole('button', { name: 'Roll back to before this' }).click();
  await confirm('Roll back');
  await closed();
  assert.deepEqual(await member.all('/app/'), { '/app/a': '1', '/app/b': '2', '/app/later': '3' });
});
