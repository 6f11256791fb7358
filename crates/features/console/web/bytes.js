// Keys and values are strings of bytes: one character from 0 to 255 for each. This converts them.

const strict = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });
/** One character of UTF-8 in a string of bytes, or one stray byte. */
const CHARACTER = /[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[^]/g;
/** Characters that would hide, or turn the direction of their neighbours. */
const HIDDEN = /[\p{C}\p{Zl}\p{Zp}]/u;

/** @param {string} bytes */
export function toArray(bytes) {
  const array = new Uint8Array(bytes.length);
  for (let at = 0; at < bytes.length; at++) array[at] = bytes.charCodeAt(at);
  return array;
}

/** @param {string} text */
export const fromText = (text) => fromArray(new TextEncoder().encode(text));

/** @param {Uint8Array} array */
export function fromArray(array) {
  let bytes = '';
  for (let at = 0; at < array.length; at += 8192) bytes += String.fromCharCode(...array.subarray(at, at + 8192));
  return bytes;
}

/** @param {string} bytes @returns {string | null} null if they are no UTF-8 */
export function toText(bytes) {
  try {
    return strict.decode(toArray(bytes));
  } catch {
    return null;
  }
}

/** @param {string} byte */
export const hex = (byte) => byte.charCodeAt(0).toString(16).padStart(2, '0');

/** @param {string} bytes */
export const escaped = (bytes) => bytes.replace(/[^]/g, (byte) => `\\x${hex(byte)}`);

/** A name as people see and type it: what is not visible text becomes `\xNN`. @param {string} bytes */
export function show(bytes) {
  return bytes.replace(CHARACTER, (character) => {
    if (character === '\\') return '\\\\';
    const text = character >= ' ' && character <= '~' ? character : toText(character);
    return text === null || HIDDEN.test(text) ? escaped(character) : text;
  });
}

/** Drops the parts of characters that a cut has left at both ends. @param {string} bytes */
export const clip = (bytes) => bytes.replace(/^[\x80-\xbf]{1,3}|(?:[\xc2-\xdf]|[\xe0-\xef][\x80-\xbf]?|[\xf0-\xf4][\x80-\xbf]{0,2})$/g, '');

/** A part of a value, on one line. Show it with `show`. @param {string} bytes cut anywhere */
export const excerpt = (bytes) => clip(bytes).replace(/[\t\n\r]+/g, ' ');

/** The reverse of `show`. @param {string} text */
export function typed(text) {
  return fromText(text).replace(/\\(\\|x[0-9a-f]{2})/gi, (_, code) => (code === '\\' ? code : String.fromCharCode(parseInt(code.slice(1), 16))));
}

/** For a URL. @param {string} bytes */
export const escape = (bytes) => bytes.replace(/[^\w./~-]/g, (byte) => `%${hex(byte)}`);

/** @param {string} text */
export const unescape = (text) => fromText(text).replace(/%([0-9a-f]{2})/gi, (_, code) => String.fromCharCode(parseInt(code, 16)));

/** The range of all keys with a prefix. The end `\0` means that there is none. @param {string} prefix */
export function rangeOf(prefix) {
  const head = prefix.replace(/\xff+$/, '');
  const end = head && head.slice(0, -1) + String.fromCharCode(head.charCodeAt(head.length - 1) + 1);
  return { key: prefix || '\0', end: end || '\0' };
}
