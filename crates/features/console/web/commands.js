// An action of the console as a command for a shell.

import { get } from './api.js';
import { escape, fromText, hex, toText } from './bytes.js';
import { button, fill, h, note, toast } from './dom.js';
import { t } from './i18n.js';
import { session } from './session.js';

/** Longer commands do not fit into one argument. */
const BYTES_MAX = 100_000;
const TOKEN_HEADER = '-H "Authorization: $TOKEN"';

/** One word of a shell. @param {string} bytes */
export function quote(bytes) {
  if (/^[\w@%+=:,./-]+$/.test(bytes)) return bytes;
  const text = toText(bytes);
  if (text !== null && !/\p{C}/u.test(text)) return `'${text.replaceAll("'", "'\\''")}'`;
  return `$'${bytes.replace(/[^ -~]|['\\!]/g, (byte) => `\\x${hex(byte)}`)}'`;
}

/** The flags that etcdctl and curl share, with their quoted paths. */
function tlsFiles() {
  const { cacert, cert, key } = session.tls ?? {};
  return Object.entries({ cacert, cert, key }).flatMap(([flag, path]) => (path ? [[`--${flag}`, quote(fromText(path))]] : []));
}

/** The flags with which etcdctl and quorate connect as this session does. */
export function connection(endpoint = session.endpoint) {
  return [
    `--endpoints=${quote(endpoint)}`,
    ...tlsFiles().map((flag) => flag.join('=')),
    session.tls?.isInsecure && '--insecure-skip-tls-verify',
    session.hasPassword && `--user=${quote(fromText(session.user))}`,
  ].filter(Boolean).join(' ');
}

/** @param {string} start @param {string[]} args strings of bytes @returns {string | null} null if no shell can pass them */
function withArguments(start, args) {
  if (args.some((arg) => arg.includes('\0'))) return null;
  const dashes = args.some((arg) => arg.startsWith('-')) ? ['--'] : [];
  return [start, ...dashes, ...args.map(quote)].join(' ');
}

/** @param {string} command with its flags @param {...string} args */
export const etcdctl = (command, ...args) => withArguments(`etcdctl ${connection()} ${command}`, args);

/** @param {string} command with its flags @param {...string} args */
export const quorate = (command, ...args) => withArguments(`quorate ${command} ${connection()}`, args);

/** @param {string} path */
function curlTo(path, endpoint = session.endpoint) {
  const base = endpoint.includes('://') ? endpoint : `${session.tls ? 'https' : 'http'}://${endpoint}`;
  return ['curl', ...tlsFiles().flat(), ...(session.tls?.isInsecure ? ['--insecure'] : []), quote(base + path)].join(' ');
}

/** @param {string} method @param {object} request @returns {string | null} null if the JSON gateway would reject this session */
export function curl(method, request, endpoint = session.endpoint) {
  // With authentication, only a cluster from `quorate init` accepts a user's certificate there.
  const isAccepted = !session.hasUsers || (session.tls?.cert ? session.isManaged : session.hasPassword);
  return isAccepted ? `${curlTo(`/v3/${method}`, endpoint)}${session.hasPassword ? ` ${TOKEN_HEADER}` : ''} -d ${quote(fromText(JSON.stringify(request)))}` : null;
}

/** Asks for the password, and sets `TOKEN`. The password appears in no process's arguments. */
function curlLogin() {
  const password = String.raw`"$(IFS= read -rs p; printf %s "$p" | sed 's/["\\]/\\&/g')"`;
  const request = `printf '{"name":%s,"password":"%s"}' ${quote(fromText(JSON.stringify(session.user)))} ${password}`;
  return `printf 'Password: '; TOKEN=$(${request} | ${curlTo('/v3/auth/authenticate')} -fsS -d @- | sed 's/.*"token":"//; s/".*//')`;
}

/** @param {string} verb @param {string} key @param {string} query */
export const curlV2 = (verb, key, query = '') => `${curlTo(`/v2/keys${escape(key)}${query && `?${query}`}`)} -X ${verb}`;

/** The flag for backups in a directory, after a space. A bucket gets none, because `--from` disables the installed member's credentials. @param {AbortSignal} signal */
export async function backupsFlag(signal) {
  /** @type {import('./health.js').Overview | null} */
  const overview = await get('overview', signal).catch(() => null);
  const url = overview?.members.find(({ id }) => id === overview.self)?.report?.backups?.url;
  return url?.startsWith('file://') ? ` --from=${quote(fromText(url))}` : '';
}

export const backupsNote = () => note(t('Run this on a member. Unless that is an installed service, backups in a bucket also need --from URL and credentials.'));

/** Names the files whose location the page cannot know. */
export function connectionNote() {
  return !session.isStandalone && session.tls && note(t('Run this in the directory that has {0}, or adjust the paths.', tlsFiles().map(([, path]) => path).join(', ')));
}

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
  const withLogin = (/** @type {string} */ line) => [...(line.includes(TOKEN_HEADER) ? [note(t('For curl, sign in first:')), copyable(curlLogin())] : []), copyable(line)];
  return usable.length > 0 && h('details', {}, h('summary', {}, t('Equivalent command')), usable.flatMap(withLogin), connectionNote());
}

/** A flag of an equivalent command, after a space. @param {string} name @param {string} value @param {string} usual needs no flag */
export const flag = (name, value, usual = '') => (value === usual ? '' : ` --${name}=${quote(fromText(value))}`);

/**
 * Fields, and below them the equivalent commands for their values.
 * @param {import('./dom.js').Child[]} fields @param {() => string | null | (string | null)[]} linesOf
 * @param {(...lines: (string | null)[]) => import('./dom.js').Child | import('./dom.js').Child[]} draw
 */
export function withCommand(fields, linesOf, draw = commands) {
  const command = h('div');
  const oninput = () => fill(command, draw(...[linesOf()].flat()));
  oninput();
  return [h('div', { class: 'stack', oninput }, fields), command];
}
