// Services with their instances and their health, and the keys that were left out.

import { get } from '../api.js';
import { badge, card, empty, failure, field, fill, h, inline, input, isAbort, note, row, sleep, table } from '../dom.js';
import { t } from '../i18n.js';

/** @typedef {{ id: string, address: string, health: string, checked?: boolean, reason: string, tags: string[], key: string }} Instance */
/** @typedef {{ name: string, instances: Instance[] }} Service */
/** @typedef {{ services: Service[], left_out: { key: string, reason: string }[] }} Listing */

const EVERY_MS = 3000;
const SERVICES_SHOWN = 50;
const ROWS_SHOWN = 20;
const isFailing = (/** @type {Instance} */ { health }) => health !== 'passing';
const more = (/** @type {number} */ count) => count > 0 && note(t('… and {0} more', count));

/** @param {Instance} instance */
function healthOf(instance) {
  if (isFailing(instance)) return [badge(t('Failing'), 'bad'), ` ${instance.reason}`];
  return instance.checked ? badge(t('Passing'), 'good') : badge(t('Unchecked'));
}

/** Failing instances come first. @param {Service} service */
function serviceCard({ name, instances }) {
  const failing = instances.filter(isFailing);
  const passing = instances.filter((one) => !isFailing(one) && one.checked);
  const unchecked = instances.filter((one) => !isFailing(one) && !one.checked);
  const rows = [...failing, ...passing, ...unchecked].slice(0, ROWS_SHOWN).map((one) => row(
    h('span', { class: 'name' }, one.address),
    healthOf(one),
    one.tags.join(', ') || '–',
    h('span', { class: 'name' }, one.key),
  ));
  const kind = failing.length ? (failing.length < instances.length ? 'warn' : 'bad') : 'good';
  const checked = passing.length + failing.length;
  const summary = [
    checked > 0 && badge(t('{0} of {1} passing', passing.length, checked), kind),
    unchecked.length > 0 && badge(t('{0} unchecked', unchecked.length)),
  ];
  return card(name, summary,
    table(name, [t('Address'), t('Health'), t('Tags'), t('Key')], rows), more(instances.length - ROWS_SHOWN));
}

/** @param {Listing} listing @param {string} part of the names that are wanted */
function cards({ services, left_out: leftOut }, part) {
  const wanted = services.filter(({ name }) => name.toLowerCase().includes(part.trim().toLowerCase()));
  const isTroubled = (/** @type {Service} */ { instances }) => Number(instances.some(isFailing));
  const rows = leftOut.slice(0, ROWS_SHOWN).map(({ key, reason }) => row(h('span', { class: 'name' }, key), reason));
  return [
    !wanted.length && empty(t('No matching services.'), h('code', {}, 'quorate service register web 127.0.0.1:8080')),
    ...wanted.sort((a, b) => isTroubled(b) - isTroubled(a)).slice(0, SERVICES_SHOWN).map(serviceCard),
    more(wanted.length - SERVICES_SHOWN),
    rows.length > 0 && card(t('Ignored keys'), [], table(t('Ignored keys'), [t('Key'), t('Reason')], rows), more(leftOut.length - ROWS_SHOWN)),
  ];
}

/** @type {import('../main.js').View['show']} */
export function show(page, _params, signal) {
  const [filter, list] = [input({ type: 'search' }), h('div', { class: 'page' })];
  /** @type {Listing | undefined} */
  let listing;
  const draw = () => listing && fill(list, cards(listing, filter.value));
  filter.addEventListener('input', draw);
  fill(page, inline(draw, field(t('Name'), filter)), list);
  (async () => {
    while (!signal.aborted) {
      try {
        const before = JSON.stringify(listing);
        listing = await get('services', signal);
        // A page that is drawn anew loses the selection.
        if (JSON.stringify(listing) !== before) draw();
      } catch (error) {
        listing = undefined;
        if (!isAbort(error)) fill(list, failure(error));
      }
      await sleep(EVERY_MS, signal);
    }
  })();
}
