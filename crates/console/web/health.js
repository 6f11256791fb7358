// Judges a cluster by the reports of its members.

import { duration, size, t } from './i18n.js';

/**
 * A member of etcd tells only some of these.
 * @typedef {{ program: string, leader?: string, applied?: number, revision?: string, keys?: number, size?: number, quota?: number,
 *   memory?: number, memoryLimit?: number, isMemoryShort?: boolean, isOutOfService?: boolean, syncSeconds?: number | null,
 *   roundTripSeconds?: number | null, damagedFiles?: number, certificatesEnd?: number | null, backups?: Backups | null }} Report
 */
/**
 * @typedef {{ url: string, isEncrypted: boolean, isUploading: boolean, revision: string | null, behindSeconds: number,
 *   provenSeconds: number | null, trouble: string | null, damage: string | null }} Backups
 */
/** @typedef {{ id: string, name: string, peerURLs: string[], clientURLs: string[], isLearner: boolean, report: Report | null, error: string | null }} Member */
/** @typedef {{ time: number, reads: number, writes: number, syncs: number[], roundTrips: number[], size: number, memory: number }} Sample */
/**
 * @typedef {{ self?: string, members: Member[], alarms: { member: string, kind: string }[], hour?: Sample[],
 *   slow?: { time: number, method: string, seconds: number, cause: string | null }[] }} Overview
 */
/** @typedef {{ kind: 'warn' | 'bad', what: string, advice: string }} Problem */

const LAG_MAX = 5000;
const SYNC_SECONDS_MAX = 0.1;
const ROUND_TRIP_SECONDS_MAX = 0.1;
const BACKUP_SECONDS_MAX = 60;
const CERTIFICATE_SECONDS_MIN = 14 * 86400;

/** @param {Member} member */
export const nameOf = (member) => member.name || member.id;

/** How many more voters may fail. Negative if there is no quorum. @param {Member[]} members */
export function spare(members) {
  const voters = members.filter((member) => !member.isLearner);
  return voters.filter((member) => member.report).length - (Math.floor(voters.length / 2) + 1);
}

/** @param {Member} member @param {number} applied the highest of all @param {number} now @returns {Problem[]} */
function problemsOf(member, applied, now) {
  const [who, { report }] = [nameOf(member), member];
  if (!report && !member.clientURLs.length) return [{ kind: 'warn', what: t('{0} was added, but has not started.', who), advice: t('Start it, or remove it.') }];
  if (!report) return [{ kind: 'bad', what: t('{0} does not answer.', who), advice: t('Start it, or check the network to it. If its data is lost, replace it.') }];
  const { quota = 0, memory = 0, memoryLimit = Infinity, syncSeconds, roundTripSeconds, damagedFiles = 0, backups } = report;
  const behind = backups?.behindSeconds ?? 0;
  const [lag, left] = [applied - (report.applied ?? applied), (report.certificatesEnd ?? Infinity) - now];
  /** @type {[unknown, Problem['kind'], string, string][]} */
  const rules = [
    [report.isOutOfService, 'bad', t('The data of {0} differs from that of the others.', who), t('Replace it with "quorate rejoin --set-aside".')],
    [report.isMemoryShort, 'bad', t('{0} is short of memory, and refuses puts.', who), t('Give it more memory, or delete keys and compact.')],
    [!report.isMemoryShort && memory > 0.75 * memoryLimit, 'warn', t('{0} uses {1} of {2} of memory.', who, size(memory), size(memoryLimit)), t('Give it more memory, or delete keys and compact.')],
    [quota > 0 && (report.size ?? 0) > 0.8 * quota, 'warn', t('{0} is near its quota of {1}.', who, size(quota)), t('Delete keys and compact, or raise --quota-backend-bytes.')],
    [lag > LAG_MAX, 'warn', t('{0} is {1} entries behind.', who, lag), t('If it does not catch up, check its disk and its network.')],
    [(syncSeconds ?? 0) > SYNC_SECONDS_MAX, 'warn', t('The disk of {0} is slow.', who), t('Give it a faster disk, or one of its own.')],
    [(roundTripSeconds ?? 0) > ROUND_TRIP_SECONDS_MAX, 'warn', t('The network of {0} is slow.', who), t('Check the network, or raise --heartbeat-interval and --election-timeout.')],
    [damagedFiles, 'warn', t('{0} has found damaged files.', who), t('It repairs them from the others. Check its disk, and replace it if this happens again.')],
    [left <= 0, 'bad', t('A certificate of {0} has expired.', who), t('Replace its files. The member reads them while it runs.')],
    [left > 0 && left < CERTIFICATE_SECONDS_MIN, 'warn', t('A certificate of {0} expires in {1}.', who, duration(left)), t('Replace its files. The member reads them while it runs.')],
    [backups?.damage, 'bad', t('The backups are damaged.'), t('A new copy of all data follows. Check the store, and run "quorate backup verify".')],
    [backups?.trouble, 'warn', t('The backups of {0} fail.', who), backups?.trouble ?? ''],
    [behind > BACKUP_SECONDS_MAX, 'warn', t('The backups are {0} behind.', duration(behind)), t('Check the store, and the network to it.')],
  ];
  return rules.flatMap(([holds, kind, what, advice]) => (holds ? [{ kind, what, advice }] : []));
}

/** @param {Overview} overview */
export function judge({ members: unsorted, alarms, hour }) {
  const members = unsorted.toSorted((a, b) => nameOf(a).localeCompare(nameOf(b)));
  const reports = members.flatMap((member) => member.report ?? []);
  // A leader that is gone stays in the reports until the next election.
  const leader = members.find((member) => member.report && reports.some((report) => report.leader === member.id));
  const applied = Math.max(0, ...reports.map((report) => report.applied ?? 0));
  const [mayFail, kinds] = [spare(members), new Set(alarms.map((alarm) => alarm.kind))];
  const isWriting = !!leader && mayFail >= 0;
  /** @type {Problem[]} */
  const problems = [];
  if (!isWriting) problems.push({ kind: 'bad', what: t('There is no leader.'), advice: t('More than half of the members must run and reach each other.') });
  if (kinds.has('NOSPACE')) problems.push({ kind: 'bad', what: t('The alarm NOSPACE refuses new data.'), advice: t('Delete keys and compact, or raise --quota-backend-bytes.') });
  if (kinds.has('CORRUPT')) problems.push({ kind: 'bad', what: t('The alarm CORRUPT is on.'), advice: t('Replace the member whose data differs, then disarm the alarm.') });
  problems.push(...members.flatMap((member) => problemsOf(member, applied, hour?.at(-1)?.time ?? Date.now() / 1000)));
  if (new Set(reports.filter((report) => report.backups !== undefined).map((report) => report.backups?.url)).size > 1) {
    problems.push({ kind: 'warn', what: t('The members differ in their backups.'), advice: t('Give all the same ETCD_BACKUP_URL. Only the leader uploads.') });
  }
  // An alarm stops all writes, unless its member has gone out of service alone.
  const isStopped = alarms.some((alarm) => alarm.kind !== 'CORRUPT' || !members.find(({ id }) => id === alarm.member)?.report?.isOutOfService);
  /** @type {'good' | 'warn' | 'bad'} */
  const kind = !isWriting || isStopped ? 'bad' : problems.length ? 'warn' : 'good';
  return { kind, members, leader: isWriting ? leader : undefined, applied, mayFail, problems };
}
