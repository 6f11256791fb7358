// The differences between two values, line by line.

import { toText } from './bytes.js';
import { fill, h, note, pager, warning } from './dom.js';
import { SHOWN_BYTES, formatsOf, render } from './formats.js';
import { t } from './i18n.js';

/** @typedef {[sign: ' ' | '-' | '+', text: string]} Line */

/** The search for the fewest edits ends at this many, which take 8 MB, or after this many steps. */
const EDITS_MAX = 2000;
const STEPS_MAX = 20_000_000;
const CONTEXT = 3;
/** Of a long line, this many unchanged characters are shown. */
const UNCHANGED_MAX = 300;
const FIRST_LINES = 400;

/** The numbers of equal items at the beginning and at the end. @param {string[]} a @param {string[]} b */
function commonEnds(a, b) {
  let [head, tail] = [0, 0];
  const shorter = Math.min(a.length, b.length);
  while (head < shorter && a[head] === b[head]) head++;
  while (head + tail < shorter && a[a.length - 1 - tail] === b[b.length - 1 - tail]) tail++;
  return [head, tail];
}

/**
 * A longest common subsequence, by Myers's algorithm.
 * @param {string[]} a @param {string[]} b @returns {string[] | null} null beyond the limits
 */
function common(a, b) {
  /** `reach[edits][added]` is the furthest position in `a` after that many edits, of which `added` add a line. @type {Int32Array[]} */
  const reach = [];
  /** @type {(edits: number, added: number) => boolean} */
  const endsByAdding = (edits, added) => added === edits || (added > 0 && reach[edits - 1][added - 1] > reach[edits - 1][added]);
  /** @type {(edits: number, added: number) => number} */
  const afterEdit = (edits, added) => edits && (endsByAdding(edits, added) ? reach[edits - 1][added - 1] : reach[edits - 1][added] + 1);
  /** @type {(edits: number, added: number) => string[]} */
  const pathTo = (edits, added) => {
    const runs = [];
    for (; edits >= 0; edits--) {
      runs.push(a.slice(afterEdit(edits, added), reach[edits][added]));
      if (endsByAdding(edits, added)) added--;
    }
    return runs.reverse().flat();
  };

  for (let edits = 0, steps = 0; edits <= EDITS_MAX; edits++) {
    reach.push(new Int32Array(edits + 1));
    for (let added = 0; added <= edits; added++) {
      let i = afterEdit(edits, added);
      let j = i + 2 * added - edits;
      for (; i < a.length && a[i] === b[j]; i++, j++) steps++;
      reach[edits][added] = i;
      if (i >= a.length && j >= b.length) return pathTo(edits, added);
      if (steps > STEPS_MAX) return null;
    }
  }
  return null;
}

/** Without `isMinimal`, all lines from the first to the last edit count as replaced. @param {string[]} a @param {string[]} b */
export function compare(a, b) {
  const [head, tail] = commonEnds(a, b);
  const [x, y] = [a.slice(head, a.length - tail), b.slice(head, b.length - tail)];
  // A line that only one side has is certainly an edit, and need not count toward the limit.
  const [inX, inY] = [new Set(x), new Set(y)];
  const kept = common(x.filter((line) => inY.has(line)), y.filter((line) => inX.has(line)));

  /** @type {Line[]} */
  const lines = a.slice(0, head).map((line) => [' ', line]);
  let [i, j] = [0, 0];
  for (const next of [...(kept ?? []), undefined]) {
    while (x[i] !== next) lines.push(['-', x[i++]]);
    while (y[j] !== next) lines.push(['+', y[j++]]);
    if (next !== undefined) lines.push([' ', next]);
    i++;
    j++;
  }
  return { lines: lines.concat(a.slice(a.length - tail).map((line) => [' ', line])), isMinimal: !!kept };
}

/** The edits, and the lines around them. @param {Line[]} lines @returns {Line[]} */
function inContext(lines) {
  const isNear = new Uint8Array(lines.length);
  lines.forEach(([sign], at) => sign !== ' ' && isNear.fill(1, Math.max(0, at - CONTEXT), at + CONTEXT + 1));
  return lines.flatMap((line, at) => (isNear[at] ? [line] : (at ? isNear[at - 1] : isNear.includes(1)) ? [[' ', '…']] : []));
}

/** Shortens unchanged text in its middle. @param {string} text */
const abridged = (text) => (text.length > UNCHANGED_MAX ? `${text.slice(0, UNCHANGED_MAX / 2)} … ${text.slice(-UNCHANGED_MAX / 2)}`.replace(/\p{Cs}/gu, '') : text);

/** Marks the part of a line that differs from its counterpart. @param {string} line @param {string} other */
function marked(line, other) {
  const [a, b] = [line, other].map((text) => text.match(/\w{1,100}|[^]/gu) ?? []);
  const [head, tail] = commonEnds(a, b);
  if (!head && !tail) return [line];
  return [abridged(a.slice(0, head).join('')), h('mark', {}, a.slice(head, a.length - tail).join('')), abridged(a.slice(a.length - tail).join(''))];
}

/** @param {Line[]} lines @param {number} at */
function element(lines, at) {
  const [sign, text] = lines[at];
  if (sign === ' ') return h('span', {}, `  ${abridged(text)}\n`);
  // Only a single line that replaces a single line has an obvious counterpart.
  const first = sign === '-' ? at : at - 1;
  const isPair = [-1, 0, 1, 2].map((offset) => lines[first + offset]?.[0] ?? ' ').join('') === ' -+ ';
  return h(sign === '+' ? 'ins' : 'del', {}, `${sign} `, isPair ? marked(text, lines[sign === '-' ? at + 1 : first][1]) : text, '\n');
}

/** @param {Line[]} lines */
function listing(lines) {
  const [text, end] = [h('pre', { class: 'diff', tabindex: 0 }), h('div')];
  const draw = () => {
    const [shown, more] = limit('', lines);
    for (let at = text.children.length; at < shown.length; at++) text.append(element(lines, at));
    fill(end, more);
  };
  const limit = pager(draw, FIRST_LINES);
  draw();
  return [text, end];
}

/** Text is compared in full, and other values in their first `SHOWN_BYTES`. @param {string | null} before null if there was no key @param {string | null} after */
export function diff(before, after) {
  if (before === after) return note(t('The value is unchanged.'));
  const [old, now] = [before, after].map((value) => (value === null ? null : formatsOf(value)));
  const shared = (old ?? now ?? []).filter((format) => format !== 'yaml' && (now ?? old)?.includes(format));
  for (const format of shared) {
    const [a, b] = [before, after].map((value) => (value === null ? [] : (format === 'text' ? (toText(value) ?? '') : render(value, format)).split('\n')));
    // A carriage return is invisible, so it gets a sign if only one value has any.
    const showsReturns = before !== null && after !== null && before.includes('\r') !== after.includes('\r');
    const [x, y] = [a, b].map((side) => (showsReturns ? side.map((line) => line.replaceAll('\r', '␍')) : side));
    const { lines, isMinimal } = compare(x, y);
    const shown = inContext(lines);
    // A change of blanks alone shows only in the next format.
    if (!shown.length) continue;

    const sizes = [before?.length ?? 0, after?.length ?? 0];
    const isCut = !shared.includes('text') && Math.max(...sizes) > SHOWN_BYTES;
    return h('div', { class: 'stack' },
      listing(shown),
      !isMinimal && note(t('Too many lines have moved, so some unchanged lines are shown as replaced.')),
      isCut && warning(t('Only the first {0} bytes are compared. The old value has {1} bytes and the new value {2}.', SHOWN_BYTES, ...sizes)));
  }
  return note(t('The values differ only after their first {0} bytes.', SHOWN_BYTES));
}
