// Users, roles and permissions, and why something is allowed or denied.

import { keysOf, post, v3 } from '../api.js';
import { fromText, typed } from '../bytes.js';
import { commands, curl, etcdctl, withCommand } from '../commands.js';
import { ask, confirm } from '../dialog.js';
import { badge, button, card, empty, failure, field, fill, h, inline, input, list, name, note, pager, row, rowButton, select, table, warning } from '../dom.js';
import { explain, isRefusal } from '../errors.js';
import { t } from '../i18n.js';
import { load } from '../load.js';
import { judge, permissionsOf, prefixOf } from '../permissions.js';
import { session } from '../session.js';
import { INTERNAL_ROLE, certificateBadge, certificatesCard, hasEnded, listCertificates } from './certificates.js';

/**
 * @typedef {import('../dom.js').Child} Child
 * @typedef {import('../permissions.js').Permission} Permission
 * @typedef {{ name: string, roles: string[] }} User
 * @typedef {{ name: string, permissions: Permission[] }} Role
 * @typedef {{ users: User[], roles: Role[], certificates?: import('./certificates.js').Certificate[], certificatesError?: string }} Access
 * @typedef {[method: string, request: object, command: string | null]} Call
 */
/**
 * `action` and `rowAction` make a button whose function returns whether something has changed. Old data gets no buttons.
 * @typedef {{ isCurrent: boolean, limit: ReturnType<typeof pager>, action: (text: string, act: () => Promise<boolean>) => HTMLElement | false,
 *   rowAction: (text: string, target: string, act: () => Promise<boolean>, label?: string) => HTMLElement | false }} Controls
 */

/** In etcd, each read of a user or a role is an entry of the Raft log. */
const EVERY_MS = 30_000;
/** A browser has six connections to a server without TLS, for all its tabs. */
const CONCURRENT_READS = 3;

/** @type {Record<string, string>} */
const TYPES = { READ: t('read'), WRITE: t('write'), READWRITE: t('read and write') };
const extent = () => select([['prefix', t('keys with this prefix')], ['key', t('this key')]]);

/** @param {Permission} permission */
function describe(permission) {
  const [{ type, key, end }, prefix] = [permission, prefixOf(permission)];
  const keys = prefix === '' ? [t('All keys')] : prefix ? [name(prefix), '…'] : end ? [name(key), ' – ', end !== '\0' && name(end)] : [name(key)];
  return h('span', {}, badge(TYPES[type]), ' ', keys);
}

/** @template Result @param {string[]} names @param {(name: string) => Promise<Result>} read */
async function readEach(names, read) {
  const results = [];
  for (let at = 0; at < names.length; at += CONCURRENT_READS) results.push(...(await Promise.all(names.slice(at, at + CONCURRENT_READS).map(read))));
  return results;
}

/** @param {string} name @param {AbortSignal} [signal] @returns {Promise<User>} */
const readUser = async (name, signal) => ({ name, roles: (await v3('auth/user/get', { name }, signal)).roles ?? [] });

/** The role root has its permissions even if it was never added. @param {string} name @param {AbortSignal} [signal] @returns {Promise<Role>} */
const readRole = async (name, signal) => ({ name, permissions: permissionsOf(name, name === 'root' ? [] : (await v3('auth/role/get', { role: name }, signal)).perm) });

/** @param {AbortSignal} [signal] */
const readUsers = async (signal) => readEach((await v3('auth/user/list', {}, signal)).users ?? [], (user) => readUser(user, signal));

/** @param {AbortSignal} signal @returns {Promise<Access>} */
async function readAll(signal) {
  const users = await readUsers(signal);
  /** @type {string[]} */
  const names = (await v3('auth/role/list', {}, signal)).roles ?? [];
  const roles = await readEach(names.filter((role) => role !== INTERNAL_ROLE), (role) => readRole(role, signal));
  if (!session.isManaged) return { users, roles };
  return listCertificates(signal).then((certificates) => ({ users, roles, certificates }), (error) => ({ users, roles, certificatesError: explain(error) }));
}

/** @param {AbortSignal} signal @returns {Promise<Access>} */
async function readOwn(signal) {
  const user = await readUser(session.user, signal);
  return { users: [user], roles: await readEach(user.roles, (role) => readRole(role, signal)) };
}

/** @param {Call} call */
const equivalent = ([method, request, line]) => [line, 'password' in request ? null : curl(method, request)];

/** A form for one call. Its command follows what is typed. @param {string} title @param {Child[]} content @param {() => Call} call @param {() => void} [check] throws for wrong input */
function form(title, content, call, check) {
  const act = () => {
    check?.();
    const [method, request] = call();
    return v3(method, request);
  };
  return ask({ title, content: withCommand(content, () => equivalent(call())), action: title, act });
}

/** A form with a new password, which is typed twice. @param {string} title @param {Child[]} content @param {string} label @param {(password: string) => Call} call */
async function passwordForm(title, content, label, call) {
  const [first, second] = [0, 1].map(() => input({ type: 'password', required: true, autocomplete: 'new-password' }));
  const check = () => {
    if (first.value !== second.value) throw new Error(t('The passwords differ.'));
  };
  return (await form(title, [...content, field(label, first), field(t('Repeat it'), second)], () => call(first.value), check)) && first.value;
}

/** Confirms a call that takes access away. @template Facts @param {string} title @param {Call} call @param {() => Promise<Facts>} read @param {(facts: Facts) => Child[]} describe */
const removal = (title, call, read, describe) => confirm({ title, isDangerous: true, read, describe, fields: [commands(...equivalent(call))], act: () => v3(call[0], call[1]) });

const words = (/** @type {string} */ command, /** @type {string[]} */ ...names) => etcdctl(command, ...names.map(fromText));
const isActing = (/** @type {string} */ user) => session.hasUsers && user === session.user;
const lockOut = () => warning(t('You are acting as {0}. This takes your own access away, and only another user with the role root can restore it.', session.user));

const ACTIONS = {
  async addUser(user = input({ required: true })) {
    return !!(await passwordForm(t('Add a user'), [field(t('Name'), user)], t('Password'), (password) => ['auth/user/add', { name: user.value, password }, words('user add', user.value)]));
  },
  /** @param {string} user */
  async setPassword(user) {
    const own = isActing(user) && session.hasPassword && warning(t('You are acting as {0}, and will have to sign in again with the new password.', user));
    const password = await passwordForm(t('Change the password'), [own], t('New password for {0}', user), (password) => ['auth/user/changepw', { name: user, password }, words('user passwd', user)]);
    // As in etcd, the change also succeeds for a user without a password. Only a login reveals that it had no effect.
    const isIgnored = password && session.hasUsers
      && await post('v3/auth/authenticate', { name: user, password }).then(() => false, (error) => isRefusal(error, 'authentication failed'));
    if (isIgnored) await ask({ title: t('The password was not set'), content: [note(t('{0} was created without a password, and can only use a certificate. Add another user for password logins.', user))] });
    return !!password;
  },
  /** @param {string} user */
  deleteUser(user) {
    const read = async () => ({
      roles: (await readUser(user)).roles,
      hasCertificate: session.isManaged && (await listCertificates()).some((one) => one.name === user && !one.is_proxy && !hasEnded(one)),
    });
    return removal(t('Delete the user'), ['auth/user/delete', { name: user }, words('user delete', user)], read, ({ roles, hasCertificate }) => [
      note(t('Clients that authenticate as {0} will be rejected.', user), ' ', roles.length ? t('Its roles are {0}.', roles.join(', ')) : t('{0} has no roles.', user)),
      hasCertificate && warning(t('Its certificates are revoked too.')),
      isActing(user) && lockOut(),
    ]);
  },
  /** @param {string} user @param {string[]} roles */
  grantRole(user, roles) {
    const role = select(roles.map((one) => [one, one]));
    return form(t('Grant a role'), [field(t('Role for {0}', user), role)], () => ['auth/user/grant', { user, role: role.value }, words('user grant-role', user, role.value)]);
  },
  /** @param {string} user @param {string} role */
  revokeRole: (user, role) => removal(t('Revoke the role'), ['auth/user/revoke', { name: user, role }, words('user revoke-role', user, role)], () => readRole(role), ({ permissions }) => [
    note(t('{0} will lose the permissions of the role {1}.', user, role)), list(permissions, describe), isActing(user) && role === 'root' && lockOut(),
  ]),
  addRole: (role = input({ required: true })) => form(t('Add a role'), [field(t('Name'), role)], () => ['auth/role/add', { name: role.value }, words('role add', role.value)]),
  /** @param {string} role */
  deleteRole(role) {
    const read = async () => ({ ...(await readRole(role)), users: (await readUsers()).filter(({ roles }) => roles.includes(role)).map((user) => user.name) });
    return removal(t('Delete the role'), ['auth/role/delete', { role }, words('role delete', role)], read, ({ users, permissions }) => [
      note(users.length ? t('{0} user has the role {1}, and will lose its permissions:|{0} users have the role {1}, and will lose its permissions:', users.length, role) : t('No user has the role {0}.', role)),
      list(users, (user) => user), list(permissions, describe), role === 'root' && users.some(isActing) && lockOut(),
    ]);
  },
  /** @param {string} role */
  permit(role, type = select(Object.entries(TYPES)), key = input(), which = extent()) {
    const agreed = h('input', { type: 'checkbox' });
    const everything = h('label', { class: 'problem warn choice' }, agreed, t('The key is empty: I confirm that this permission covers all keys.'));
    const check = () => {
      if (key.value) return;
      if (which.value !== 'prefix') throw new Error(t('Enter a key.'));
      if (!agreed.checked) throw new Error(t('Enter a prefix, or confirm that the permission covers all keys.'));
    };
    return form(t('Add a permission'), [field(t('Allow'), type), field(t('Key'), key), field(t('Scope'), which), everything], () => {
      const isPrefix = which.value === 'prefix';
      everything.hidden = !isPrefix || !!key.value;
      const line = etcdctl(`role grant-permission${isPrefix ? ' --prefix' : ''}`, fromText(role), type.value.toLowerCase(), typed(key.value));
      return ['auth/role/grant', { name: role, perm: { permType: type.value, ...keysOf(typed(key.value), isPrefix) } }, line];
    }, check);
  },
  /** @param {Permission} permission */
  forbid({ role, key, end }) {
    const line = etcdctl('role revoke-permission', fromText(role), key, ...(end ? [end] : []));
    const read = async () => {
      const found = (await readRole(role)).permissions.filter((one) => one.key === key && one.end === end);
      if (!found.length) throw new Error(t('The role {0} no longer has this permission.', role));
      return found;
    };
    return removal(t('Revoke the permission'), ['auth/role/revoke', { role, key: btoa(key), range_end: btoa(end) }, line], read, (found) => found.map(describe));
  },
};

/** @param {User} user @param {Role[]} roles */
const permissionsOfUser = (user, roles) => user.roles.flatMap((role) => roles.find((one) => one.name === role)?.permissions ?? permissionsOf(role));

/** Returns a function that draws the card. The form and its last question stay, and the answer follows the data. @param {() => void} redraw */
function explainer(redraw) {
  const [who, key, which] = [select([]), input(), extent()];
  const kind = select([['READ', TYPES.READ], ['WRITE', TYPES.WRITE]]);
  /** @type {{ user: string, kind: import('../permissions.js').Kind, key: string, isPrefix: boolean } | undefined} */
  let question;
  const check = () => {
    question = { user: who.value, kind: kind.value === 'READ' ? 'READ' : 'WRITE', key: typed(key.value), isPrefix: which.value === 'prefix' };
    redraw();
  };
  const answer = h('div', { role: 'status' });
  const element = card(t('Why is this denied?'), [], inline(check, field(t('User'), who), field(t('Operation'), kind), field(t('Key'), key), field(t('Scope'), which), h('button', {}, t('Check'))), answer);

  /** @param {Access} access */
  const answerOf = ({ users, roles }) => {
    const user = users.find((one) => one.name === question?.user);
    if (!user || !question) return [];
    const permissions = permissionsOfUser(user, roles);
    const { by, lacking } = judge(permissions, question.kind, question.key, question.isPrefix);
    const listed = (/** @type {Permission[]} */ some) => h('ul', { class: 'plain' }, some.map((one) => h('li', {}, h('strong', {}, one.role), ' ', describe(one))));
    if (lacking === null) return [h('p', {}, badge(t('allowed'), 'good'), ' ', t('Granted by these permissions:')), listed(by)];
    const reason = !user.roles.length ? t('{0} has no roles.', user.name) : by.length ? t('The roles of {0} cover only some of these keys. They grant:', user.name) : t('No role of {0} has this permission. The roles grant:', user.name);
    return [h('p', {}, badge(t('denied'), 'bad'), ' ', reason), listed(permissions)];
  };

  return (/** @type {Access} */ access, /** @type {boolean} */ isCurrent) => {
    const chosen = who.value;
    fill(who, access.users.map((one) => h('option', { value: one.name, selected: one.name === chosen }, one.name)));
    fill(answer, answerOf(access));
    return isCurrent && access.users.length > 0 && element;
  };
}

/** @param {Access} access */
function ownCard({ users: [user], roles }) {
  const rows = permissionsOfUser(user, roles).map((permission) => row(permission.role, describe(permission)));
  return card(t('Your permissions'), [], rows.length ? table(t('Permissions'), [t('Role'), t('Permissions')], rows) : empty(t('You have no permissions.')));
}

/** @param {Access} access @param {Controls} controls */
function adminCards({ users, roles, certificates, certificatesError }, controls) {
  const { action, rowAction, limit } = controls;
  /** @param {Child} content @param {string} label @param {() => Promise<boolean>} act */
  const removable = (content, label, act) => h('div', { class: 'row tight' }, content, rowAction('×', '', act, label));
  const tools = (/** @type {Child[]} */ ...buttons) => h('div', { class: 'row end tight' }, buttons);

  const [someUsers, moreUsers] = limit('users', users);
  const grantable = [...new Set([...roles.map((role) => role.name), 'root'])];
  const userRows = someUsers.map(({ name: user, roles: given }) => row([h('strong', {}, user), ' ', certificateBadge(certificates ?? [], user)],
    given.map((role) => removable(role, t('Revoke {0} from {1}', role, user), () => ACTIONS.revokeRole(user, role))),
    tools(rowAction(t('Grant a role'), user, () => ACTIONS.grantRole(user, grantable)), rowAction(t('Password'), user, () => ACTIONS.setPassword(user)),
      rowAction(t('Delete'), user, () => ACTIONS.deleteUser(user)))));

  const [someRoles, moreRoles] = limit('roles', roles);
  const roleRows = someRoles.map(({ name: role, permissions }) => row(h('strong', {}, role),
    permissions.map((one) => (role === 'root' ? describe(one) : removable(describe(one), t('Revoke the permission'), () => ACTIONS.forbid(one)))),
    tools(role !== 'root' && rowAction(t('Add a permission'), role, () => ACTIONS.permit(role)), rowAction(t('Delete'), role, () => ACTIONS.deleteRole(role)))));

  return [
    !session.hasUsers && warning(t('Authentication is disabled, so every client has full access. To enable it, add the user root with the role root and run "etcdctl auth enable".')),
    card(t('Users'), [action(t('Add a user'), () => ACTIONS.addUser())], users.length ? table(t('Users'), [t('User'), t('Roles'), ''], userRows) : empty(t('There are no users.')), moreUsers),
    card(t('Roles'), [action(t('Add a role'), () => ACTIONS.addRole())], roles.length ? table(t('Roles'), [t('Role'), t('Permissions'), ''], roleRows) : empty(t('There are no roles.')), moreRoles),
    certificates && certificatesCard(certificates, users.map((user) => user.name), controls),
    certificatesError && card(t('Client certificates'), [], failure(certificatesError)),
  ];
}

/** @param {HTMLElement} element @param {unknown} _ @param {AbortSignal} signal */
export function show(element, _, signal) {
  const { isRoot } = session;
  const [limit, explainerCard] = [pager(() => redraw(), 200), explainer(() => redraw())];
  /** @param {() => Promise<boolean>} act */
  const actAndRead = async (act) => {
    // A failure suggests that the page is out of date. The read is not awaited, because a busy button ignores clicks.
    let isOutdated = true;
    try {
      isOutdated = await act();
    } finally {
      if (isOutdated) refresh();
    }
  };

  /** @param {Access} access @param {boolean} isCurrent @returns {Child[]} */
  const draw = (access, isCurrent) => {
    /** @type {Controls['action']} */
    const action = (text, act) => isCurrent && button(text, () => actAndRead(act));
    /** @type {Controls['rowAction']} */
    const rowAction = (text, target, act, label) => isCurrent && rowButton(text, target, () => actAndRead(act), label);
    return [...(isRoot ? adminCards(access, { isCurrent, action, rowAction, limit }) : [ownCard(access)]), explainerCard(access, isCurrent)];
  };
  const { refresh, redraw } = load(element, { read: isRoot ? readAll : readOwn, draw, everyMs: EVERY_MS, signal });
}
