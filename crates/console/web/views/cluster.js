// The first page: is the cluster well, and what is to be done if not?

import { get } from '../api.js';
import { badge, card, failure, fill, h, isAbort, note, row, sleep, table } from '../dom.js';
import { graph } from '../graph.js';
import { judge, nameOf } from '../health.js';
import { clock, duration, number, size, t } from '../i18n.js';
import { clusterActions, membersCard } from './members.js';
import { usageCard } from './usage.js';

/** @typedef {import('../health.js').Overview} Overview */
/** @typedef {import('../health.js').Sample} Sample */

const EVERY_MS = 2000;

/** @param {Overview} overview @param {ReturnType<typeof judge>} verdict */
function summary(overview, { kind, leader, mayFail, problems }) {
  const title = { good: t('The cluster is well'), warn: t('The cluster works, but needs you'), bad: t('The cluster takes no writes') }[kind];
  const answering = overview.members.filter((member) => member.report);
  const margin = mayFail > 0 ? t('{0} more member may fail.|{0} more members may fail.', mayFail) : mayFail === 0 && t('No further member may fail.');
  const { keys, revision, size: bytes } = (leader?.report?.revision ? leader : answering.find((member) => member.report?.revision))?.report ?? {};
  const facts = [[t('Leader'), leader && nameOf(leader)], [t('Keys'), keys !== undefined && number(keys)], [t('Revision'), revision], [t('Size'), bytes !== undefined && size(bytes)]];
  return h('section', { class: `card verdict ${kind}` },
    h('div', { class: 'head' },
      h('div', {}, h('h2', {}, title), note(t('{0} of {1} members answer.', answering.length, overview.members.length), ' ', margin)),
      h('dl', { class: 'facts' }, facts.map(([label, value]) => value && h('div', {}, h('dt', {}, label), h('dd', {}, value))))),
    problems.map((problem) => h('p', { class: `problem ${problem.kind}` }, h('span', {}, h('strong', {}, problem.what), ' ', problem.advice))));
}

/** @param {Overview} overview */
function hourCard({ hour, members, self }) {
  const own = members.find((member) => member.id === self);
  if (!hour || !own) return card(t('The last hour'), [], note(t('Members of Quorate keep graphs of their last hour. This server does not.')));
  // The last sample is of this moment, and may be too near the one before for a rate.
  const samples = hour.length > 2 && hour[hour.length - 1].time - hour[hour.length - 2].time < 5 ? hour.toSpliced(-2, 1) : hour;
  const series = (/** @type {(now: Sample, before: Sample) => number} */ of) =>
    samples.slice(1).map((now, at) => [now.time, of(now, samples[at])]).filter(([, value]) => Number.isFinite(value));
  const rate = (/** @type {'reads' | 'writes'} */ name) => series((now, before) => (now[name] - before[name]) / (now.time - before.time));
  const mean = (/** @type {'syncs' | 'roundTrips'} */ name) => series((now, before) => (now[name][1] - before[name][1]) / (now[name][0] - before[name][0]));
  return card(t('The last hour of {0}', nameOf(own)), [note(t('means of 10 seconds'))], h('div', { class: 'graphs' },
    graph(t('Reads per second'), rate('reads'), number),
    graph(t('Writes per second'), rate('writes'), number),
    graph(t('Sync of the disk'), mean('syncs'), duration),
    graph(t('Round trip to the others'), mean('roundTrips'), duration),
    graph(t('Size'), series((now) => now.size), size),
    graph(t('Memory'), series((now) => now.memory), size)));
}

/** @param {import('../health.js').Member | undefined} leader */
function backupsCard(leader) {
  const backups = leader?.report?.backups;
  if (backups === null) return card(t('Backups'), [], note(t('There are none. Set ETCD_BACKUP_URL on all members, and they make themselves.')));
  if (!backups) return undefined;
  const ago = (/** @type {number} */ seconds) => t('{0} ago', duration(seconds));
  const newest = backups.behindSeconds < 2 ? t('now') : ago(backups.behindSeconds);
  return card(t('Backups'), [badge(backups.isEncrypted ? t('encrypted') : t('not encrypted'))],
    table(t('Backups'), [t('Place'), t('Newest point'), t('Revision'), t('Last proof')],
      [row(backups.url, backups.revision ? newest : '–', backups.revision ?? '–', backups.provenSeconds === null ? '–' : ago(backups.provenSeconds))]),
    backups.damage && note(backups.damage));
}

/** @param {Overview} overview */
function slowCard({ slow }) {
  const rows = slow?.map((call) => row(clock(call.time), call.method.split('/').pop(), duration(call.seconds), call.cause ?? '–'));
  return rows && card(t('Slow calls'), [], rows.length ? table(t('Slow calls'), [t('Time'), t('Call'), t('Took'), t('Likely cause')], rows) : note(t('No call to this member has been slow since its start.')));
}

/** Replaces the content, and keeps the focus and the scrolling. @param {HTMLElement} element @param {import('../dom.js').Child[]} content */
function update(element, content) {
  const stops = () => [...element.querySelectorAll('a, button, .scroll')];
  const before = stops().map((stop) => ({ hasFocus: stop === document.activeElement, left: stop.scrollLeft, label: stop.ariaLabel ?? stop.textContent }));
  fill(element, content);
  stops().forEach((stop, at) => {
    if (before[at]?.label !== (stop.ariaLabel ?? stop.textContent)) return;
    stop.scrollLeft = before[at].left;
    if (before[at].hasFocus) /** @type {HTMLElement} */ (stop).focus({ preventScroll: true });
  });
}

/** @param {HTMLElement} element @param {unknown} _ @param {AbortSignal} signal */
export function show(element, _, signal) {
  const [problem, state] = [h('div'), h('div', { class: 'page' })];
  fill(element, problem, state);
  (async () => {
    for (let isFirst = true; !signal.aborted; await sleep(EVERY_MS, signal)) {
      if (!isFirst && (document.hidden || document.querySelector('dialog') || state.querySelector(':active'))) continue;
      try {
        /** @type {Overview} */
        const overview = await get('overview', signal);
        const verdict = judge(overview);
        // A graph stays while somebody points at it.
        const hour = state.querySelector('.card:has(svg:hover)') ?? hourCard(overview);
        update(state, [summary(overview, verdict), membersCard(overview, verdict), backupsCard(verdict.leader), hour, slowCard(overview), clusterActions(overview, !!verdict.leader)]);
        if (isFirst) element.append(usageCard(signal));
        isFirst = false;
        fill(problem);
      } catch (error) {
        if (isAbort(error)) return;
        if (!problem.firstChild) fill(problem, failure(error));
      }
      state.classList.toggle('stale', !!problem.firstChild);
    }
  })();
}
