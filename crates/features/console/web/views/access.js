// Users, roles and permissions, and why something is allowed or denied.

import { keysOf, v3 } from '../api.js';
import { fromText, typed } from '../bytes.js';
import { commands, curl, etcdctl } from '../commands.js';
import { ask, badge, button, card, empty, failure, field, fill, h, inline, input, load, name, note, row, select, table } from '../dom.js';
import { t } from '../i18n.js';
import { judge, permissionsOf, prefixOf } from '../permissions.js';
import { rolesOf, session } from '../session.js';
import { INTERNAL_ROLE, certificateBadge, certificatesCard, listCertificates } from './certificates.js';

/** @typedef {import('../permissions.js').Permission} Permission */

/** @type {Record<string, string>} */
const TYPES = { READ: t('read'), WRITE: t('write'), READWRITE: t('read and write') };
const extent = () => select([['prefix', t('keys with this prefix')], ['key', t('this key')]]);

/** @param {Permission} permission */
function describe(permission) {
  const [{ type, key, end }, prefix] = [permission, prefixOf(permission)];
  const keys = prefix === '' ? [t('All keys')] : prefix ? [name(prefix), '…'] : end ? [name(key), ' – ', end !== '\0' && name(end)] : [name(key)];
  return h('span', {}, badge(TYPES[type]), ' ', keys);
}

/**
 * A form for one call. Its command follows what is typed.
 * @param {string} title @param {import('../dom.js').Child[]} content @param {() => [string, object, string | null]} call method, request, command
 */
function change(title, content, call, isDangerous = false) {
  const command = h('div');
  const describe = () => {
    const [method, request, line] = call();
    fill(command, commands(line, 'password' in request ? null : curl(method, request)));
  };
  describe();
  return ask({ title, content: [h('div', { class: 'stack', oninput: describe }, content), command], action: title, isDangerous, act: () => v3(call()[0], call()[1]) });
}

const words = (/** @type {string} */ command, /** @type {string[]} */ ...names) => etcdctl(command, ...names.map(fromText));
const password = () => input({ type: 'password', required: true, autocomplete: 'new-password' });

const ACTIONS = {
  addUser(user = input({ required: true }), secret = password()) {
    return change(t('Add a user'), [field(t('Name'), user), field(t('Password'), secret)], () => ['auth/user/add', { name: user.value, password: secret.value }, words('user add', user.value)]);
  },
  /** @param {string} user */
  async setPassword(user, secret = password()) {
    const isDone = await change(t('Change the password'), [field(t('New password for {0}', user), secret)], () => ['auth/user/changepw', { name: user, password: secret.value }, words('user passwd', user)]);
    // As in etcd, the change also succeeds for a user without a password. Only a login reveals that it had no effect.
    const isIgnored = isDone && session.hasUsers
      && await v3('auth/authenticate', { name: user, password: secret.value }).then(() => false, (error) => error.message.includes('authentication failed'));
    if (isIgnored) await ask({ title: t('The password was not set'), content: [note(t('{0} was created without a password, and can only use a certificate. Add another user for password logins.', user))] });
    return isDone;
  },
  /** @param {string} user */
  deleteUser: (user) => change(t('Delete the user'), [note(t('Clients that authenticate as {0} will be rejected.', user))], () => ['auth/user/delete', { name: user }, words('user delete', user)], true),
  /** @param {string} user @param {string[]} roles */
  grantRole(user, roles) {
    const role = select(roles.map((one) => [one, one]));
    return change(t('Grant a role'), [field(t('Role for {0}', user), role)], () => ['auth/user/grant', { user, role: role.value }, words('user grant-role', user, role.value)]);
  },
  /** @param {string} user @param {string} role */
  revokeRole: (user, role) => change(t('Revoke the role'), [note(t('{0} will lose the permissions of the role {1}.', user, role))], () => ['auth/user/revoke', { name: user, role }, words('user revoke-role', user, role)], true),
  addRole: (role = input({ required: true })) => change(t('Add a role'), [field(t('Name'), role)], () => ['auth/role/add', { name: role.value }, words('role add', role.value)]),
  /** @param {string} role */
  deleteRole: (role) => change(t('Delete the role'), [note(t('All users with the role {0} will lose its permissions.', role))], () => ['auth/role/delete', { role }, words('role delete', role)], true),
  /** @param {string} role */
  permit(role, type = select(Object.entries(TYPES)), key = input(), which = extent()) {
    return change(t('Add a permission'), [field(t('Allow'), type), field(t('Key'), key), field(t('Scope'), which)], () => {
      const isPrefix = which.value === 'prefix';
      const line = etcdctl(`role grant-permission${isPrefix ? ' --prefix' : ''}`, fromText(role), type.value.toLowerCase(), typed(key.value));
      return ['auth/role/grant', { name: role, perm: { permType: type.value, ...keysOf(typed(key.value), isPrefix) } }, line];
    });
  },
  /** @param {Permission} permission */
  forbid(permission) {
    const { role, key, end } = permission;
    const line = etcdctl('role revoke-permission', fromText(role), key, ...(end ? [end] : []));
    return change(t('Revoke the permission'), [describe(permission)], () => ['auth/role/revoke', { role, key: btoa(key), range_end: btoa(end) }, line], true);
  },
};

/** @param {{ name: string, roles: string[], permissions: Permission[] }[]} users */
function explainer(users) {
  const [user, key, which, answer] = [select(users.map((one) => [one.name, one.name])), input(), extent(), h('div', { role: 'status' })];
  const kind = select([['READ', TYPES.READ], ['WRITE', TYPES.WRITE]]);
  const check = () => {
    const { roles, permissions } = users[user.selectedIndex];
    const { by, lacking } = judge(permissions, kind.value === 'READ' ? 'READ' : 'WRITE', typed(key.value), which.value === 'prefix');
    const list = (/** @type {Permission[]} */ some) => h('ul', { class: 'plain' }, some.map((one) => h('li', {}, h('strong', {}, one.role), ' ', describe(one))));
    if (lacking === null) return fill(answer, h('p', {}, badge(t('allowed'), 'good'), ' ', t('Granted by these permissions:')), list(by));
    const reason = !roles.length ? t('{0} has no roles.', user.value) : by.length ? t('The roles of {0} cover only some of these keys. They grant:', user.value) : t('No role of {0} has this permission. The roles grant:', user.value);
    fill(answer, h('p', {}, badge(t('denied'), 'bad'), ' ', reason), list(permissions));
  };
  return card(t('Why is this denied?'), [], inline(check, field(t('User'), user), field(t('Operation'), kind), field(t('Key'), key), field(t('Scope'), which), h('button', {}, t('Check'))), answer);
}

/** @param {HTMLElement} element */
export function show(element) {
  const action = (/** @type {string} */ text, /** @type {() => Promise<boolean>} */ act, kind = 'quiet') => button(text, async () => {
    // Not awaited, because the button ignores clicks until this function ends.
    if (await act()) refresh();
  }, kind);
  /** @param {import('../dom.js').Child} content @param {string} label @param {() => Promise<boolean>} act */
  const removable = (content, label, act) => h('div', { class: 'row tight' }, content, Object.assign(action('×', act), { ariaLabel: label }));
  const tools = (/** @type {import('../dom.js').Child[]} */ ...buttons) => h('div', { class: 'row end tight' }, buttons);

  const own = async () => {
    const me = { name: session.user, ...(await rolesOf(session.user)) };
    const rows = me.permissions.map((permission) => row(permission.role, describe(permission)));
    return [card(t('Your permissions'), [], rows.length ? table(t('Permissions'), [t('Role'), t('Permissions')], rows) : empty(t('You have no permissions.'))), explainer([me])];
  };

  const all = async () => {
    /** @type {string[][]} */
    const [names, allRoles] = [(await v3('auth/user/list')).users ?? [], (await v3('auth/role/list')).roles ?? []];
    const roles = allRoles.filter((role) => role !== INTERNAL_ROLE);
    /** @type {unknown} */
    let listError;
    const certificates = !session.isManaged ? [] : await listCertificates().catch((error) => {
      listError = error;
      return [];
    });
    const ofRoles = new Map(await Promise.all(roles.map(async (role) => /** @type {const} */ ([role, permissionsOf(role, (await v3('auth/role/get', { role })).perm)]))));
    const users = await Promise.all(names.map(async (name) => {
      /** @type {string[]} */
      const given = (await v3('auth/user/get', { name })).roles ?? [];
      return { name, roles: given, permissions: given.flatMap((role) => ofRoles.get(role) ?? permissionsOf(role)) };
    }));
    const userRows = users.map(({ name: user, roles: given }) => row([h('strong', {}, user), ' ', certificateBadge(certificates, user)],
      given.map((role) => removable(role, t('Revoke {0} from {1}', role, user), () => ACTIONS.revokeRole(user, role))),
      tools(action(t('Grant a role'), () => ACTIONS.grantRole(user, [...new Set([...roles, 'root'])])), action(t('Password'), () => ACTIONS.setPassword(user)), action(t('Delete'), () => ACTIONS.deleteUser(user)))));
    const roleRows = [...ofRoles].map(([role, permissions]) => row(h('strong', {}, role),
      permissions.map((one) => (role === 'root' ? describe(one) : removable(describe(one), t('Revoke the permission'), () => ACTIONS.forbid(one)))),
      tools(role !== 'root' && action(t('Add a permission'), () => ACTIONS.permit(role)), action(t('Delete'), () => ACTIONS.deleteRole(role)))));
    return [
      !session.hasUsers && h('p', { class: 'problem warn' }, t('Authentication is disabled, so every client has full access. To enable it, add the user root with the role root and run "etcdctl auth enable".')),
      card(t('Users'), [action(t('Add a user'), () => ACTIONS.addUser(), '')], users.length ? table(t('Users'), [t('User'), t('Roles'), ''], userRows) : empty(t('There are no users.'))),
      card(t('Roles'), [action(t('Add a role'), () => ACTIONS.addRole(), '')], roles.length ? table(t('Roles'), [t('Role'), t('Permissions'), ''], roleRows) : empty(t('There are no roles.'))),
      session.isManaged && (listError ? card(t('Client certificates'), [], failure(listError, refresh)) : certificatesCard(certificates, refresh)),
      users.length > 0 && explainer(users),
    ];
  };
  /** @type {() => Promise<void>} */
  const refresh = () => load(element, session.isRoot ? all : own);
  refresh();
}
