// The client certificates and join tokens of a cluster that `quorate init` created.

import { change, post } from '../api.js';
import { fromText, typed } from '../bytes.js';
import { commands, connectionNote, copyable, quorate, quote, withCommand } from '../commands.js';
import { ask, confirm } from '../dialog.js';
import { badge, card, empty, field, h, input, note, row, select, table, warning } from '../dom.js';
import { dateTime, number, t } from '../i18n.js';
import { session } from '../session.js';

/** @typedef {{ name: string, serial: string, key: string, expires: number, state: string, is_proxy: boolean, connections: number, pending: string | null }} Certificate */

/** Stores the records of tokens and certificates. Nobody may edit or grant it. */
export const INTERNAL_ROLE = 'quorate-pki';
const TOKEN_SECONDS = 3600;

/** @type {Record<string, [string, Parameters<typeof badge>[1]]>} */
const STATES = {
  valid: [t('valid'), 'good'],
  revoked: [t('revoked'), 'bad'],
  expired: [t('expired'), 'bad'],
  renewed: [t('renewed'), ''],
  'old-ca': [t('old CA'), 'warn'],
};
/** @type {Record<string, string>} */
const PENDING = {
  'in-use': t('renewed, but still in use'),
  'not-deployed': t('renewed, but no client has connected with the new files'),
  unconfirmed: t('renewed, but a member is down, outdated or has just started'),
};

/** @param {AbortSignal} [signal] @returns {Promise<Certificate[]>} */
export const listCertificates = (signal) => post('pki', { command: 'cert-list' }, signal);

export const hasEnded = (/** @type {Certificate} */ { state }) => state === 'revoked' || state === 'expired';

/** Says whether a user can still connect with a certificate. @param {Certificate[]} certificates @param {string} user */
export function certificateBadge(certificates, user) {
  const own = certificates.filter((one) => one.name === user && !one.is_proxy);
  if (!own.length) return null;
  if (!own.every(hasEnded)) return badge(t('certificate'));
  return badge(own.some(({ state }) => state === 'revoked') ? t('certificate revoked') : t('certificate expired'), 'bad');
}

/** Only shows the command, so that the private key never passes through a browser. */
function issue() {
  const name = input();
  const prefix = input();
  const access = select([['readwrite', t('read and write')], ['read', t('read')]]);
  const command = () => {
    const permission = prefix.value && ` --${access.value}=${quote(typed(prefix.value))}`;
    return name.value && quorate(`cert issue${permission}`, fromText(name.value));
  };
  return ask({ title: t('Issue a certificate'), content: [
    note(t('Fill in the form and run the command. It creates the user, its role, and a directory with the certificate and the private key.')),
    withCommand([field(t('Name'), name), field(t('Prefix'), prefix), field(t('Allow'), access)], command, (line) => line && [copyable(line), connectionNote()]),
  ] });
}

/** @param {Certificate} certificate */
function revoke({ name, serial, key, is_proxy: isProxy }) {
  return confirm({
    title: t('Revoke the certificate'),
    action: t('Revoke'),
    isDangerous: true,
    async read() {
      const live = (await listCertificates()).filter((one) => !hasEnded(one));
      const serials = live.filter((one) => one.key === key).map((one) => one.serial).sort();
      if (!serials.includes(serial)) throw new Error(t('This certificate has expired or was revoked.'));
      return serials;
    },
    describe: (serials) => [
      note(t('This permanently revokes this certificate of {0} and its renewals with the same key, and closes their connections.', name)),
      h('ul', { class: 'plain' }, serials.map((one) => h('li', {}, h('code', {}, one)))),
      !isProxy && name === session.user && warning(t('You are acting as {0}. If this console connects with this certificate, it will lose its access at once.', name)),
    ],
    fields: [commands(quorate('cert revoke', serial))],
    act: () => change('pki', { command: 'cert-revoke', target: serial }),
  });
}

/**
 * @param {Certificate[]} certificates @param {string[]} users
 * @param {import('./access.js').Controls} controls
 */
export function certificatesCard(certificates, users, { isCurrent, action, rowAction, limit }) {
  const [some, more] = limit('certificates', certificates);
  const rows = some.map((one) => {
    const lacksUser = !one.is_proxy && !hasEnded(one) && !users.includes(one.name);
    const hint = lacksUser && h('small', { class: 'wrapped' }, t('Its user no longer exists. Revoke it, or it will work for a new user with this name.'));
    const [state, tone] = STATES[one.state] ?? [one.state, ''];
    return row(
      h('strong', {}, one.name), [badge(state, lacksUser ? 'warn' : isCurrent ? tone : ''), hint, one.pending && h('small', {}, PENDING[one.pending] ?? one.pending)],
      dateTime(one.expires * 1000), number(one.connections), h('code', {}, one.serial),
      !hasEnded(one) && h('div', { class: 'row end' }, rowAction(t('Revoke'), one.name, () => revoke(one))));
  });
  const heads = [t('Name'), t('State'), t('Expires'), t('Connections'), t('Serial number'), ''];
  return card(t('Client certificates'), [action(t('Issue a certificate'), () => issue().then(() => true))],
    rows.length ? table(t('Client certificates'), heads, rows) : empty(t('No client certificates have been issued.')), more, commands(quorate('cert list')));
}

/** Leaves the membership alone: `quorate join` adds the member, after it has checked the connections. */
export async function createJoinToken() {
  let token = '';
  const act = async () => { token = await change('pki', { command: 'token-create', ttl: TOKEN_SECONDS }); };
  const content = [note(t('A new member joins with a token, and receives its certificates and settings from the cluster.')), commands(quorate('token create'))];
  if (!(await ask({ title: t('Add a member'), content, action: t('Create a join token'), act }))) return;

  await ask({ title: t('Join the cluster'), content: [
    note(t('Install Quorate on the new machine, and run this command there as root. Without systemd, add --dir DIR.')),
    copyable(`quorate join ${quote(token)}`),
    warning(t('The token works once, within an hour. Keep it secret: it gives full control of the cluster.')),
  ] });
}
