// The place in the console is the fragment of its URL, so that every view can be shared: `#/keys?key=/a`.

import { escape, unescape } from './bytes.js';

/** @typedef {Record<string, string | undefined>} Params The values are strings of bytes. */

/** @param {Params} params */
export function query(params) {
  return Object.entries(params).flatMap(([name, value]) => (value === undefined ? [] : `${name}=${escape(value)}`)).join('&');
}

/** @param {string} view @param {Params} params */
export const link = (view, params = {}) => `#/${view}?${query(params)}`.replace(/\?$/, '');

export function current() {
  const [, view = '', rest = ''] = /^#\/(\w*)\??(.*)$/.exec(location.hash) ?? [];
  const pairs = rest.split('&').map((pair) => /^(\w+)=(.*)$/.exec(pair));
  /** @type {Params} */
  const params = Object.fromEntries(pairs.flatMap((pair) => (pair ? [[pair[1], unescape(pair[2])]] : [])));
  return { view, params };
}

/** Puts a filter into the URL, without showing the view again. @param {Params} params */
export function remember(params) {
  const now = current();
  history.replaceState(null, '', link(now.view, { ...now.params, ...params }));
}
