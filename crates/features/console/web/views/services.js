// Services with their instances and their health, draining, and the keys that were left out.

import { change, get } from '../api.js';
import { fromText } from '../bytes.js';
import { flag, quorate, withCommand } from '../commands.js';
import { confirm, report } from '../dialog.js';
import { badge, card, empty, field, fill, h, input, note, pager, row, rowButton, table, warning } from '../dom.js';
import { filterForm } from '../filter.js';
import { dateTime, duration, number, t } from '../i18n.js';
import { load } from '../load.js';
import { link } from '../route.js';
import { may, session } from '../session.js';
import { STATES, hostLink, readHost } from './hosts.js';

/**
 * @typedef {import('../dom.js').Child} Child
 * @typedef {{ service: string, id: string, key?: string, host?: string }} Target Only a vanished instance has no key.
 * @typedef {{ id: string, address: string, health: string, checked?: boolean, reason: string, tags: string[], weight: number,
 *   metadata: Record<string, string>, key: string, api: string, host?: string, host_drain?: string }} Registered
 * @typedef {Target & { host: string, host_state: string, since: number | null, host_drain?: string }} Vanished
 * @typedef {Target & Partial<Registered & Vanished> & { health: string }} Instance The health of a vanished one is `gone`.
 * @typedef {{ services: { name: string, instances: Registered[] }[], left_out: { key: string, reason: string }[], vanished?: Vanished[],
 *   absent?: (Target & { key: string, reason: string })[], stale?: { age_ms?: number }, incomplete?: string, hosts_error?: string }} Listing
 * @typedef {{ refresh: () => unknown, limit: ReturnType<typeof pager>, matches: ReturnType<typeof filterForm>['matches'], host?: string }} Page
 * @typedef {{ isCurrent: boolean, isComplete: boolean, markers: Map<string, unknown> }} Evidence `markers` has the drains without an instance.
 */

const EVERY_MS = 3000;
/** The gRPC code for an instance that another program registers. */
const FAILED_PRECONDITION = 9;
/** The order of the rows. */
const KINDS = ['failing', 'gone', 'drained', 'passing', 'unchecked'];

const kindOf = (/** @type {Instance} */ { health, checked }) => (health === 'passing' && !checked ? 'unchecked' : health);
const isServed = (/** @type {Instance} */ { health }) => health === 'passing';
const nameOf = (/** @type {Target} */ { service, id }) => `${service}/${id}`;
const code = (/** @type {string} */ text) => h('span', { class: 'name' }, text);
const small = (/** @type {string | false | undefined} */ text) => text && h('small', { class: 'wrapped' }, text);

/** @param {Listing} listing @returns {Instance[]} */
function instancesOf({ services, vanished = [] }) {
  return [...services.flatMap(({ name, instances }) => instances.map((one) => ({ ...one, service: name }))), ...vanished.map((one) => ({ ...one, health: 'gone' }))];
}

/** The reasons why a listing may differ from the cluster. @param {Listing} listing */
function doubtsOf({ stale, incomplete, hosts_error: hostsError }) {
  const staleText = stale?.age_ms === undefined
    ? t('This list is stale, and may include dead instances: no member with a quorum has confirmed it.')
    : t('This list is stale, and may include dead instances: no member with a quorum has confirmed it for {0}.', duration(stale.age_ms / 1000));
  return [
    stale && warning(staleText),
    incomplete && warning(t('Instances may be missing from this list: {0}', incomplete)),
    hostsError && warning(t('Instances that have vanished with their host are missing from this list: {0}', hostsError)),
  ];
}

/** The facts on which a drain or its end depends. @param {Target} target */
async function readFacts({ service, id }) {
  /** @type {Listing} */
  const listing = await get('services');
  const { own = [], others = [] } = Object.groupBy(instancesOf(listing).filter((one) => one.service === service), (one) => (one.id === id ? 'own' : 'others'));
  return {
    addresses: own.flatMap(({ address }) => address ?? []),
    isLast: !others.some(isServed),
    isHostDrained: own.some((one) => one.host_drain !== undefined),
    isCertain: !listing.stale && !listing.incomplete,
  };
}

/** @param {Target} target @param {boolean} drained */
async function setDrained(target, drained) {
  const { service, id, key, host = '' } = target;
  const prefixes = key ? key.replace(/@drained$/, '').slice(0, -`/${nameOf(target)}`.length).replace(/^\//, '') : (await readHost(host)).prefixes;
  const reason = input();
  const force = input({ type: 'checkbox' });
  const forceField = h('label', { class: 'row', hidden: true }, force, t('Drain it anyway'));
  const flags = () => `${flag('services-prefix', prefixes, 'services')}${flag('reason', reason.value)}${force.checked ? ' --force' : ''}`;

  /** @param {Awaited<ReturnType<typeof readFacts>>} facts */
  const describe = ({ addresses, isLast, isHostDrained, isCertain }) => [
    note(drained
      ? t('The instance keeps running, but DNS and the resolvers omit it until you undrain it, even if it restarts.')
      : t('The instance will receive traffic again while it is registered and healthy.')),
    addresses.length ? h('p', {}, `${t('Address')}: `, code(addresses.join(', '))) : note(t('The instance is not registered.')),
    drained && isLast && warning(t('This leaves no passing instance of {0}.', service)),
    drained && !isCertain && warning(t('The other instances of this service are not known for certain.')),
    !drained && isHostDrained && warning(t('It stays drained until you undrain its host.')),
  ];

  /** @type {string[]} */
  let warnings = [];
  const act = async (/** @type {{ isLast: boolean }} */ { isLast }) => {
    /** @type {{ warnings: string[] }} */
    const outcome = await change('services', { name: service, id, drained, reason: reason.value.trim(), force: force.checked }).catch((error) => {
      if (drained && error.cause?.code === FAILED_PRECONDITION) forceField.hidden = false;
      throw error;
    });
    // The user has already accepted this one.
    warnings = outcome.warnings.filter((text) => !(isLast && text.includes('no other passing instance')));
  };
  const action = drained ? t('Drain') : t('Undrain');
  const fields = withCommand(drained ? [field(t('Reason'), reason), forceField] : [], () => quorate(`service ${drained ? 'drain' : 'undrain'}${flags()}`, fromText(service), fromText(id)));
  await confirm({ title: `${action} ${nameOf(target)}`, action, read: () => readFacts(target), describe, fields, act });
  await report(warnings);
}

/** @param {Page} page @param {Target} target @param {boolean} drained */
function drainButton({ refresh }, target, drained) {
  const mayWrite = target.key ? may('WRITE', fromText(target.key)) : session.permissions.some(({ type }) => type !== 'READ');
  return mayWrite && h('div', { class: 'row end' }, rowButton(drained ? t('Drain') : t('Undrain'), nameOf(target), () => setDrained(target, drained).then(refresh)));
}

/** @param {Page} page @param {Evidence} evidence @param {Instance} one */
function actionOf(page, { markers }, one) {
  if (one.api === 'v2') return small(t('A v2 instance cannot be drained. Stop its program, and delete its key.'));
  if (one.health !== 'gone') return drainButton(page, one, one.health !== 'drained');
  // Agents may still serve the instance of a failed host.
  return one.host_state === 'failed' && (markers.has(nameOf(one)) ? badge(t('Drained'), 'warn') : drainButton(page, one, true));
}

/** @param {Evidence} evidence @param {string} kind */
function healthBadge({ isCurrent, isComplete }, kind) {
  if (kind === 'failing') return badge(t('Failing'), 'bad');
  if (kind === 'gone') return badge(t('Gone'), 'bad');
  if (kind === 'drained') return badge(t('Drained'), 'warn');
  if (kind === 'unchecked') return badge(t('Unchecked'));
  return isCurrent ? badge(t('Passing'), isComplete ? 'good' : '') : badge(t('Was passing'));
}

/** @param {Evidence} evidence @param {Instance} one */
function healthOf(evidence, one) {
  const hostState = one.host_state && STATES[one.host_state].meaning;
  const since = !!one.since && t('since {0}', dateTime(one.since * 1000));
  return [healthBadge(evidence, kindOf(one)), ...[one.reason, since, hostState, one.host_drain !== undefined && t('Its host is drained.')].map(small)];
}

/** @param {Evidence} evidence @param {Instance[]} instances */
function summaryOf({ isCurrent, isComplete }, instances) {
  const [failing, gone, drained, passing, unchecked] = KINDS.map((kind) => instances.filter((one) => kindOf(one) === kind).length);
  const checked = passing + failing;
  const best = isCurrent && isComplete ? 'good' : '';
  const share = isCurrent ? t('{0} of {1} passing', passing, checked) : t('{0} of {1} were passing', passing, checked);
  return [
    passing + unchecked === 0 && badge(t('No passing instance'), 'bad'),
    checked > 0 && badge(share, failing ? 'warn' : best),
    unchecked > 0 && badge(t('{0} unchecked', unchecked)),
    drained > 0 && badge(t('{0} drained', drained), 'warn'),
    gone > 0 && badge(t('{0} gone', gone), 'warn'),
  ];
}

/** @param {Page} page @param {Evidence} evidence @param {{ name: string, instances: Instance[], matching: Instance[] }} service */
function serviceCard(page, evidence, { name, instances, matching }) {
  const [shown, more] = page.limit(`service ${name}`, matching.toSorted((a, b) => KINDS.indexOf(kindOf(a)) - KINDS.indexOf(kindOf(b))));
  const rows = shown.map((one) => row(
    [code(one.address ?? '-'), one.host && h('small', {}, hostLink(one.host))], healthOf(evidence, one), one.weight !== undefined && number(one.weight),
    [one.tags?.join(', '), ...Object.entries(one.metadata ?? {}).map(([term, value]) => small(`${term}=${value}`))],
    code(one.key ?? nameOf(one)), actionOf(page, evidence, one)));
  const heads = [t('Address and host'), t('Health'), t('Weight'), t('Tags and metadata'), t('Key'), ''];
  return card(name, summaryOf(evidence, instances), h('div', { class: 'fitted instances' }, table(name, heads, rows)), more);
}

/** Services without a passing instance come first, and then those that have lost one. @param {Instance[]} instances */
function urgencyOf(instances) {
  if (!instances.some(isServed)) return 2;
  return Number(instances.some(({ health }) => health === 'failing' || health === 'gone'));
}

/** @param {Page} page @param {Listing} listing @param {boolean} isFresh whether it has just been read */
function cards(page, listing, isFresh) {
  const markers = new Map(listing.absent?.map((one) => [nameOf(one), one]));
  const evidence = { isCurrent: isFresh && !listing.stale, isComplete: !listing.incomplete && !listing.hosts_error, markers };
  const isWanted = (/** @type {Target & Partial<Instance>} */ one) => (!page.host || one.host === page.host) && page.matches(nameOf(one), one.address, one.host, ...(one.tags ?? []));
  const services = [...Map.groupBy(instancesOf(listing), ({ service }) => service)]
    .map(([name, instances]) => ({ name, instances, matching: instances.filter(isWanted), urgency: urgencyOf(instances) }))
    .filter(({ matching }) => matching.length > 0)
    .sort((a, b) => b.urgency - a.urgency);
  const [shown, more] = page.limit('services', services);

  /** @template Item @param {string} title @param {string[]} heads @param {Item[]} items @param {(item: Item) => HTMLElement} rowOf */
  const listCard = (title, heads, items, rowOf) => {
    const [first, rest] = page.limit(title, items);
    return items.length > 0 && card(title, [], h('div', { class: 'fitted' }, table(title, heads, first.map(rowOf))), rest);
  };
  return [
    ...doubtsOf(listing),
    !shown.length && evidence.isCurrent && evidence.isComplete && empty(t('No matching services.'), h('code', {}, 'quorate service register web 127.0.0.1:8080')),
    ...shown.map((service) => serviceCard(page, evidence, service)),
    more,
    listCard(t('Drained, but not registered'), [t('Name'), t('Reason'), ''], [...markers.values()].filter((one) => page.matches(nameOf(one))),
      (one) => row(code(nameOf(one)), one.reason, drainButton(page, one, false))),
    listCard(t('Ignored keys'), [t('Key'), t('Reason')], listing.left_out.filter(({ key }) => !key || (!page.host && page.matches(key))), ({ key, reason }) => row(code(key), reason)),
  ];
}

/** @type {import('../main.js').View['show']} */
export function show(element, params, signal) {
  const { host } = params;
  const content = h('div');
  const redraw = () => loader.redraw();
  const { form, matches } = filterForm(t('Name, address or tag'), params, redraw);
  const page = { refresh: () => loader.refresh(), limit: pager(redraw), matches, host };

  fill(element, form, host && h('p', { class: 'row' }, t('Only the instances of this host:'), hostLink(host), '·', h('a', { href: link('services') }, t('All services'))), content);
  /** @type {import('../load.js').Loader} */
  const loader = load(content, { read: (ended) => get('services', ended), draw: (listing, isFresh) => cards(page, listing, isFresh), everyMs: EVERY_MS, signal });
}
