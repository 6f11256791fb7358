// Who uses the console, and what this user may do.

import { FOREVER, credentials, get, post, send, v3 } from './api.js';
import { ask } from './dialog.js';
import { field, input, note, sleep, warning } from './dom.js';
import { NO_QUORUM, isRefusal } from './errors.js';
import { t } from './i18n.js';
import { judge, permissionsOf } from './permissions.js';

const EVERY_MS = 3000;
const ROLES_EVERY_MS = 30_000;

export const session = {
  hasUsers: false,
  /** The last user who has acted. Empty if it is not known. */
  user: '',
  /** Whether calls fail until a sign-in. */
  needsUser: false,
  isRoot: true,
  /** @type {import('./permissions.js').Permission[]} */
  permissions: permissionsOf('root'),
  /** Without a quorum, every page may show old data. */
  hasQuorum: true,
  /** Whether `quorate console` serves the page. */
  isStandalone: false,
  endpoint: location.origin,
  /** Whether `quorate init` created the cluster. */
  isManaged: false,
  /** Whether the user has signed in with a password, on the page or on the command line. */
  hasPassword: false,
  /** Whether this user may search the member's backups. */
  hasBackupHistory: false,
  /** The files for equivalent commands. @type {{ cacert?: string, cert?: string, key?: string, isInsecure?: boolean } | null} */
  tls: null,
  /** The page is about to be loaded again, and must keep nothing of this user. */
  isOver: false,
};

/** @param {import('./permissions.js').Kind} kind @param {string} key */
export const may = (kind, key, isPrefix = false) => judge(session.permissions, kind, key, isPrefix).lacking === null;

/** @param {string} name @param {AbortSignal} [signal] */
export async function rolesOf(name, signal) {
  /** @type {string[]} */
  const roles = (await v3('auth/user/get', { name }, signal)).roles ?? [];
  const of = async (/** @type {string} */ role) => permissionsOf(role, role === 'root' ? [] : (await v3('auth/role/get', { role }, signal)).perm);
  return { roles, permissions: (await Promise.all(roles.map(of))).flat() };
}

/**
 * This tab's sign-in. A token stays in the storage of its tab, which a duplicate copies. All tabs share
 * the mark of the last sign-out, and a sign-in lasts only while that mark stays.
 * @returns {{ user: string, token: string } | undefined}
 */
export function signedIn() {
  const saved = JSON.parse(sessionStorage.getItem('signIn') ?? 'null');
  return saved && saved.after === localStorage.getItem('signOut') ? saved : undefined;
}

/** @returns {Promise<never>} so that no call continues as another user */
function startOver() {
  session.isOver = true;
  document.body.replaceChildren();
  location.reload();
  return new Promise(() => {});
}

function dropSignIn() {
  sessionStorage.clear();
  startOver();
}

export function signOut() {
  localStorage.setItem('signOut', `${Date.now()} ${Math.random()}`);
  dropSignIn();
}

/** @type {Promise<boolean> | null} */
let signingIn = null;
/** After Cancel, only the user's own actions bring the prompt back. */
let isDeclined = false;

export function signIn() {
  const name = input({ required: true, autocomplete: 'username', value: session.user });
  const password = input({ type: 'password', autocomplete: 'current-password' });
  const noQuorum = t('The cluster has no quorum, so it cannot check passwords. Start or reconnect the other members. "quorate status" on a member names them.');
  const act = async () => {
    const { token } = await post('v3/auth/authenticate', { name: name.value, password: password.value }, FOREVER)
      .catch((error) => Promise.reject(isRefusal(error, NO_QUORUM) ? new Error(`${noQuorum} (${error.message})`) : error));
    sessionStorage.setItem('signIn', JSON.stringify({ user: name.value, token, after: localStorage.getItem('signOut') }));
    await refresh();
  };
  const why = session.user ? t('Your session has expired. Sign in again to continue.') : t('Authentication is enabled. Sign in to continue.');
  const content = [session.hasQuorum ? note(why) : warning(noQuorum), field(t('User'), name), field(t('Password'), password)];
  signingIn ??= ask({ title: t('Sign in'), content, action: t('Sign in'), act }).then((isDone) => {
    signingIn = null;
    isDeclined = !isDone;
    return isDone;
  });
  return signingIn;
}

/** Exchanges the link of `quorate console` for a secret. */
async function enter() {
  const [, link] = /^#enter=(\w+)$/.exec(location.hash) ?? [];
  if (!link) return;
  history.replaceState(null, '', '#/cluster');
  const answer = await send('enter', { method: 'POST', headers: { 'X-Quorate-Console': link }, signal: FOREVER }).catch(() => null);
  if (answer?.response.ok) localStorage.setItem('secret', answer.body.secret);
}

/** A page cannot know the files behind the browser's certificates, so it assumes those of `quorate cert issue`. @param {boolean} hasCertificate */
function usualFiles(hasCertificate) {
  if (location.protocol !== 'https:') return null;
  return hasCertificate ? { cacert: 'ca.crt', cert: 'client.crt', key: 'client.key' } : { cacert: 'ca.crt' };
}

/** The time at which the roles were read. In etcd, each such read is an entry of the Raft log. */
let rolesAt = 0;
let onchange = () => {};

/** Asks the server who is acting. @returns {Promise<void>} */
async function refresh() {
  const own = signedIn();
  const told = await get('session', FOREVER);
  const needsUser = told.hasUsers && told.user === null;
  const user = needsUser ? session.user : (own?.user ?? told.user ?? '');
  // Without a quorum, roles cannot be listed. Then everything is offered, and the server decides.
  const roles = told.hasUsers && !needsUser && told.hasQuorum && user && Date.now() - rolesAt > ROLES_EVERY_MS ? await rolesOf(user, FOREVER).catch(() => null) : null;

  if (own?.token !== signedIn()?.token) return refresh();
  if (own && (!told.hasUsers || needsUser)) {
    sessionStorage.clear();
    return refresh();
  }
  if (session.user && user !== session.user) return startOver();

  if (roles) {
    rolesAt = Date.now();
    Object.assign(session, { isRoot: roles.roles.includes('root'), permissions: roles.permissions });
  }
  Object.assign(session, {
    hasUsers: told.hasUsers,
    user,
    needsUser,
    hasQuorum: told.hasQuorum,
    isStandalone: !!told.endpoints,
    endpoint: told.endpoints?.[0] ?? location.origin,
    isManaged: !!told.isManaged,
    hasPassword: told.hasUsers && (!!own || !!told.hasPassword),
    hasBackupHistory: !!told.hasBackupHistory,
    tls: told.endpoints ? told.tls : usualFiles(told.hasCertificate),
  });
  onchange();
}

/** Keeps `session` up to date from now on. @param {() => void} listener called whenever it may have changed */
export async function begin(listener) {
  credentials.token = () => signedIn()?.token;
  addEventListener('storage', ({ key }) => key === 'signOut' && sessionStorage.length > 0 && dropSignIn());
  await enter();
  await refresh();
  if (session.needsUser && !(await signIn())) throw new Error(t('You must sign in to use the console.'));

  credentials.renew = async (isChange) => (isChange || !isDeclined) && signIn();
  onchange = listener;
  onchange();
  (async () => {
    // The view reports a server that does not respond.
    for (;;) await sleep(EVERY_MS, FOREVER).then(() => (document.hidden ? undefined : refresh())).catch(() => {});
  })();
}
