// Forms in front of the page, and confirmations.

import { button, failure, fill, h, warning } from './dom.js';
import { isAbort } from './errors.js';
import { t } from './i18n.js';

/** @typedef {import('./dom.js').Child} Child */

/**
 * After a failure the form stays open, with all that was typed. If `act` returns `false`, it stays open too.
 * @param {{ title: string, content: (Child | Child[])[], action?: string, isDangerous?: boolean, act?: (signal: AbortSignal) => unknown }} form
 * @returns {Promise<boolean>} whether the action was done
 */
export function ask({ title, content, action, isDangerous, act }) {
  const [problem, ended] = [h('div'), new AbortController()];
  const submit = h('button', { class: isDangerous ? 'danger' : 'primary' }, action);
  let acting = Promise.resolve(false);
  const onsubmit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    if (!action || submit.disabled) return;
    submit.disabled = true;
    fill(problem);
    acting = (async () => (await act?.(ended.signal)) !== false)().catch((error) => {
      fill(problem, !isAbort(error) && failure(error));
      return false;
    });
    if (await acting) dialog.close();
    submit.disabled = false;
  };
  const onkeydown = (/** @type {KeyboardEvent} */ event) => {
    if (event.key !== 'Enter' || !(event.ctrlKey || event.metaKey)) return;
    event.preventDefault();
    form.requestSubmit();
  };

  const buttons = h('div', { class: 'row end' }, button(action ? t('Cancel') : t('Close'), () => dialog.close()), action && submit);
  /** @type {HTMLFormElement} */
  const form = h('form', { onsubmit, onkeydown }, h('h2', {}, title), ...content, problem, buttons);
  /** @type {HTMLDialogElement} */
  const dialog = h('dialog', { 'aria-label': title }, form);
  document.body.appendChild(dialog).showModal();
  addEventListener('hashchange', () => dialog.close(), { signal: ended.signal });
  return new Promise((resolve) => dialog.addEventListener('close', () => {
    ended.abort();
    dialog.remove();
    // A call in progress cannot be undone, so its outcome counts.
    resolve(acting);
  }));
}

/**
 * Asks before a change whose effect depends on the cluster. It reads the facts when it opens, and again
 * before it acts. If their JSON differs, it shows the new ones and asks again. `act` should make the
 * change conditional on the facts where the API allows that, and return `false` if the condition fails.
 * @template Facts
 * @param {{ title: string, action?: string, isDangerous?: boolean, read: () => Promise<Facts>, describe: (facts: Facts) => Child | Child[],
 *   fields?: (Child | Child[])[], act: (facts: Facts, signal: AbortSignal) => unknown }} form `read` throws if the change has become impossible
 */
export async function confirm({ title, action = title, isDangerous, read, describe, fields = [], act }) {
  let facts = await read();
  const effect = h('div', { class: 'stack' }, describe(facts));
  const checkAndAct = async (/** @type {AbortSignal} */ signal) => {
    const now = await read();
    signal.throwIfAborted();
    const isSame = JSON.stringify(now) === JSON.stringify(facts);
    if (isSame && (await act(now, signal)) !== false) return;
    facts = isSame ? await read() : now;
    fill(effect, describe(facts));
    throw new Error(t('Nothing was done, because the situation has changed. Review it, and confirm again.'));
  };
  return ask({ title, content: [effect, ...fields], action, isDangerous, act: checkAndAct });
}

/** Shows the warnings of a change, if it has any. @param {string[]} warnings */
export const report = (warnings, title = t('Done')) => warnings.length > 0 && ask({ title, content: warnings.map((text) => warning(text)) });
