// Colors and indents YAML line by line. This is no parser: the server checks the syntax and the result.

/** @typedef {import('./syntax.js').Token} Token */

const STEP = 2;
const LINE = /^( *)((?:-(?: +|$))*)((?:"[^"]*"|'[^']*'|[^\s"'#[{|>][^#]*?):(?= |$))?( *)(.*)$/s;
const QUOTE_OR_COMMENT = /"[^"]*"|'[^']*'|(?<!\S)#/g;
const MARKER = /^(?:%|(?:---|\.\.\.)(?!\S))/;
const BLOCK_HEADER = /^(?:[&!]\S* +)*[|>][-+\d]*$/;
const LITERAL = /^(?:true|false|null|~|[-+]?\d+(?:\.\d+)?)$/i;

/** The parts of each line. `isText` marks the lines of a scalar after `|` or `>`. @param {string} text */
function* linesOf(text) {
  let textColumn = Infinity;
  for (const line of text.split('\n')) {
    const [, { length: indent }, dashes, key = '', gap, rest] = LINE.exec(line) ?? [];
    const commentAt = [...rest.matchAll(QUOTE_OR_COMMENT)].find(([found]) => found === '#')?.index ?? rest.length;
    const value = rest.slice(0, commentAt).trimEnd();
    const isText = textColumn < Infinity && (indent >= textColumn || indent === line.length);
    const isHeader = !isText && BLOCK_HEADER.test(value);
    const parent = key ? indent + dashes.length : indent + dashes.lastIndexOf('-');
    if (!isText) textColumn = isHeader ? parent + 1 : Infinity;
    yield { line, indent, dashes, key, gap, rest, value, comment: rest.slice(commentAt), isText, isHeader };
  }
}

/** @param {string} text @returns {Token[]} */
export function colorYaml(text) {
  /** @type {Token[]} */
  const tokens = [];
  let at = 0;
  /** @type {(start: number, part: string, kind: Token['kind']) => unknown} */
  const add = (start, part, kind) => part && tokens.push({ start: at + start, end: at + start + part.length, kind });

  for (const { line, indent, dashes, key, rest, value, comment, isText, isHeader } of linesOf(text)) {
    if (isText || MARKER.test(line)) {
      add(0, line, isText ? 'string' : 'meta');
    } else {
      add(indent + dashes.length, key.slice(0, -1), 'key');
      add(line.length - rest.length, value, isHeader || /^[&*!]/.test(value) ? 'meta' : LITERAL.test(value) ? 'literal' : 'string');
      add(line.length - comment.length, comment, 'comment');
    }
    at += line.length + 1;
  }
  return tokens;
}

/** Indents by two spaces, and changes nothing but blanks. That can change the meaning of unusual YAML. @param {string} text */
export function indentYaml(text) {
  /** The open collections, with their columns before formatting. @type {{ column: number, isList: boolean }[]} */
  const open = [];
  /** The new column of an entry. A list may be in the column of its key. @param {number} column @param {boolean} isList */
  const place = (column, isList) => {
    const depth = open.findLastIndex((one) => one.column < column || (one.column === column && isList && !one.isList)) + 1;
    open.splice(depth, Infinity, { column, isList });
    return STEP * depth;
  };
  /** @type {string[]} */
  const lines = [];
  /** The indented comments that move with the next entry. @type {number[]} */
  const comments = [];
  /** The distance by which a scalar's lines move. Without a number in its header, its first line decides. @type {number | undefined} */
  let shift;

  for (const { line, indent, dashes, key, gap, rest, value, isText } of linesOf(text)) {
    if (isText) {
      if (indent < line.length) shift ??= STEP * open.length - indent;
      lines.push(line && ' '.repeat(Math.max(0, indent + (shift ?? -indent))) + line.slice(indent));
    } else if (MARKER.test(line)) {
      open.length = 0;
      lines.push(line);
    } else if (!dashes && !key && !value) {
      if (indent && rest) comments.push(lines.length);
      lines.push(line);
    } else {
      const columns = [...dashes.matchAll(/-/g)].map(({ index }) => place(indent + index, true));
      if (key || !dashes) columns.push(place(indent + dashes.length, false));
      const margin = ' '.repeat(columns[0]);
      for (const at of comments.splice(0)) lines[at] = margin + lines[at].trimStart();
      lines.push(margin + dashes.replace(/ +/g, ' ') + key + (value ? gap.slice(0, 1) : gap) + rest);
      shift = /\d[-+]?$/.test(value) ? STEP * (open.length - 1) - open[open.length - 1].column : undefined;
    }
  }
  return lines.join('\n');
}
