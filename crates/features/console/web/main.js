// The frame of all pages. It loads a view when its link is opened.

import { view } from './api.js';
import { button, empty, failure, fill, h, toasts, update, warning } from './dom.js';
import { language, t } from './i18n.js';
import { current, link } from './route.js';
import { begin, session, signIn, signOut, signedIn } from './session.js';

/**
 * A view fills the element, and ends its work with the signal. It may return a function that follows
 * new parameters; without one, it is shown anew.
 * @typedef {import('./route.js').Params} Params
 * @typedef {{ show: (element: HTMLElement, params: Params, signal: AbortSignal) => void | ((params: Params) => void) }} View
 */

/** @type {Record<string, [string, () => Promise<View>]>} */
const VIEWS = {
  cluster: [t('Cluster'), () => import('./views/cluster.js')],
  top: [t('Top'), () => import('./views/top.js')],
  keys: [t('Keys'), () => import('./views/keys.js')],
  live: [t('Live'), () => import('./views/live.js')],
  services: [t('Services'), () => import('./views/services.js')],
  hosts: [t('Hosts'), () => import('./views/hosts.js')],
  leases: [t('Leases'), () => import('./views/leases.js')],
  access: [t('Access'), () => import('./views/access.js')],
};

const [main, nav, footer] = [h('main', { tabindex: -1 }), h('nav', { 'aria-label': t('Pages') }), h('div', { class: 'who' })];
const [banner, noQuorum] = [h('div', { class: 'banner', role: 'status' }), warning(t('This member has no quorum. What it shows may be out of date, and changes fail.'))];
/** @type {{ name: string, ended: AbortController, follow?: void | ((params: Params) => void) } | undefined} */
let shown;

/** @param {string} name */
async function show(name) {
  const isFirst = !shown;
  shown?.ended.abort();
  /** @type {NonNullable<typeof shown>} */
  const now = (shown = { name, ended: new AbortController() });
  view.signal = now.ended.signal;
  fill(nav, Object.entries(VIEWS).map(([other, [title]]) => h('a', { href: link(other), 'aria-current': other === name && 'page' }, title)));
  if (!Object.hasOwn(VIEWS, name)) return fill(main, h('h1', {}, 'Quorate'), empty(t('Page not found.')));
  const [[title, open], page] = [VIEWS[name], h('div', { class: 'page' })];
  document.title = `${title} · Quorate`;
  fill(main, h('h1', {}, title), banner, page);
  if (!isFirst) main.focus();
  try {
    const module = await open();
    if (!now.ended.signal.aborted) now.follow = module.show(page, current().params, now.ended.signal);
  } catch (error) {
    // A browser does not ask again for a module that it could not load.
    fill(page, failure(error, () => location.reload()));
  }
}

function navigate() {
  if (location.hash.startsWith('#enter=')) return location.reload();
  const { params, view: asked } = current();
  const name = asked || 'cluster';
  if (shown?.name === name && shown.follow) shown.follow(params);
  else if (shown) show(name);
}

let [identity, rights] = ['', ''];

/** The frame names the user who is acting, and a view offers what that user may do. */
function followSession() {
  const { endpoint, user, needsUser, hasUsers, isRoot, permissions, hasQuorum } = session;
  update(banner, [!hasQuorum && noQuorum]);
  const before = { identity, rights };
  identity = JSON.stringify([endpoint, user, needsUser, !!signedIn()]);
  if (!needsUser) rights = JSON.stringify([hasUsers, user, isRoot, permissions]);
  if (identity !== before.identity) {
    const who = needsUser ? [h('strong', {}, t('Not signed in')), button(t('Sign in'), signIn)] : [user && h('strong', {}, user), signedIn() && button(t('Sign out'), signOut)];
    fill(footer, h('span', {}, endpoint.replace(/^\w+:\/\//, '')), who);
  }
  if (rights !== before.rights) show(current().view || 'cluster');
}

async function start() {
  fill(main, h('h1', {}, 'Quorate'), h('div', { 'aria-busy': 'true' }));
  await begin(followSession).catch((error) => fill(main, h('h1', {}, 'Quorate'), failure(error, start)));
}

document.documentElement.lang = language;
const brand = h('a', { class: 'brand', href: link('cluster') }, h('img', { src: 'icon.svg', alt: '' }), 'Quorate');
document.body.replaceChildren(h('header', {}, brand, nav, footer), main, toasts);
addEventListener('hashchange', navigate);
addEventListener('keydown', (event) => {
  /** @type {HTMLElement | null} */
  const search = main.querySelector('input[type="search"]');
  if (event.key !== '/' || !search || /** @type {Element} */ (event.target).closest('input, textarea, select, dialog')) return;
  event.preventDefault();
  search.focus();
});
start();
