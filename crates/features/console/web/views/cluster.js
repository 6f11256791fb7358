// The first page: the cluster's health, and the remedy for each problem.

import { copyable, etcdctl } from '../commands.js';
import { badge, card, fill, h, note, row, table } from '../dom.js';
import { graph } from '../graph.js';
import { consoleOf, leaderOf, nameOf, readOverview } from '../health.js';
import { clock, duration, findingTexts, number, size, t } from '../i18n.js';
import { load } from '../load.js';
import { session } from '../session.js';
import { clusterActions, membersCard } from './members.js';
import { usageCard } from './usage.js';

/** @typedef {import('../health.js').Overview} Overview */
/** @typedef {import('../health.js').Sample} Sample */

const EVERY_MS = 2000;

/** @param {import('../health.js').Finding} finding */
function findingRow(finding) {
  const [message, advice] = findingTexts(finding);
  const tone = { critical: 'bad', warning: 'warn', advice: 'advice' }[finding.severity];
  const lines = finding.commands.map((line) => line.replace(/^etcdctl /, () => etcdctl('') ?? ''));
  const other = finding.alternative;
  return h('div', { class: `problem finding ${tone}` },
    h('strong', {}, message), ' ', advice, lines.map(copyable),
    other && h('div', {}, findingTexts({ ...finding, ...other })[1], other.commands.map(copyable)));
}

/** @param {Overview} overview */
function summary(overview) {
  const isSplit = overview.findings.some((it) => it.severity === 'critical' && /^((newer|older|rival|untrusted)-cluster|ca-retired)$/.test(it.kind));
  const [kind, title] = {
    healthy: ['good', t('The cluster is healthy')],
    degraded: ['warn', t('The cluster is degraded')],
    unavailable: ['bad', isSplit ? t('Two histories of the cluster conflict') : t('The cluster cannot accept writes')],
  }[overview.health];
  const [leader, tolerated] = [leaderOf(overview), overview.failuresTolerated];
  const answering = overview.members.filter((member) => member.report);
  const margin = tolerated
    ? t('Tolerates {0} member failure.|Tolerates {0} member failures.', tolerated)
    : tolerated === 0 && t('Losing a voting member would stop writes.');
  const { keys, v2Keys, revision, size: bytes, witness, history } = (leader?.report?.revision ? leader : answering.find((member) => member.report?.revision))?.report ?? {};
  const facts = [[t('Leader'), leader && nameOf(leader)], [v2Keys ? t('v3 keys') : t('Keys'), keys !== undefined && number(keys)],
    [t('v2 keys'), !!v2Keys && number(v2Keys)], [t('Revision'), revision], [t('Size'), bytes !== undefined && size(bytes)], [t('Lineage ID'), history], [t('Witness'), witness?.url]];
  return h('section', { class: `card verdict ${kind}` },
    h('div', { class: 'head' },
      h('div', {}, h('h2', {}, title), note(t('{0} of {1} members reachable.', answering.length, overview.members.length), ' ', margin)),
      h('dl', { class: 'facts' }, facts.map(([label, value]) => value && h('div', {}, h('dt', {}, label), h('dd', {}, value))))),
    overview.findings.map(findingRow));
}

/** Takes the place of the summary while the data is old. @param {Overview} overview */
function unknownSummary({ members, self }) {
  const others = session.isStandalone ? [] : members.filter(({ id }) => id !== self);
  const links = others.filter(consoleOf).map((member) => h('a', { class: 'button', href: consoleOf(member) }, nameOf(member)));
  return h('section', { class: 'card verdict warn' },
    h('h2', {}, t('The state of the cluster is unknown')),
    links.length > 0 && h('div', { class: 'row' }, note(t('Try the console of another member:')), links));
}

/** @param {Overview} overview */
function hourCard({ hour, members, self }) {
  const own = members.find((member) => member.id === self);
  if (!hour || !own) return card(t('Last hour'), [], note(t('Graphs require a Quorate member that serves the console.')));
  // The last sample is of this moment, and may be too near the one before for a rate.
  const samples = hour.length > 2 && hour[hour.length - 1].time - hour[hour.length - 2].time < 5 ? hour.toSpliced(-2, 1) : hour;
  const series = (/** @type {(now: Sample, before: Sample) => number} */ of) =>
    samples.slice(1).map((now, at) => [now.time, of(now, samples[at])]).filter(([, value]) => Number.isFinite(value));
  const rate = (/** @type {'reads' | 'writes'} */ name) => series((now, before) => (now[name] - before[name]) / (now.time - before.time));
  const mean = (/** @type {'syncs' | 'roundTrips'} */ name) => series((now, before) => (now[name][1] - before[name][1]) / (now[name][0] - before[name][0]));
  return card(t('Last hour on {0}', nameOf(own)), [note(t('10-second averages'))], h('div', { class: 'graphs' },
    graph(t('Reads per second'), rate('reads'), number),
    graph(t('Writes per second'), rate('writes'), number),
    graph(t('Disk sync latency'), mean('syncs'), duration),
    graph(t('Peer round-trip time'), mean('roundTrips'), duration),
    graph(t('Size'), series((now) => now.size), size),
    graph(t('Memory'), series((now) => now.memory), size)));
}

/** @param {import('../health.js').Member | undefined} leader */
function backupsCard(leader) {
  const backups = leader?.report?.backups;
  if (!backups) return undefined;
  const ago = (/** @type {number} */ seconds) => t('{0} ago', duration(seconds));
  const newest = backups.behindSeconds < 2 ? t('now') : ago(backups.behindSeconds);
  return card(t('Backups'), [badge(backups.isEncrypted ? t('encrypted') : t('not encrypted'))],
    table(t('Backups'), [t('Repository'), t('Latest restore point'), t('Revision'), t('Last restore test')],
      [row(backups.url, backups.revision ? newest : '–', backups.revision ?? '–', backups.verifiedSeconds === null ? '–' : ago(backups.verifiedSeconds))]));
}

/** @param {Overview} overview */
function slowCard({ slow }) {
  const rows = slow?.map((call) => row(clock(call.time), call.method.split('/').pop(), duration(call.seconds), call.cause ?? '–'));
  return rows && card(t('Slow requests'), [], rows.length ? table(t('Slow requests'), [t('Time'), t('Method'), t('Duration'), t('Likely cause')], rows) : note(t('No slow requests since this member started.')));
}

/** @param {HTMLElement} element @param {unknown} _ @param {AbortSignal} signal */
export function show(element, _, signal) {
  const [state, usage] = [h('div'), h('div', { hidden: true }, usageCard(signal))];
  fill(element, state, usage);

  /** @param {Overview} overview @param {boolean} isCurrent @returns {import('../dom.js').Child[]} */
  const draw = (overview, isCurrent) => {
    usage.hidden = !isCurrent;
    if (!isCurrent) return [unknownSummary(overview), membersCard(overview, null), hourCard(overview)];
    return [summary(overview), membersCard(overview, refresh), backupsCard(leaderOf(overview)), hourCard(overview), slowCard(overview), clusterActions(overview, refresh)];
  };
  const { refresh } = load(state, { read: readOverview, draw, everyMs: EVERY_MS, signal });
}
