// The busiest clients and prefixes, and space by prefix: the report of `quorate top`.

import { get } from '../api.js';
import { badge, button, card, empty, fill, h, note, row, table, warning } from '../dom.js';
import { duration, number, size, t } from '../i18n.js';
import { load } from '../load.js';
import { session } from '../session.js';

/** @typedef {Record<string, any>} Fields */
/** @typedef {[field: string, title: string, format: (value: number) => string]} Column */

const EVERY_MS = 2000;
const SHOWN = 10;

/** @type {Column[]} */
const TRAFFIC = [
  ['requests', t('Requests'), number],
  ['reads', t('Reads'), number],
  ['writes', t('Writes'), number],
  ['bytesIn', t('Received'), size],
  ['bytesOut', t('Sent'), size],
  ['rejections', t('Rejected'), number],
  ['watchers', t('Watchers'), number],
  ['events', t('Events'), number],
];
/** @type {Column[]} */
const CLIENTS = [...TRAFFIC, ['leases', t('Leases'), number], ['logins', t('Logins'), number]];
/** @type {Column[]} */
const SPACE = [
  ['bytes', t('Size'), size],
  ['liveBytes', t('Live data'), size],
  ['historyBytes', t('History'), size],
  ['keys', t('Keys'), number],
  ['deletedKeys', t('Deleted keys'), number],
  ['versions', t('Versions'), number],
];

/** The server has escaped the control characters. @param {string} text */
const name = (text) => h('bdi', { class: 'name' }, text);

/** @param {Fields} _ */
const prefixCell = ({ prefix, scope, api }) => [
  name(scope === 'key' ? prefix : `${prefix}*`),
  ' ',
  scope === 'rest' && badge(t('all other keys')),
  api === 'v2' && badge('v2'),
];

/** @param {Fields} _ */
const clientCell = ({ address, user, certificate }) => [
  name(address),
  user && h('small', {}, t('User {0}', user)),
  certificate && h('small', {}, t('Certificate {0}', certificate)),
];

/** @param {Fields} member */
function gap({ id, name, state, error }) {
  if (state === 'counted') return null;
  const text = state === 'unsupported'
    ? t('Requests to {0} are not counted: it runs etcd.', name || id)
    : t('Requests to {0} are not counted: {1}', name || id, error);
  return warning(text);
}

/** @param {HTMLElement} element @param {unknown} _ @param {AbortSignal} signal */
export function show(element, _, signal) {
  if (!session.isRoot) return fill(element, empty(t('This page requires the root role.')));
  /** The chosen column of each table. @type {Record<string, string>} */
  const order = {};

  /** @param {string} title @param {string} subject @param {typeof prefixCell} cell @param {Column[]} columns @param {Fields[]} rows @param {string | false} text */
  const ranking = (title, subject, cell, columns, rows, text) => {
    const by = order[title];
    const heads = columns.map(([field, label]) => {
      const sort = button(label, () => {
        order[title] = field === by ? '' : field;
        redraw();
      }, 'quiet');
      sort.ariaPressed = String(field === by);
      return sort;
    });
    const shown = (by ? rows.toSorted((a, b) => b[by] - a[by]) : rows).slice(0, SHOWN);
    const lines = shown.map((one) => row(cell(one), ...columns.map(([field, , format]) => (field in one ? format(one[field]) : '–'))));
    return card(title, [], lines.length > 0 && table(title, [subject, ...heads], lines), note(text));
  };

  /** @param {Fields} report @param {boolean} isCurrent */
  const draw = (report, isCurrent) => {
    const { members, clients, prefixes, space, total } = report;
    const requests = t('{0} requests in the last {1}. Watchers are those open now.', total.requests, duration(report.seconds));
    const leases = ` ${t('Active leases: {0}.', report.activeLeases)}`;
    const used = space
      ? t('{0} of {1} used. History includes deleted keys, and lasts until a compaction.', size(space.sizeBytes), size(report.quotaBytes))
      : t('The measurement is still running.');
    return [
      ...members.map(gap),
      ranking(t('Busiest clients'), t('Client'), clientCell, CLIENTS, clients, isCurrent && requests + leases),
      ranking(t('Busiest prefixes'), t('Prefix'), prefixCell, TRAFFIC, prefixes, t('A subfolder or key that stands out has its own row.')),
      ranking(t('Space by prefix'), t('Prefix'), prefixCell, SPACE, space?.prefixes ?? [], isCurrent && used),
    ];
  };
  const { redraw } = load(element, { read: (ended) => get('top', ended), draw, everyMs: EVERY_MS, signal });
}
