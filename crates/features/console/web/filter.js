// The search field of a list. Its text is in the URL.

import { fromText, toText } from './bytes.js';
import { field, inline, input } from './dom.js';
import { remember } from './route.js';

/**
 * `matches` says whether one of some texts contains the wanted one, which is in lower case.
 * @param {string} label @param {import('./route.js').Params} params @param {() => unknown} redraw
 */
export function filterForm(label, params, redraw) {
  const box = input({ type: 'search', value: toText(params.filter ?? '') ?? '' });
  const wantedOf = () => box.value.trim().toLowerCase();
  let wanted = wantedOf();
  box.addEventListener('input', () => {
    wanted = wantedOf();
    remember({ filter: fromText(box.value) || undefined });
    redraw();
  });
  const matches = (/** @type {(string | null | undefined)[]} */ ...texts) => !wanted || texts.some((text) => text?.toLowerCase().includes(wanted));
  return { form: inline(redraw, field(label, box)), matches, wanted: () => wanted };
}
