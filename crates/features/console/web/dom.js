// The building blocks of all views. Text only ever becomes text nodes.

import { show } from './bytes.js';
import { t } from './i18n.js';

/** @typedef {Node | string | false | null | undefined} Child */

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

/** Replaces the content, and keeps the focus and the scrolling. @param {HTMLElement} element @param {Child[]} content */
export function update(element, content) {
  const stops = () => [...element.querySelectorAll('a, button, .scroll')];
  const before = stops().map((stop) => ({ hasFocus: stop === document.activeElement, left: stop.scrollLeft, label: stop.ariaLabel ?? stop.textContent }));
  fill(element, content);
  stops().forEach((stop, at) => {
    if (before[at]?.label !== (stop.ariaLabel ?? stop.textContent)) return;
    stop.scrollLeft = before[at].left;
    if (before[at].hasFocus) /** @type {HTMLElement} */ (stop).focus({ preventScroll: true });
  });
}

/** The name of a key, cut if it is very long. @param {string} bytes */
export function name(bytes) {
  if (!bytes) return h('i', {}, t('(no name)'));
  return h('bdi', { class: 'name' }, show(bytes.slice(0, 600)) + (bytes.length > 600 ? '…' : ''));
}

/** A button that reports the failure of its action. @param {string} text @param {() => unknown} act */
export function button(text, act, kind = '') {
  let isBusy = false;
  const onclick = async () => {
    if (isBusy) return;
    isBusy = true;
    try {
      await act();
    } catch (error) {
      if (!isAbort(error)) toast(explain(error));
    }
    isBusy = false;
  };
  return h('button', { type: 'button', class: kind, onclick }, text);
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

/** @param {unknown} error */
export const isAbort = (error) => error instanceof DOMException && error.name === 'AbortError';

/** What has happened, and what to do. @param {unknown} error */
export function explain(error) {
  const text = error instanceof Error ? error.message : String(error);
  if (text.includes('has been compacted')) return t('This revision has been compacted. Choose a later one.');
  if (text.includes('future revision')) return t('The cluster has not reached this revision.');
  if (text.includes('permission denied')) return t('Permission denied. See the Access page for details.');
  if (/too large|larger than max/.test(text)) return t('The request exceeds the size limit (--max-request-bytes).');
  if (/no leader|timed out/.test(text)) return t('The request timed out. See the Cluster page for the cause. ({0})', text);
  return text;
}

/** @param {unknown} error @param {() => unknown} [retry] */
export const failure = (error, retry) => h('div', { class: 'problem bad', role: 'alert' }, h('span', {}, explain(error)), retry && button(t('Try again'), retry));

/** Fills an element when its content has arrived. @param {HTMLElement} element @param {() => Promise<Child | Child[]>} make */
export async function load(element, make) {
  element.setAttribute('aria-busy', 'true');
  try {
    fill(element, await make());
  } catch (error) {
    if (!isAbort(error)) fill(element, failure(error, () => load(element, make)));
  }
  element.removeAttribute('aria-busy');
}

export const toasts = h('div', { class: 'toasts', role: 'status' });

/** @param {string} text */
export function toast(text) {
  const line = toasts.appendChild(h('p', {}, text));
  setTimeout(() => line.remove(), 6000);
}

/**
 * A form in front of the page. After a failure it stays open, with all that was typed.
 * @param {{ title: string, content: (Child | Child[])[], action?: string, isDangerous?: boolean, act?: (signal: AbortSignal) => unknown }} form
 * @returns {Promise<boolean>} whether the action was done
 */
export function ask({ title, content, action, isDangerous, act }) {
  const [problem, ended] = [h('div'), new AbortController()];
  const submit = h('button', { class: isDangerous ? 'danger' : 'primary' }, action);
  /** @type {Promise<unknown>} */
  let acting = Promise.resolve();
  let wasStarted = false;
  const onsubmit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    submit.disabled = wasStarted = true;
    try {
      await (acting = (async () => act?.(ended.signal))());
      dialog.close();
    } catch (error) {
      fill(problem, !isAbort(error) && failure(error));
    }
    submit.disabled = false;
  };
  const buttons = h('div', { class: 'row end' }, button(action ? t('Cancel') : t('Close'), () => dialog.close()), action && submit);
  /** @type {HTMLDialogElement} */
  const dialog = h('dialog', { 'aria-label': title }, h('form', { onsubmit }, h('h2', {}, title), ...content, problem, buttons));
  document.body.appendChild(dialog).showModal();
  addEventListener('hashchange', () => dialog.close(), { signal: ended.signal });
  return new Promise((resolve) => dialog.addEventListener('close', () => {
    ended.abort();
    dialog.remove();
    // A call that is under way can't be taken back, so its outcome counts.
    acting.then(() => resolve(wasStarted), () => resolve(false));
  }));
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
