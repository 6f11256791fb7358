// The editor of values: a transparent text area above a highlighted copy of its text.

import { post } from './api.js';
import { button, fill, h, note, select } from './dom.js';
import { explain } from './errors.js';
import { formatJson } from './formats.js';
import { t } from './i18n.js';
import { analyzeJson, languageOf, offsetOf, positionOf } from './syntax.js';
import { colorYaml, indentYaml } from './yaml.js';

/** @typedef {import('./syntax.js').Language} Language */
/** A syntax error has a position. Without one, the text was not checked. @typedef {{ text: string, at?: number }} Problem */

/** Longer texts have no colors, and are checked only when typing pauses. */
const HIGHLIGHTED_MAX = 50_000;
/** Longer texts are not checked. This is above the default request limit. */
const CHECKED_MAX = 2_000_000;
const PAUSE_MS = 400;

/** @param {string} text @param {string} language only `json` and `yaml` have colors @param {number} [errorAt] */
export function highlight(text, language, errorAt = Infinity) {
  if (text.length > HIGHLIGHTED_MAX || (language !== 'json' && language !== 'yaml')) return text;
  const parts = new DocumentFragment();
  let at = 0;
  const add = (/** @type {number} */ start, /** @type {number} */ end, /** @type {string} */ kind) => {
    parts.append(text.slice(at, start), h('span', { class: `syntax-${kind}` }, text.slice(start, end)));
    at = end;
  };

  const tokens = language === 'json' ? analyzeJson(text).tokens : colorYaml(text);
  for (const { start, end, kind } of tokens) if (end <= errorAt) add(start, end, kind);
  if (errorAt <= text.length) {
    const [character = ''] = text.slice(errorAt, errorAt + 2);
    add(errorAt, errorAt + character.length, 'error');
  }
  parts.append(text.slice(at));
  return parts;
}

/** The last request about YAML. An editor has at most a check and a formatting in line. @type {Promise<unknown>} */
let asked = Promise.resolve();

/**
 * Asks the server's parser, one request at a time.
 * @param {{ text: string, original?: string }} request
 * @returns {Promise<{ error: { line: number, column: number, message: string } | null, isSame: boolean | null }>}
 */
function askYaml(request) {
  const answer = asked.then(() => post('yaml', request));
  asked = answer.catch(() => {});
  return answer;
}

/** @param {string} text @param {Language} language @returns {Promise<Problem | undefined>} */
async function problemOf(text, language) {
  const invalid = (/** @type {number} */ at, /** @type {string} */ message) => {
    const { line, column } = positionOf(text, at);
    return { at, text: t('Invalid {0} at line {1}, column {2}. {3}', language.toUpperCase(), String(line), String(column), message) };
  };
  const unchecked = (/** @type {string} */ why) => ({ text: t('The syntax of this value was not checked. {0}', why) });

  if (language === 'text') return undefined;
  if (text.length > CHECKED_MAX) return unchecked(t('It is too large.'));
  if (language === 'json') {
    const { error } = analyzeJson(text);
    return error && invalid(error.at, error.message);
  }
  try {
    const { error } = await askYaml({ text });
    return error ? invalid(offsetOf(text, error), `${error.message.replace(/^./, (first) => first.toUpperCase())}.`) : undefined;
  } catch (error) {
    return unchecked(explain(error));
  }
}

/** @param {string} original @param {Language} language @returns {Promise<string | null>} null unless the result has the same meaning */
async function format(original, language) {
  if (original.length > CHECKED_MAX) return null;
  if (language === 'json') return formatJson(original);
  const text = indentYaml(original);
  return (await askYaml({ text, original })).isSame ? text : null;
}

/**
 * `check` gives the syntax error of the present text, or says that it could not be checked. It never rejects.
 * @param {{ text: string, stored?: string, isEscaped?: boolean, key: () => string, onchange: (text: string) => unknown }} options
 *   The `stored` text decides the language, so that an edit cannot end the checks by breaking the first line.
 */
export function editor({ text, stored = '', isEscaped = false, key, onchange }) {
  const area = h('textarea', { rows: 12, spellcheck: 'false', autocapitalize: 'off', 'aria-label': t('Value') });
  const copy = h('pre', { 'aria-hidden': 'true' });
  const status = h('div', { role: 'status' });
  const languages = select([['text', t('Text')], ['json', 'JSON'], ['yaml', 'YAML']], isEscaped ? 'text' : languageOf(key(), stored));
  let isDecided = isEscaped || languages.value !== 'text';
  let unformatted = '';
  let timer = 0;
  /** The last check. @type {{ value: string, language: Language, problem?: Problem } | undefined} */
  let checked;
  /** @type {Promise<string | undefined> | undefined} */
  let checking;

  const language = () => {
    if (!isDecided) languages.value = languageOf(key(), area.value);
    return /** @type {Language} */ (languages.value);
  };
  const isChecked = () => checked?.value === area.value && checked.language === language();

  const locate = button(t('Go to error'), () => {
    const at = checked?.problem?.at ?? 0;
    area.setSelectionRange(at, at);
    area.focus();
    copy.querySelector('.syntax-error')?.scrollIntoView({ block: 'nearest' });
  });

  const draw = () => {
    const problem = isChecked() ? checked?.problem : undefined;
    const isInvalid = problem?.at !== undefined;
    const shown = language();
    copy.hidden = shown === 'text' || area.value.length > HIGHLIGHTED_MAX;
    // Unlike a text area, the copy would not show a last line that is empty.
    fill(copy, !copy.hidden && [highlight(area.value, shown, problem?.at), '\n']);
    formatter.hidden = shown === 'text' || isInvalid;
    fill(status, problem && h('div', { class: 'problem warn' }, h('span', {}, problem.text), isInvalid && locate));
  };

  const checkNewest = async () => {
    // A check that has failed is tried again.
    if (checked?.problem && checked.problem.at === undefined) checked = undefined;
    while (!isChecked()) {
      const subject = { value: area.value, language: language() };
      checked = { ...subject, problem: await problemOf(subject.value, subject.language) };
      draw();
    }
    return checked?.problem?.text;
  };
  const check = () => (checking ??= checkNewest().finally(() => (checking = undefined)));

  const changed = () => {
    undo.hidden = true;
    onchange(area.value);
    draw();
    clearTimeout(timer);
    if (language() === 'yaml' || area.value.length > HIGHLIGHTED_MAX) timer = setTimeout(() => area.isConnected && check(), PAUSE_MS);
    else check();
  };
  const replace = (/** @type {string} */ value) => {
    area.value = value;
    area.setSelectionRange(0, 0);
    area.focus();
    changed();
  };

  // Setting the text clears the browser's own undo history.
  const undo = button(t('Undo formatting'), () => replace(unformatted), 'quiet');
  const formatter = button(t('Reformat'), async () => {
    const original = area.value;
    if (await check()) return;
    const formatted = await format(original, language());
    // Meanwhile the user may have typed, or left the editor.
    if (area.value !== original || !area.isConnected || formatted === original) return;
    if (formatted === null) return fill(status, note(t('This value cannot be formatted safely, and was left unchanged.')));
    unformatted = original;
    replace(formatted);
    undo.hidden = false;
  }, 'quiet');

  languages.ariaLabel = t('Syntax');
  languages.addEventListener('change', () => {
    isDecided = true;
    draw();
    check();
  });
  area.addEventListener('input', changed);
  area.value = text;
  undo.hidden = true;
  draw();
  check();

  const tools = isEscaped ? note(t('This value is not plain text. \\xNN represents a byte, and \\\\ a backslash.')) : h('div', { class: 'row' }, languages, formatter, undo);
  return { area, check, element: h('div', { class: 'stack editor' }, tools, h('div', { class: 'frame' }, h('div', { class: 'layers' }, copy, area)), status) };
}
