// The ways in which a call fails, and their explanations.

import { t } from './i18n.js';

export const NEEDS_USER = /user name is empty|invalid auth token|revision of auth store is old/;
export const NO_QUORUM = /no leader|timed out/;

/** The server has responded with an error. Its `cause` is the response. */
export class Refusal extends Error {}

/** The connection has failed, or the time is up. */
export class NoResponse extends Error {}

/** @param {unknown} error */
export const isAbort = (error) => error instanceof DOMException && error.name === 'AbortError';

/** Whether the server has responded with this error. @param {unknown} error @param {string | RegExp} text */
export const isRefusal = (error, text) => error instanceof Refusal && error.message.search(text) >= 0;

/** What has happened, and what to do. @param {unknown} error */
export function explain(error) {
  const text = error instanceof Error ? error.message : String(error);
  if (!(error instanceof Refusal)) return text;
  if (text.includes('has been compacted')) return t('This revision has been compacted. Choose a later one.');
  if (text.includes('future revision')) return t('The cluster has not reached this revision.');
  if (text.includes('permission denied')) return t('Permission denied. See the Access page for details.');
  if (text.includes('unhealthy cluster')) return t('This change is unsafe while a member is unreachable, or has only just connected. Start or remove that member, wait 5 seconds, and try again. ({0})', text);
  if (text.includes('invalid auth management')) return t('While authentication is enabled, the user root must exist and keep the role root. ({0})', text);
  if (/request is too large|larger than max/.test(text)) return t('The request exceeds the size limit (--max-request-bytes).');
  if (NEEDS_USER.test(text)) return t('You must sign in to use the console.');
  if (NO_QUORUM.test(text)) return t('The request timed out. See the Cluster page for the cause. ({0})', text);
  return text;
}
