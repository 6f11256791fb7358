// Recognizes JSON and YAML, and checks JSON. The server checks YAML.

import { t } from './i18n.js';

/** @typedef {'text' | 'json' | 'yaml'} Language */
/** @typedef {{ start: number, end: number, kind: 'key' | 'string' | 'literal' | 'comment' | 'meta' }} Token */
/** @typedef {{ at: number, message: string }} ParseError */
/** @typedef {{ tokens: Token[], error?: ParseError }} Analysis The tokens end at the first error. */

const SPACE = /[ \t\n\r]*/y;
const CHARACTERS = /[ !#-[\]-\uffff]+|\\(?:["\\/bfnrt]|u[\da-fA-F]{4})/y;
const LITERAL = /true|false|null|-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?/y;

/** Accepts what `JSON.parse` does, whose errors lack a position in some browsers. @param {string} text @returns {Analysis} */
export function analyzeJson(text) {
  /** @type {Token[]} */
  const tokens = [];
  /** @type {string[]} */
  const closers = [];
  let at = 0;
  const take = (/** @type {RegExp} */ pattern) => {
    pattern.lastIndex = at;
    const isMatch = pattern.test(text);
    if (isMatch) at = pattern.lastIndex;
    return isMatch;
  };
  const takeSign = (/** @type {string | undefined} */ sign) => take(SPACE) && !!sign && text[at] === sign && !!++at;
  const fail = (/** @type {string} */ message) => {
    throw new SyntaxError(at < text.length ? message : t('The text ends too early.'));
  };
  const scalar = (/** @type {boolean} */ isKey) => {
    take(SPACE);
    const start = at;
    if (!isKey && take(LITERAL)) return tokens.push({ start, end: at, kind: 'literal' });
    if (!take(/"/y)) fail(isKey ? t('Expected a key in double quotes.') : t('Expected a value.'));
    while (take(CHARACTERS));
    if (!take(/"/y)) fail(text[at] === '\n' ? t('This string has no closing quote.') : t('Invalid escape sequence or control character.'));
    return tokens.push({ start, end: at, kind: isKey ? 'key' : 'string' });
  };

  try {
    for (;;) {
      if (closers.at(-1) === '}') {
        scalar(true);
        if (!takeSign(':')) fail(t('Expected a colon.'));
      }
      const closer = (takeSign('{') && '}') || (takeSign('[') && ']');
      if (!closer) {
        scalar(false);
      } else if (!takeSign(closer)) {
        closers.push(closer);
        continue;
      }

      while (takeSign(closers.at(-1))) closers.pop();
      if (!closers.length) break;
      if (!takeSign(',')) fail(t('Expected a comma or {0}', closers[closers.length - 1]));
    }
    if (at < text.length) fail(t('Unexpected text after the value.'));
    return { tokens };
  } catch (error) {
    if (!(error instanceof SyntaxError)) throw error;
    return { tokens, error: { at, message: error.message } };
  }
}

/** Guesses from the key's extension, and then from the beginning of the text. @param {string} key @param {string} text @returns {Language} */
export function languageOf(key, text) {
  if (/\.json$/i.test(key)) return 'json';
  if (/\.ya?ml$/i.test(key)) return 'yaml';
  if (/\.(?:txt|md|properties|ini|toml)$/i.test(key)) return 'text';

  // An INI file and an IPv6 address also begin with a bracket.
  if (/^\s*(?:\{\s*["}]|\[\s*["{])/.test(text) || (/^\s*\[/.test(text) && !analyzeJson(text).error)) return 'json';

  // Almost any sentence is valid YAML, so only a mapping or a sequence counts.
  const [first = '', second] = text.split(/\r?\n/, 200).filter((line) => !/^\s*(?:#|$)/.test(line));
  const isEntry = (/** @type {string} */ line) => /^\s*(?:---|-|["']?[\p{L}\d_./-]+["']?:)(?:\s|$)/u.test(line);
  // One line with two colons is rather a message, such as "error: open: denied".
  const fits = second ? isEntry(second) || /^\s/.test(second) : !/^[^:]*: [^"'[{#]*: /.test(first);
  return isEntry(first) && fits ? 'yaml' : 'text';
}

/** Lines and columns count from 1, and a column is one character. @param {string} text @param {number} at */
export function positionOf(text, at) {
  const lines = text.slice(0, at).split('\n');
  return { line: lines.length, column: [...lines[lines.length - 1]].length + 1 };
}

/** The reverse of `positionOf`, for a position from libyaml, which knows more line breaks. @param {string} text @param {{ line: number, column: number }} position */
export function offsetOf(text, { line, column }) {
  const lines = text.split(/[\n\x85\u2028\u2029]/, line);
  const start = lines.slice(0, line - 1).reduce((sum, one) => sum + one.length + 1, 0);
  return Math.min(text.length, start + [...(lines[line - 1] ?? '')].slice(0, column - 1).join('').length);
}
