// An action of the console as a command for a shell.

import { escape, hex, toText } from './bytes.js';
import { button, h, toast } from './dom.js';
import { t } from './i18n.js';
import { session } from './session.js';

/** Longer commands do not fit into one argument. */
const BYTES_MAX = 100_000;

/** One word of a shell. @param {string} bytes */
export function quote(bytes) {
  if (/^[\w@%+=:,./-]+$/.test(bytes)) return bytes;
  const text = toText(bytes);
  if (text !== null && !/\p{C}/u.test(text)) return `'${text.replaceAll("'", "'\\''")}'`;
  return `$'${bytes.replace(/[^ -~]|['\\!]/g, (byte) => `\\x${hex(byte)}`)}'`;
}

/** @param {string} command with its flags @param {...string} args strings of bytes @returns {string | null} null if no shell can pass them */
export function etcdctl(command, ...args) {
  if (args.some((arg) => arg.includes('\0'))) return null;
  const user = session.user ? [`--user=${quote(session.user)}`] : [];
  const dashes = args.some((arg) => arg.startsWith('-')) ? ['--'] : [];
  return ['etcdctl', `--endpoints=${quote(session.endpoint)}`, ...user, command, ...dashes, ...args.map(quote)].join(' ');
}

const base = () => (session.endpoint.includes('://') ? session.endpoint : `http://${session.endpoint}`);

/** @param {string} method @param {object} request */
export function curl(method, request) {
  const token = session.hasUsers ? ' -H "Authorization: $TOKEN"' : '';
  return `curl${token} ${quote(`${base()}/v3/${method}`)} -d ${quote(JSON.stringify(request))}`;
}

/** @param {string} verb @param {string} key @param {string} query */
export const curlV2 = (verb, key, query = '') => `curl -X ${verb} ${quote(`${base()}/v2/keys${escape(key)}${query && `?${query}`}`)}`;

/** A command with a button that copies it. @param {string} line */
export function copyable(line) {
  const code = h('code', {}, line);
  const copy = async () => {
    getSelection()?.selectAllChildren(code);
    // Without TLS, only localhost has the clipboard. The selection serves elsewhere.
    await navigator.clipboard?.writeText(line).then(() => toast(t('Copied')));
  };
  return h('div', { class: 'command' }, code, button(t('Copy'), copy));
}

/** @param {...(string | null)} lines the same action for several programs */
export function commands(...lines) {
  const usable = lines.flatMap((line) => (line && line.length < BYTES_MAX ? [line] : []));
  return usable.length > 0 && h('details', {}, h('summary', {}, t('Equivalent command')), usable.map(copyable));
}
