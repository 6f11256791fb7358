// The building blocks of all views. Text only ever becomes text nodes.

import { clip, escaped, fromText, show } from './bytes.js';
import { explain, isAbort } from './errors.js';
import { t } from './i18n.js';

/** @typedef {Node | string | false | null | undefined} Child */

export const NAME_BYTES = 600;

/**
 * An element. Attributes named `on…` are listeners; `false` and `undefined` leave one out.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag @param {Record<string, unknown>} attributes @param {...(Child | Child[])} children
 */
export function h(tag, attributes = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === 'function') element.addEventListener(name.slice(2), /** @type {EventListener} */ (value));
    else if (value !== false && value !== undefined) element.setAttribute(name, value === true ? '' : String(value));
  }
  fill(element, ...children);
  return element;
}

/** Replaces the content. @param {Element} element @param {...(Child | Child[])} children */
export function fill(element, ...children) {
  element.replaceChildren(...children.flat().flatMap((child) => (child ? [child] : [])));
}

/** Replaces the content, and keeps the focus, the scrolling and what is unfolded. @param {HTMLElement} element @param {Child[]} content */
export function update(element, content) {
  const nodes = content.filter(Boolean);
  if (nodes.length === element.childNodes.length && nodes.every((node, at) => node === element.childNodes[at])) return;

  /** The parts with a state, by their labels. Equal labels are numbered. */
  const stops = () => {
    const counts = new Map();
    return new Map([...element.querySelectorAll('a, button, input, select, textarea, summary, pre, .scroll')].map((stop) => {
      const label = `${stop.tagName} ${stop.ariaLabel ?? stop.getAttribute('href') ?? (stop.tagName === 'PRE' ? '' : stop.textContent)}`;
      counts.set(label, (counts.get(label) ?? 0) + 1);
      return [`${counts.get(label)} ${label}`, /** @type {HTMLElement} */ (stop)];
    }));
  };
  const before = [...stops()].map(([label, stop]) => ({ label, hasFocus: stop === document.activeElement, left: stop.scrollLeft, top: stop.scrollTop, isOpen: stop.matches('[open] > summary') }));
  fill(element, content);
  const after = stops();
  for (const { label, hasFocus, left, top, isOpen } of before) {
    const stop = after.get(label);
    if (isOpen) stop?.parentElement?.setAttribute('open', '');
    if (left || top) stop?.scrollTo(left, top);
    if (hasFocus) stop?.focus({ preventScroll: true });
  }
}

/** The name of a key, cut if it is very long. @param {string} bytes */
export function name(bytes) {
  if (!bytes) return h('i', {}, t('(no name)'));
  const text = bytes.length > NAME_BYTES ? `${show(clip(bytes.slice(0, NAME_BYTES)))}…` : show(bytes);
  // A space at either end would be invisible.
  return h('bdi', { class: 'name' }, text.replace(/^\p{Zs}|\p{Zs}(?=\/?$)/gu, (space) => escaped(fromText(space))));
}

/** A button that reports the failure of its action. @param {string} text @param {() => unknown} act */
export function button(text, act, kind = '') {
  const onclick = async () => {
    if (element.classList.contains('busy')) return;
    element.classList.add('busy');
    try {
      await act();
    } catch (error) {
      if (!isAbort(error)) toast(explain(error));
    }
    element.classList.remove('busy');
  };
  /** @type {HTMLButtonElement} */
  const element = h('button', { type: 'button', class: kind, onclick }, text);
  return element;
}

/** A button in a row, whose label names its target. @param {string} text @param {string} target @param {() => unknown} act */
export function rowButton(text, target, act, ariaLabel = `${text} ${target}`) {
  return Object.assign(button(text, act, 'quiet'), { ariaLabel });
}

/** @param {string} label @param {HTMLElement} input */
export const field = (label, input) => h('label', { class: 'field' }, h('span', {}, label), input);

/** @param {Record<string, unknown>} attributes */
export const input = (attributes = {}) => h('input', { autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false', ...attributes });

/** @param {[string, string][]} options values and texts @param {string} [chosen] */
export const select = (options, chosen) => h('select', {}, options.map(([value, text]) => h('option', { value, selected: value === chosen }, text)));

/** A form on one line. @param {() => unknown} submit @param {...Child} children */
export function inline(submit, ...children) {
  const onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    submit();
  };
  return h('form', { class: 'row', onsubmit }, ...children);
}

/** @param {...(Child | Child[])} cells */
export const row = (...cells) => h('tr', {}, cells.map((cell) => h('td', {}, cell)));

/** @param {string} label @param {Child[]} heads @param {HTMLElement[] | HTMLTableSectionElement} rows */
export function table(label, heads, rows) {
  const head = h('tr', {}, heads.map((text) => h(text ? 'th' : 'td', {}, text)));
  const body = Array.isArray(rows) ? h('tbody', {}, rows) : rows;

  // A last column without a heading has actions. A phone keeps them in view by stacking the cells.
  const stacks = heads.at(-1) === '';
  if (stacks) {
    for (const { cells } of body.rows) [...cells].forEach((cell, at) => (cell.dataset.label = head.cells[at]?.textContent ?? ''));
  }
  return h('div', { class: stacks ? 'scroll stacks' : 'scroll', tabindex: 0, role: 'group', 'aria-label': label }, h('table', {}, h('thead', {}, head), body));
}

/** @param {Child} title @param {Child[]} actions @param {...(Child | Child[])} content */
export function card(title, actions, ...content) {
  return h('section', { class: 'card' }, h('div', { class: 'head' }, h('h2', {}, title), h('div', { class: 'row' }, actions)), ...content);
}

/** @param {string} text @param {'' | 'good' | 'warn' | 'bad'} kind */
export const badge = (text, kind = '') => h('span', { class: `badge ${kind}` }, text);

/** @param {string} title @param {...Child} rest */
export const empty = (title, ...rest) => h('div', { class: 'empty' }, h('strong', {}, title), rest.map((part) => part && h('p', {}, part)));

/** @param {...Child} content */
export const note = (...content) => h('p', { class: 'note' }, ...content);

/** @param {...Child} content */
export const warning = (...content) => h('p', { class: 'problem warn' }, h('span', {}, ...content));

/** @param {unknown} error @param {() => unknown} [retry] */
export const failure = (error, retry) => h('div', { class: 'problem bad', role: 'alert' }, h('span', {}, explain(error)), retry && button(t('Try again'), retry));

/**
 * Shortens long lists. The result takes a list's name and items, and returns those to show, and a button for more.
 * @param {() => unknown} redraw
 * @returns {<Item>(id: string, items: Item[]) => [Item[], Child]}
 */
export function pager(redraw, first = 50) {
  /** @type {Map<string, number>} */
  const counts = new Map();
  return (id, items) => {
    const count = counts.get(id) ?? first;
    const text = items.length <= 10 * count ? t('Show all {0}', items.length) : t('Show {0} of {1}', 10 * count, items.length);
    return [items.slice(0, count), items.length > count && h('div', {}, button(text, () => counts.set(id, 10 * count) && redraw()))];
  };
}

/** A list in a dialog, of which every row can be reached. @template Item @param {Item[]} items @param {(item: Item) => Child | Child[]} itemOf */
export function list(items, itemOf) {
  const [rows, end] = [h('ul', { class: 'preview', tabindex: 0 }), h('div')];
  const draw = () => {
    const [shown, more] = limit('', items);
    for (const item of shown.slice(rows.children.length)) rows.append(h('li', {}, itemOf(item)));
    fill(end, more);
  };
  const limit = pager(draw, 100);
  draw();
  return h('div', { class: 'stack' }, rows, end);
}

export const toasts = h('div', { class: 'toasts', role: 'status' });

/** @param {string} text */
export function toast(text) {
  const line = toasts.appendChild(h('p', {}, text));
  setTimeout(() => line.remove(), 6000);
}

/** @param {string} file @param {BlobPart[]} parts */
export function download(file, parts) {
  const href = URL.createObjectURL(new Blob(parts, { type: 'application/octet-stream' }));
  h('a', { href, download: file }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

/** Waits, but not beyond the signal. @param {number} ms @param {AbortSignal} signal @returns {Promise<void>} */
export function sleep(ms, signal) {
  const over = AbortSignal.any([signal, AbortSignal.timeout(ms)]);
  return new Promise((resolve) => (over.aborted ? resolve() : over.addEventListener('abort', () => resolve())));
}
