// The fleet at a glance, one host, and the changes of `quorate host` and `quorate cert revoke --host`.

import { change, get, post } from '../api.js';
import { fromText, toText } from '../bytes.js';
import { commands, flag, quorate, withCommand } from '../commands.js';
import { confirm, report } from '../dialog.js';
import { badge, button, card, empty, field, fill, h, input, list, note, pager, row, rowButton, select, sleep, table, toast, warning } from '../dom.js';
import { explain, isAbort } from '../errors.js';
import { filterForm } from '../filter.js';
import { dateTime, number, t } from '../i18n.js';
import { load } from '../load.js';
import { link, remember } from '../route.js';
import { may, session } from '../session.js';

/**
 * @typedef {import('../dom.js').Child} Child
 * @typedef {import('../route.js').Params} Params
 * @typedef {{ name: string, group: string | null, address: string | null, state: string, since: number | null, version: string | null,
 *   certificate_expires: number | null, instance_count: number | null, instances: string[], problem_count: number | null,
 *   problems: string[], drain: { reason: string, since: number } | null }} Host
 * @typedef {{ hosts: Host[], incomplete?: string, shortened?: boolean }} Fleet
 * @typedef {{ instances?: string[], emptied?: string[], incomplete: string | null, settled?: boolean, failure: string | null, warnings?: string[] }} DrainCheck
 * @typedef {{ refresh: () => unknown, isCurrent: boolean }} Page
 */

const EVERY_MS = 5000;
/** The time for an agent to obey a drain, as in `quorate host drain`. */
const OBEY_MS = 10_000;
const OBEY_PAUSE_MS = 500;
/** As in `quorate status`. An agent renews its certificate long before. */
const EXPIRING_MS = 7 * 86_400_000;
/** The problems in a row of the list. The page of a host has all. */
const ROW_PROBLEMS = 3;
const VERSIONS_SHOWN = 8;

/** @type {Record<string, { text: string, tone: Parameters<typeof badge>[1], meaning: string }>} */
export const STATES = {
  alive: { text: t('Alive'), tone: 'good', meaning: t('Its agent runs and renews its lease.') },
  failed: { text: t('Failed'), tone: 'bad', meaning: t('The host has crashed, or cannot reach the cluster.') },
  stopped: { text: t('Stopped'), tone: 'warn', meaning: t('The agent of the host has exited.') },
  unknown: { text: t('Unknown'), tone: 'warn', meaning: t('Its agent has not started yet, or may not write its record.') },
  left: { text: t('Left'), tone: '', meaning: t('The host has shut down.') },
  revoked: { text: t('Revoked'), tone: '', meaning: t('The certificate of the host was revoked.') },
};

const idOf = (/** @type {Host} */ { group, name }) => `${group ?? '-'}/${name}`;
const versionOf = (/** @type {Host} */ { version }) => version ?? '-';
const isExpiring = (/** @type {Host} */ { certificate_expires: end }) => end !== null && end * 1000 < Date.now() + EXPIRING_MS;

/** The reasons for attention, the most urgent first. @type {((host: Host) => boolean)[]} */
const CONCERNS = [
  ({ state }) => state === 'failed',
  ({ state, problem_count: count }) => !!count && state !== 'revoked',
  isExpiring,
  ({ state }) => state === 'stopped' || state === 'unknown',
];
/** -1 for a host that needs no attention. */
const concernOf = (/** @type {Host} */ host) => CONCERNS.findIndex((applies) => applies(host));

/** @param {string} id `GROUP/NAME` */
export const hostLink = (id) => h('a', { class: 'name', href: link('hosts', { host: id }) }, id.replace(/^-\//, ''));

/** @param {string} host @param {AbortSignal} [signal] @returns {Promise<{ host: Host, prefixes: string }>} */
export const readHost = (host, signal) => post('hosts', { action: 'show', host }, signal);

/** @param {string} host @returns {Promise<DrainCheck>} */
const checkDrain = (host) => post('hosts', { action: 'check-drain', host });

/** The facts of a change that withdraws the instances of a host. @param {string} id */
async function readWithdrawal(id) {
  const { host: { state, drain } } = await readHost(id);
  const { instances = [], emptied = [], incomplete } = await checkDrain(id);
  return { state, drain, instances, emptied, incomplete };
}

/** @param {Awaited<ReturnType<typeof readWithdrawal>>} facts */
function describeWithdrawal({ instances, emptied, incomplete }) {
  return [
    emptied.length > 0 && warning(t('This leaves no passing instance of {0}.', emptied.join(', '))),
    incomplete && warning(t('Instances may be missing from this list: {0}', incomplete)),
    (instances.length > 0 || !incomplete) && h('strong', {}, t('{0} instance is registered.|{0} instances are registered.', instances.length)),
    instances.length > 0 && list(instances, (name) => h('span', { class: 'name' }, name)),
  ];
}

/** Waits until the agent has obeyed a stored drain, or the time is up. @param {string} id @param {AbortSignal} signal @returns {Promise<DrainCheck>} */
async function awaitDrain(id, signal) {
  const end = Date.now() + OBEY_MS;
  try {
    for (;;) {
      const check = await checkDrain(id);
      if (check.settled || signal.aborted || Date.now() > end) return check;
      await sleep(OBEY_PAUSE_MS, signal);
    }
  } catch (error) {
    if (isAbort(error)) throw error;
    return { incomplete: null, failure: t('The drain is stored, but its effect is unknown: {0}', explain(error)) };
  }
}

/** @param {string} id */
async function drain(id) {
  const { prefixes } = await readHost(id);
  const reason = input();
  /** @type {DrainCheck | undefined} */
  let outcome;
  await confirm({
    title: `${t('Drain')} ${id}`,
    action: t('Drain'),
    read: () => readWithdrawal(id),
    describe: (facts) => [
      note(t('The present and future instances of this host keep running, but DNS and the resolvers omit them until you undrain it, even after a reboot.')),
      facts.drain && warning(t('This host is already drained.'), ' ', facts.drain.reason),
      facts.state !== 'alive' && warning(STATES[facts.state].meaning, ' ', t('A drain takes effect only when its agent obeys it.')),
      ...describeWithdrawal(facts),
    ],
    fields: withCommand([field(t('Reason'), reason)], () => quorate(`host drain${flag('services-prefix', prefixes, 'services')}${flag('reason', reason.value)}`, id)),
    act: async (_facts, signal) => {
      await change('hosts', { action: 'drain', host: id, reason: reason.value });
      outcome = await awaitDrain(id, signal);
    },
  });
  if (outcome?.failure) await report([outcome.failure], t('Instances may still be served'));
  else await report(outcome?.warnings ?? []);
}

/** @param {string} id */
function undrain(id) {
  return confirm({
    title: `${t('Undrain')} ${id}`,
    action: t('Undrain'),
    read: () => readHost(id).then(({ host }) => ({ state: host.state, drain: host.drain })),
    describe: (facts) => [
      note(t('Its healthy instances will receive traffic again, except those that were drained on their own.')),
      facts.drain ? facts.drain.reason && note(t('It was drained for this reason: {0}', facts.drain.reason)) : warning(t('This host is not drained.')),
      facts.state !== 'alive' && warning(STATES[facts.state].meaning, ' ', t('Its instances return only with its agent.')),
    ],
    fields: [commands(quorate('host undrain', id))],
    act: () => change('hosts', { action: 'undrain', host: id }),
  });
}

/** @param {string} id */
async function forget(id) {
  const { prefixes } = await readHost(id);
  const read = async () => {
    const { host } = await readHost(id);
    /** @type {{ instances: number, drains: number }} */
    const removed = await post('hosts', { action: 'check-forget', host: id });
    return { ...removed, isDrained: !!host.drain, canReturn: (host.certificate_expires ?? 0) * 1000 > Date.now() };
  };
  const isDone = await confirm({
    title: `${t('Forget')} ${id}`,
    action: t('Forget'),
    isDangerous: true,
    read,
    describe: ({ instances, drains, isDrained, canReturn }) => [
      note(t('This deletes the record of the host, and ends its leases.')),
      h('strong', {}, t('Instances to delete: {0}. Drains of instances to delete: {1}.', instances, drains)),
      isDrained && warning(t('Its drain ends too.')),
      canReturn && warning(t('Its certificate is valid, so it can return. To lock it out, revoke it first.')),
    ],
    fields: [commands(quorate(`host forget${flag('services-prefix', prefixes, 'services')}`, id))],
    act: () => change('hosts', { action: 'forget', host: id }),
  });
  if (isDone) toast(t('Host {0} is forgotten.', id));
  return isDone;
}

/** @param {string} id */
async function revoke(id) {
  const token = select([['', t('Revoke it, unless other hosts have used it')], ['revoke', t('Revoke it')], ['keep', t('Keep it')]]);
  /** @type {string[]} */
  let warnings = [];
  await confirm({
    title: `${t('Revoke')} ${id}`,
    action: t('Revoke'),
    isDangerous: true,
    read: () => readWithdrawal(id),
    describe: (facts) => [
      note(t('This permanently ends the access of the host, and deletes its instances, leases and drains. Only a new join token admits it again.')),
      ...describeWithdrawal(facts),
    ],
    fields: withCommand([field(t('Its join token'), token)], () => quorate(`cert revoke${flag('host', id)}${token.value && ` --${token.value}-token`}`)),
    act: async () => {
      warnings = await change('pki', { command: 'agent-revoke', target: { host: id }, keeps_token: token.value ? token.value === 'keep' : undefined });
    },
  });
  await report(warnings);
}

/** The changes that this user may make. @param {Host} host @param {() => unknown} refresh @param {() => unknown} onForgotten */
function actions(host, refresh, onForgotten = refresh) {
  const id = idOf(host);
  const mayWrite = (/** @type {string} */ part) => may('WRITE', `quorate/hosts/${id}/${part}`, !part);
  const offer = (/** @type {string} */ text, /** @type {(id: string) => Promise<unknown>} */ act) => rowButton(text, id, () => act(id).then(refresh));
  return [
    mayWrite('drain') && (host.drain ? offer(t('Undrain'), undrain) : host.state !== 'revoked' && offer(t('Drain'), drain)),
    mayWrite('') && host.state !== 'alive' && rowButton(t('Forget'), id, async () => (await forget(id)) && onForgotten()),
    session.isManaged && session.isRoot && host.group !== null && host.state !== 'revoked' && offer(t('Revoke'), revoke),
  ];
}

/** Old data does not claim that a host is alive. @param {string} state @param {boolean} isCurrent */
function lookOf(state, isCurrent) {
  return state === 'alive' && !isCurrent ? { text: t('Was alive'), tone: undefined, meaning: '' } : STATES[state];
}

/** The problems that its agent has reported, after those that the cluster sees. @param {Host} host @param {Child} rest says where the others are */
function problemsOf(host, rest, countMax = Infinity) {
  const shown = host.problems.slice(0, countMax);
  const others = (host.problem_count ?? 0) - shown.length;
  return [
    ...(isExpiring(host) ? [t('Expiry of its certificate: {0}', dateTime(Number(host.certificate_expires) * 1000))] : []),
    ...shown,
    ...(others > 0 ? [h('span', {}, t('{0} more problem:|{0} more problems:', others), ' ', rest)] : []),
  ];
}

/** @param {Page} page @param {Host} host */
function hostRow({ refresh, isCurrent }, host) {
  const id = idOf(host);
  const { text, tone, meaning } = lookOf(host.state, isCurrent);
  const isAway = host.state !== 'alive';
  const small = (/** @type {Child[]} */ ...parts) => h('small', { class: 'wrapped' }, parts);
  return row(
    [hostLink(id), h('small', {}, host.address)],
    [
      badge(text, tone), ' ', isAway && !!host.since && h('time', {}, t('since {0}', dateTime(host.since * 1000))),
      isAway && small(meaning),
      host.drain && small(badge(t('Drained'), 'warn'), ' ', host.drain.reason),
      ...problemsOf(host, hostLink(id), ROW_PROBLEMS).map((problem) => small(problem)),
    ],
    versionOf(host),
    host.instance_count ? h('a', { href: link('services', { host: id }), 'aria-label': t('Instances of {0}: {1}', id, host.instance_count) }, number(host.instance_count)) : String(host.instance_count ?? '-'),
    h('div', { class: 'row end tight' }, actions(host, refresh)));
}

/** @param {HTMLElement} element @param {Params} params @param {AbortSignal} signal */
function showFleet(element, params, signal) {
  const content = h('div');
  const redraw = () => loader.redraw();
  const { form, matches } = filterForm(t('Name, address, service or problem'), params, redraw);
  const limit = pager(redraw);
  const limitVersions = pager(redraw, VERSIONS_SHOWN);
  /** @type {Record<'state' | 'version', string | undefined>} */
  const chosen = { state: params.state, version: params.version && (toText(params.version) ?? undefined) };
  const isIn = (/** @type {Host} */ host, /** @type {string} */ state) => (state === 'drained' ? !!host.drain : host.state === state);

  /** A count that is also a filter. @param {keyof typeof chosen} kind @param {string} value @param {string} text @param {number} count */
  const choice = (kind, value, text, count) => {
    const toggle = button(text, () => {
      chosen[kind] = chosen[kind] === value ? undefined : value;
      remember({ [kind]: chosen[kind] && fromText(value) });
      redraw();
    });
    toggle.append(' ', h('strong', {}, number(count)));
    toggle.ariaPressed = String(chosen[kind] === value);
    return (count > 0 || chosen[kind] === value) && toggle;
  };

  /** @param {Host[]} hosts @param {boolean} isCurrent */
  const summary = (hosts, isCurrent) => {
    const states = [...Object.keys(STATES).map((state) => [state, lookOf(state, isCurrent).text]), ['drained', t('Drained')]];
    const byVersion = Map.groupBy(hosts, versionOf);
    const countOf = (/** @type {string} */ version) => byVersion.get(version)?.length ?? 0;
    const [frequent, more] = limitVersions('', [...byVersion.keys()].sort((a, b) => countOf(b) - countOf(a)));
    const versions = chosen.version && !frequent.includes(chosen.version) ? [...frequent, chosen.version] : frequent;

    const group = (/** @type {string} */ label, /** @type {Child[]} */ choices) => h('div', { class: 'row choices', role: 'group', 'aria-label': label }, h('span', {}, label), choices);
    return card(t('{0} host|{0} hosts', hosts.length), [],
      group(t('State'), states.map(([state, text]) => choice('state', state, text, hosts.filter((host) => isIn(host, state)).length))),
      group(t('Version'), [...versions.map((version) => choice('version', version, version === '-' ? t('Unknown') : version, countOf(version))), more]));
  };

  /** @param {Fleet} fleet @param {boolean} isCurrent */
  const draw = ({ hosts, incomplete, shortened }, isCurrent) => {
    const isWanted = (/** @type {Host} */ host) => (!chosen.state || isIn(host, chosen.state)) && (!chosen.version || versionOf(host) === chosen.version)
      && matches(idOf(host), host.address, host.version, host.drain?.reason, ...host.instances, ...host.problems);
    const wanted = Map.groupBy(hosts.filter(isWanted), concernOf);
    const troubled = CONCERNS.flatMap((_, concern) => wanted.get(concern) ?? []);

    /** @param {string} title @param {Host[]} all */
    const hostsCard = (title, all) => {
      const [shown, more] = limit(title, all);
      const rows = shown.map((host) => hostRow({ refresh: loader.refresh, isCurrent }, host));
      const heads = [t('Host'), t('State'), t('Version'), t('Instances'), ''];
      return all.length > 0 && card(title, [badge(number(all.length))], h('div', { class: 'fitted hosts' }, table(title, heads, rows)), more);
    };
    const nothing = hosts.length ? empty(t('No matching hosts.')) : empty(t('The cluster knows no hosts.'), h('code', {}, 'quorate token create --agent apps --service web'));
    return [
      incomplete && warning(t('Hosts may be missing from this list: {0}', incomplete)),
      shortened && warning(t('To save memory, this list omits the instances and problems of some hosts, so the filter misses them. The page of a host has all.')),
      hosts.length > 0 && summary(hosts, isCurrent),
      !wanted.size && isCurrent && !incomplete && nothing,
      hostsCard(t('Need attention'), troubled),
      hostsCard(troubled.length ? t('Other hosts') : t('Hosts'), wanted.get(-1) ?? []),
      commands(quorate('host list')),
    ];
  };

  fill(element, form, content);
  /** @type {import('../load.js').Loader} */
  const loader = load(content, { read: (ended) => get('hosts', ended), draw, everyMs: EVERY_MS, signal });
}

/** @param {Page} page @param {Host} host */
function hostCards({ refresh, isCurrent }, host) {
  const id = idOf(host);
  const time = (/** @type {number | null | undefined} */ seconds) => (seconds ? dateTime(seconds * 1000) : null);
  const facts = [
    [t('Since'), time(host.since)], [t('Address'), host.address], [t('Version'), host.version], [t('Certificate expires'), time(host.certificate_expires)],
    [t('Drained since'), time(host.drain?.since)], [t('Reason'), host.drain?.reason],
  ];
  const problems = problemsOf(host, t('run "quorate status" on the host.'));
  const instanceLink = (/** @type {string} */ name) => h('a', { class: 'name', href: link('services', { host: id, filter: fromText(name) }) }, name);
  const { text, tone, meaning } = lookOf(host.state, isCurrent);
  return [
    card(id, actions(host, refresh, () => location.assign(link('hosts'))),
      h('div', { class: 'row' }, badge(text, tone), host.drain && badge(t('Drained'), 'warn'), meaning),
      h('dl', { class: 'facts small' }, facts.map(([term, value]) => value && h('div', {}, h('dt', {}, term), h('dd', {}, value)))),
      commands(quorate('host list', id))),
    problems.length > 0 && card(t('Problems'), [], problems.map((problem) => warning(problem))),
    card(t('Instances'), [h('a', { href: link('services', { host: id }) }, t('Show their health'))],
      host.instance_count !== null && note(t('Its agent last reported {0} instance.|Its agent last reported {0} instances.', host.instance_count)),
      h('ul', { class: 'plain' }, host.instances.map((name) => h('li', {}, instanceLink(name))))),
  ];
}

/** @type {import('../main.js').View['show']} */
export function show(element, params, signal) {
  const { host: id } = params;
  if (id === undefined) return showFleet(element, params, signal);

  const content = h('div');
  fill(element, h('a', { href: link('hosts') }, t('All hosts')), content);
  /** @type {import('../load.js').Loader} */
  const loader = load(content, {
    read: (ended) => readHost(id, ended),
    draw: ({ host }, isCurrent) => hostCards({ refresh: loader.refresh, isCurrent }, host),
    everyMs: EVERY_MS,
    signal,
  });
}
