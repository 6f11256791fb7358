// Explains an empty result whose keys exist in the other API.

import { fill, h } from '../dom.js';
import { t } from '../i18n.js';
import { link } from '../route.js';
import { session } from '../session.js';
import { V2, V3 } from '../stores.js';

/** The name under which a store has this key or folder. @param {V2 | V3} store @param {string} key @param {boolean} isFolder */
async function find(store, key, isFolder) {
  // The leading slash is optional in v2, but part of the key in v3.
  const names = store instanceof V2 ? [key && store.clean(key)] : new Set([key, key.replace(/^\//, '')]);
  for (const name of names) {
    if (isFolder ? (await store.level(name)).entries.length : await store.get(name)) return name;
  }
  return undefined;
}

/**
 * A notice that stays hidden unless the other API has the key, or keys in the folder.
 * @param {V2 | V3} store @param {string} key @param {boolean} isFolder @param {import('../route.js').Params} [params] added to the link
 */
export function otherApiNotice(store, key, isFolder, params) {
  // Authentication disables the v2 API, and that API has no revisions.
  if (session.hasUsers || store.revision) return undefined;

  const isV2 = store instanceof V2;
  const api = isV2 ? 'v3' : 'v2';
  const notice = h('div', { class: 'other-api', role: 'status', hidden: true, 'aria-busy': 'true' });
  // A failure usually means that the other API is disabled.
  find(isV2 ? new V3() : new V2(), key, isFolder).catch(() => undefined).then((found) => {
    notice.ariaBusy = 'false';
    if (found === undefined) return;
    const href = link('keys', { api: isV2 ? undefined : api, [isFolder ? 'path' : 'key']: found, ...params });
    const text = isFolder ? t('The {0} API has keys here.', api) : t('The {0} API has this key.', api);
    fill(notice, h('p', { class: 'problem warn' },
      h('span', {}, text, ' ', t('The two APIs have separate keys.')), h('a', { class: 'button', href }, t('Switch to {0}', api))));
    notice.hidden = false;
  });
  return notice;
}
