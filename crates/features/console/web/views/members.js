// The table of members, and the actions on the cluster. Each confirmation names its effect.

import { stream, v3 } from '../api.js';
import { toArray } from '../bytes.js';
import { commands, connection, curl, etcdctl } from '../commands.js';
import { ask, confirm } from '../dialog.js';
import { badge, button, card, download, field, fill, h, input, note, row, table, toast, warning } from '../dom.js';
import { consoleOf, leaderOf, nameOf, readOverview, urlOf } from '../health.js';
import { duration, number, size, t } from '../i18n.js';
import { session } from '../session.js';
import { createJoinToken } from './certificates.js';

/** @typedef {import('../health.js').Overview} Overview */
/** @typedef {import('../health.js').Member} Member */

const decimal = (/** @type {string} */ id) => BigInt(`0x${id}`).toString();

/** The equivalent commands of a call. @param {string} command @param {string} method @param {object} request */
const equivalent = (command, method, request, endpoint = session.endpoint) => commands(`etcdctl ${connection(endpoint)} ${command}`, curl(method, request, endpoint));

/** A button for a change. @param {string} text @param {() => Promise<unknown>} act returns true if it is done @param {() => unknown} refresh */
function action(text, act, refresh, kind = '') {
  return button(text, async () => {
    if ((await act()) === true) toast(t('Done'));
    refresh();
  }, kind);
}

/** Reads the present state of a member. @param {Member} known */
async function readMember(known) {
  const overview = await readOverview();
  const member = overview.members.find(({ id }) => id === known.id);
  if (!member) throw new Error(t('{0} is no longer a member.', nameOf(known)));
  return { overview, member };
}

/** @param {Member} known */
function remove(known) {
  const [name, request] = [nameOf(known), { ID: decimal(known.id) }];
  return confirm({
    title: t('Remove {0}', name),
    isDangerous: true,
    async read() {
      const { overview, member } = await readMember(known);
      const isServing = overview.self === member.id || (member.dialURLs ?? member.clientURLs).some((url) => url === session.endpoint || url.endsWith(`//${session.endpoint}`));
      return { left: overview.failuresToleratedWithout?.[member.id] ?? -1, isServing };
    },
    describe({ left, isServing }) {
      const margin = left > 0 ? t('The cluster will then tolerate {0} failure.|The cluster will then tolerate {0} failures.', left) : left === 0 ? t('The cluster will then tolerate no failures.') : t('The remaining members would have no quorum.');
      const loss = session.isStandalone ? t('This console is connected to {0}. Unless it has other endpoints, you must start it again with one.', name) : t('{0} serves this console, which will stop working. Continue in the console of another member.', name);
      return [note(t('{0} will shut down and cannot rejoin with its current data.', name), ' ', margin), isServing && warning(loss)];
    },
    fields: [equivalent(`member remove ${known.id}`, 'cluster/member/remove', request)],
    act: () => v3('cluster/member/remove', request),
  });
}

/** @param {Member} known @param {Member} knownLeader @param {Overview} shown */
function lead(known, knownLeader, { self }) {
  const [title, request] = [t('Make {0} the leader', nameOf(known)), { targetID: decimal(known.id) }];
  const canTransfer = (/** @type {Member} */ leader) => session.isStandalone || leader.id === self;
  const elsewhere = (/** @type {Member} */ leader) => t('Only the leader can transfer leadership. Use the console of {0}.', nameOf(leader));
  if (!canTransfer(knownLeader)) {
    const href = consoleOf(knownLeader);
    return ask({ title, content: [note(elsewhere(knownLeader)), href && h('a', { href }, href)] });
  }

  return confirm({
    title,
    async read() {
      const { overview, member } = await readMember(known);
      const leader = leaderOf(overview);
      if (!leader) throw new Error(t('The cluster has no leader.'));
      if (leader === member) throw new Error(t('{0} is already the leader.', nameOf(member)));
      if (!member.report) throw new Error(t('{0} is unreachable.', nameOf(member)));
      if (!canTransfer(leader)) throw new Error(elsewhere(leader));
      return { leader: nameOf(leader), endpoint: session.isStandalone ? urlOf(leader) : undefined };
    },
    describe: ({ leader, endpoint }) => [note(t('{0} will transfer leadership. Writes will pause briefly.', leader)), equivalent(`move-leader ${known.id}`, 'maintenance/transfer-leadership', request, endpoint)],
    act: () => v3('maintenance/transfer-leadership', request),
  });
}

/** @param {Member} known */
function promote(known) {
  const request = { ID: decimal(known.id) };
  return confirm({
    title: t('Promote {0}', nameOf(known)),
    async read() {
      const { overview, member } = await readMember(known);
      if (!member.isLearner) throw new Error(t('{0} is already a voting member.', nameOf(member)));
      if (!member.report) throw new Error(t('{0} is unreachable.', nameOf(member)));
      return overview.members.filter((one) => !one.isLearner || one === member).map(nameOf).sort();
    },
    describe: (voters) => note(t('The learner will become a voting member and count toward the quorum.'), ' ', t('The voting members will be {0}.', voters.join(', '))),
    fields: [equivalent(`member promote ${known.id}`, 'cluster/member/promote', request)],
    act: () => v3('cluster/member/promote', request),
  });
}

async function add() {
  const name = input({ required: true, pattern: '[\\w.\\-]+' });
  const url = input({ required: true, type: 'url', placeholder: 'http://10.0.0.4:2380' });
  /** @type {Record<string, string>} */
  let settings = {};
  const isAdded = await confirm({
    title: t('Add a member'),
    action: t('Add'),
    read: async () => (await readOverview()).members.map((member) => ({ name: nameOf(member), peerURLs: member.peerURLs })),
    describe: (members) => note(t('The member joins as a learner and does not count toward the quorum. Promote it once it has caught up.'), ' ', t('The members are now {0}.', members.map((one) => one.name).join(', '))),
    fields: [field(t('Name'), name), field(t('Peer URL'), url)],
    async act(members) {
      // The API takes no name, so the server cannot check it.
      if (members.some((one) => one.name === name.value)) throw new Error(t('A member named {0} already exists. Choose another name, or remove that member first.', name.value));
      const peerURL = url.value.trim().replace(/\/$/, '');
      const cluster = [...members, { name: name.value, peerURLs: [peerURL] }].flatMap((one) => one.peerURLs.map((peer) => `${one.name}=${peer}`));
      settings = { NAME: name.value, INITIAL_CLUSTER: cluster.join(','), INITIAL_ADVERTISE_PEER_URLS: peerURL, INITIAL_CLUSTER_STATE: 'existing' };
      await v3('cluster/member/add', { peerURLs: [peerURL], isLearner: true });
    },
  });
  if (!isAdded) return;

  const lines = Object.entries(settings).map(([variable, value]) => `ETCD_${variable}="${value.replace(/["\\$`]/g, '\\$&')}"`);
  await ask({ title: t('Start {0}', settings.NAME), content: [note(t('Start the member with an empty data directory and these settings:')), h('pre', { tabindex: 0 }, lines.join('\n'))] });
}

/** @param {number | undefined} used @param {number | undefined} limit */
function share(used, limit) {
  if (used === undefined) return '–';
  return limit ? [size(used), h('small', {}, t('of {0}', size(limit)))] : size(used);
}

/** The reason stays untranslated, because the manual and the metrics use that name. @param {Member} member */
function stateOf({ report }) {
  if (!report?.state) return '–';
  /** @type {Record<string, string>} */
  const names = { starting: t('starting'), waiting: t('waiting'), serving: t('serving'), withdrawn: t('withdrawn'), stopping: t('stopping'), stopped: t('stopped') };
  const { name, reason } = report.state;
  return [names[name] ?? name, reason && h('small', {}, reason)];
}

/** @param {Overview} overview @param {(() => unknown) | null} refresh null if the data is old, and so has no roles, states or actions */
export function membersCard(overview, refresh) {
  const [{ members }, leader] = [overview, leaderOf(overview)];
  const applied = Math.max(0, ...members.map((member) => member.report?.applied ?? 0));
  const time = (/** @type {number | null | undefined} */ seconds) => (seconds ? duration(seconds) : '–');
  const rows = members.map((member) => {
    const { report, isLearner } = member;
    const role = !refresh ? badge(t('unknown')) : !report ? badge(t('unreachable'), 'bad') : member === leader ? badge(t('leader'), 'good') : badge(report.isReadReplica ? t('read replica') : isLearner ? t('learner') : t('follower'));
    role.title = member.error ?? '';
    const actions = refresh && session.isRoot && leader && [
      report && isLearner && !report.isReadReplica && action(t('Promote'), () => promote(member), refresh, 'quiet'),
      report && !isLearner && member !== leader && action(t('Make leader'), () => lead(member, leader, overview), refresh, 'quiet'),
      members.length > 1 && action(t('Remove'), () => remove(member), refresh, 'quiet'),
    ];
    return row(
      [h('strong', {}, nameOf(member)), h('small', {}, (member.dialURLs ?? member.clientURLs)[0] ?? member.peerURLs[0])], role, refresh ? stateOf(member) : '–', report?.program ?? '–',
      report?.applied === undefined ? '–' : number(applied - report.applied), time(report?.syncSeconds), time(report?.roundTripSeconds),
      share(report?.size, report?.quota), share(report?.memory, report?.memoryLimit), actions && h('div', { class: 'row end tight' }, actions));
  });
  const heads = [t('Member'), t('Role'), t('State'), t('Version'), t('Lag'), t('Disk'), t('Network'), t('Size'), t('Memory'), ''];
  return card(t('Members'), [refresh && session.isRoot && leader && action(t('Add a member'), session.isManaged ? createJoinToken : add, refresh)], table(t('Members'), heads, rows));
}

function compact() {
  const [revision, command] = [input({ type: 'number', required: true, min: 1 }), h('div')];
  const request = () => ({ revision: Number(revision.value) });
  const showCommand = () => fill(command, equivalent(`compact ${request().revision}`, 'kv/compaction', request()));
  revision.addEventListener('input', showCommand);
  return confirm({
    title: t('Compact'),
    isDangerous: true,
    // Later writes leave the effect as it is, but a restore gives the revision another meaning.
    async read() {
      const report = leaderOf(await readOverview())?.report;
      if (!report) throw new Error(t('The cluster has no leader.'));
      revision.value ||= report.revision ?? '1';
      showCommand();
      return report.history ?? '';
    },
    describe: (lineage) => [note(t('This permanently discards all history before the revision and cancels watches that still need it. Current values are not affected.')), lineage && note(t('Lineage ID'), ' ', h('code', {}, lineage))],
    fields: [field(t('Revision'), revision), command],
    act: () => v3('kv/compaction', request()),
  });
}

function disarm() {
  return confirm({
    title: t('Disarm alarms'),
    isDangerous: true,
    async read() {
      const { alarms, members } = await readOverview();
      if (!alarms.length) throw new Error(t('No alarm is active any more.'));
      return alarms.map((alarm) => ({ ...alarm, name: members.find(({ id }) => id === alarm.member)?.name || alarm.member }));
    },
    describe: (alarms) => [
      note(t('The cluster will accept writes again, and quarantined members will serve their inconsistent data. If the cause persists, the alarm is raised again.')),
      h('ul', { class: 'plain' }, alarms.map(({ kind, name }) => h('li', {}, badge(kind, 'bad'), ' ', name))),
    ],
    fields: [commands(etcdctl('alarm disarm'))],
    async act(alarms) {
      for (const { member, kind } of alarms) await v3('maintenance/alarm', { action: 'DEACTIVATE', memberID: decimal(member), alarm: kind });
    },
  });
}

function snapshot() {
  const [progress, text] = [h('progress', { value: 0, 'aria-label': t('Progress') }), note()];
  const act = async (/** @type {AbortSignal} */ signal) => {
    const parts = [];
    let [bytes, last] = [0, 0];
    for await (const { blob = '', remaining_bytes: remaining = 0 } of stream('v3/maintenance/snapshot', {}, signal)) {
      // The browser moves blobs to its disk when they grow.
      parts.push(new Blob([toArray(atob(blob))]));
      bytes += last = parts[parts.length - 1].size;
      progress.value = bytes / (bytes + Number(remaining));
      fill(text, size(bytes));
    }
    // The last message is the file's SHA-256.
    if (last !== 32) throw new Error(t('The snapshot is incomplete. Try again.'));
    download(`snapshot-${new Date().toISOString().slice(0, 19).replaceAll(':', '')}.db`, parts);
  };
  const content = [note(t('A snapshot contains all keys, leases and users, so store it securely. Restore it with "etcdutl snapshot restore".')), commands(etcdctl('snapshot save snapshot.db')), progress, text];
  return ask({ title: t('Download a snapshot'), content, action: t('Download'), act });
}

/** @param {Overview} overview @param {() => unknown} refresh */
export function clusterActions(overview, refresh) {
  return session.isRoot && card(t('Maintenance'), [
    overview.alarms.length > 0 && action(t('Disarm alarms'), disarm, refresh),
    leaderOf(overview) && action(t('Compact'), compact, refresh),
    button(t('Download a snapshot'), snapshot),
  ]);
}
