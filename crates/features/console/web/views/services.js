// Services with their instances and their health, draining, and the keys that were left out.

import { get, post } from '../api.js';
import { fromText } from '../bytes.js';
import { commands, quorate, quote } from '../commands.js';
import { ask, badge, button, card, empty, failure, field, fill, h, inline, input, isAbort, note, row, sleep, table, update } from '../dom.js';
import { duration, number, t } from '../i18n.js';
import { may } from '../session.js';

/**
 * @typedef {{ id: string, address: string, health: string, checked?: boolean, reason: string, tags: string[], weight: number,
 *   metadata: Record<string, string>, key: string, api: string }} Instance
 */
/** @typedef {{ name: string, instances: Instance[] }} Service */
/** @typedef {{ service: string, id: string, key: string }} Target */
/** @typedef {{ services: Service[], left_out: { key: string, reason: string }[], absent?: (Target & { reason: string })[],
 *   stale?: { age_ms?: number }, incomplete?: string }} Listing */
/** @typedef {{ refresh: () => unknown, limit: <Item>(id: string, items: Item[]) => [Item[], import('../dom.js').Child] }} Page */

const EVERY_MS = 3000;
/** Items of a list before "Show all". */
const SHOWN = 50;
/** The gRPC code for an instance that another program registers. */
const FAILED_PRECONDITION = 9;

const isFailing = (/** @type {Instance} */ { health }) => health === 'failing';
const isDrained = (/** @type {Instance} */ { health }) => health === 'drained';
const code = (/** @type {string} */ text) => h('span', { class: 'name' }, text);

/** @param {Target} target @param {boolean} drained */
async function setDrained({ service, id, key }, drained) {
  const reason = input();
  const force = input({ type: 'checkbox' });
  const forceField = h('label', { class: 'row', hidden: true }, force, t('Drain it anyway'));
  const command = h('div');
  const prefix = key.replace(/@drained$/, '').slice(0, -`/${service}/${id}`.length).replace(/^\//, '');
  const oninput = () => {
    const flags = [prefix !== 'services' && `--services-prefix=${quote(fromText(prefix))}`, reason.value && `--reason=${quote(fromText(reason.value))}`, force.checked && '--force'];
    fill(command, commands(quorate(['service', drained ? 'drain' : 'undrain', ...flags.filter(Boolean)].join(' '), fromText(service), fromText(id))));
  };
  oninput();

  /** @type {string[]} */
  let warnings = [];
  const act = async () => {
    ({ warnings } = await post('services', { name: service, id, drained, reason: reason.value, force: force.checked }).catch((error) => {
      if (drained && error.cause?.code === FAILED_PRECONDITION) forceField.hidden = false;
      throw error;
    }));
  };
  const effect = drained
    ? [note(t('The instance keeps running, but DNS and the resolvers omit it until you undrain it, even if it restarts.')), field(t('Reason'), reason), forceField]
    : [note(t('The instance will receive traffic again while it is registered and healthy.'))];
  const action = drained ? t('Drain') : t('Undrain');
  const title = `${action} ${service}/${id}`;
  const isDone = await ask({ title, content: [h('div', { class: 'stack', oninput }, effect), command], action, act });
  if (warnings.length) await ask({ title: t('Done'), content: warnings.map((text) => h('p', { class: 'problem warn' }, text)) });
  return isDone;
}

/** @param {Page} page @param {Target} target @param {boolean} drained */
function drainButton({ refresh }, target, drained) {
  const action = button(drained ? t('Drain') : t('Undrain'), async () => (await setDrained(target, drained)) && refresh(), 'quiet');
  action.ariaLabel = `${action.textContent} ${target.service}/${target.id}`;
  return may('WRITE', fromText(target.key)) && h('div', { class: 'row end' }, action);
}

/** @param {Instance} instance */
function healthOf(instance) {
  const reason = h('small', { class: 'wrapped' }, instance.reason);
  if (isFailing(instance)) return [badge(t('Failing'), 'bad'), reason];
  if (isDrained(instance)) return [badge(t('Drained'), 'warn'), reason];
  return instance.checked ? badge(t('Passing'), 'good') : badge(t('Unchecked'));
}

/** Failing and drained instances come first. @param {Page} page @param {Service} service @param {Instance[]} matching */
function serviceCard(page, { name, instances }, matching) {
  const rank = (/** @type {Instance} */ one) => [isFailing(one), isDrained(one), one.checked, true].findIndex(Boolean);
  const [failing, drained, passing, unchecked] = [0, 1, 2, 3].map((wanted) => instances.filter((one) => rank(one) === wanted).length);
  const kind = failing ? (passing + unchecked ? 'warn' : 'bad') : 'good';
  const summary = [
    passing + failing > 0 && badge(t('{0} of {1} passing', passing, passing + failing), kind),
    unchecked > 0 && badge(t('{0} unchecked', unchecked)),
    drained > 0 && badge(t('{0} drained', drained), 'warn'),
  ];

  const [shown, more] = page.limit(`service ${name}`, matching.toSorted((a, b) => rank(a) - rank(b)));
  const rows = shown.map((one) => row(
    code(one.address), healthOf(one), number(one.weight),
    [one.tags.join(', '), ...Object.entries(one.metadata).map(([field, value]) => h('small', { class: 'wrapped' }, `${field}=${value}`))],
    code(one.key), one.api !== 'v2' && drainButton(page, { ...one, service: name }, !isDrained(one))));
  return card(name, summary, table(name, [t('Address'), t('Health'), t('Weight'), t('Tags and metadata'), t('Key'), ''], rows), more);
}

/** @param {number | undefined} ageMs */
function staleWarning(ageMs) {
  const text = ageMs === undefined
    ? t('This list is stale, and may include dead instances: no member with a quorum has confirmed it.')
    : t('This list is stale, and may include dead instances: no member with a quorum has confirmed it for {0}.', duration(ageMs / 1000));
  return h('p', { class: 'problem warn' }, text);
}

/** @param {Page} page @param {Listing} listing @param {string} filter in lower case */
function cards(page, { services, left_out: leftOut, absent = [], stale, incomplete }, filter) {
  const matching = (/** @type {Service} */ { name, instances }) =>
    instances.filter(({ id, address, tags }) => [name, id, address, ...tags].some((text) => text.toLowerCase().includes(filter)));
  const isTroubled = (/** @type {Service} */ { instances }) => Number(instances.some(isFailing));
  const [wanted, more] = page.limit('services', services.filter((service) => matching(service).length).sort((a, b) => isTroubled(b) - isTroubled(a)));

  /** @template Item @param {string} title @param {string[]} heads @param {Item[]} items @param {(item: Item) => HTMLElement} rowOf */
  const listCard = (title, heads, items, rowOf) => {
    const [shown, rest] = page.limit(title, items);
    return items.length > 0 && card(title, [], table(title, heads, shown.map(rowOf)), rest);
  };
  return [
    stale && staleWarning(stale.age_ms),
    incomplete && h('p', { class: 'problem warn' }, t('Instances may be missing from this list: {0}', incomplete)),
    !wanted.length && !incomplete && empty(t('No matching services.'), h('code', {}, 'quorate service register web 127.0.0.1:8080')),
    ...wanted.map((service) => serviceCard(page, service, matching(service))),
    more,
    listCard(t('Drained, but not registered'), [t('Name'), t('Reason'), ''], absent, (one) => row(code(`${one.service}/${one.id}`), one.reason, drainButton(page, one, false))),
    listCard(t('Ignored keys'), [t('Key'), t('Reason')], leftOut, ({ key, reason }) => row(code(key), reason)),
  ];
}

/** @type {import('../main.js').View['show']} */
export function show(element, _params, signal) {
  const filter = input({ type: 'search' });
  const list = h('div', { class: 'page' });
  /** @type {Set<string>} */
  const expanded = new Set();
  /** @type {Listing | undefined} */
  let listing;

  const draw = () => {
    if (listing) update(list, cards({ refresh, limit }, listing, filter.value.trim().toLowerCase()));
  };
  /** @type {Page['limit']} */
  const limit = (id, items) => {
    if (items.length <= SHOWN || expanded.has(id)) return [items, null];
    return [items.slice(0, SHOWN), h('div', {}, button(t('Show all {0}', items.length), () => expanded.add(id) && draw()))];
  };
  const refresh = async () => {
    try {
      const newest = await get('services', signal);
      // Rendering the page again would clear the selection.
      if (JSON.stringify(newest) === JSON.stringify(listing)) return;
      listing = newest;
      draw();
    } catch (error) {
      listing = undefined;
      if (!isAbort(error)) fill(list, failure(error));
    }
  };

  filter.addEventListener('input', draw);
  fill(element, inline(draw, field(t('Name, address or tag'), filter)), list);
  (async () => {
    for (; !signal.aborted; await sleep(EVERY_MS, signal)) await refresh();
  })();
}
