// The frame of all pages. It loads a view when its link is opened.

import { credentials } from './api.js';
import { button, empty, failure, fill, h, load, toasts } from './dom.js';
import { language, t } from './i18n.js';
import { current, link } from './route.js';
import { begin, session, signOut } from './session.js';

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
  leases: [t('Leases'), () => import('./views/leases.js')],
  access: [t('Access'), () => import('./views/access.js')],
};

const [main, nav, footer] = [h('main', { tabindex: -1 }), h('nav', { 'aria-label': t('Pages') }), h('div', { class: 'who' })];
/** @type {{ view: string, ended: AbortController, follow?: void | ((params: Params) => void) } | undefined} */
let shown;

async function navigate() {
  const { params, view: asked } = current();
  const view = asked || 'cluster';
  if (shown?.view === view && shown.follow) return shown.follow(params);
  const isFirst = !shown;
  shown?.ended.abort();
  /** @type {NonNullable<typeof shown>} */
  const now = (shown = { view, ended: new AbortController() });
  fill(nav, Object.entries(VIEWS).map(([name, [title]]) => h('a', { href: link(name), 'aria-current': name === view && 'page' }, title)));
  if (!Object.hasOwn(VIEWS, view)) return fill(main, h('h1', {}, 'Quorate'), empty(t('Page not found.')));
  const [[title, open], page] = [VIEWS[view], h('div', { class: 'page' })];
  document.title = `${title} · Quorate`;
  fill(main, h('h1', {}, title), page);
  if (!isFirst) main.focus();
  try {
    const module = await open();
    if (!now.ended.signal.aborted) now.follow = module.show(page, current().params, now.ended.signal);
  } catch (error) {
    // A browser does not ask again for a module that it could not load.
    fill(page, failure(error, () => location.reload()));
  }
}

document.documentElement.lang = language;
const brand = h('a', { class: 'brand', href: link('cluster') }, h('img', { src: 'icon.svg', alt: '' }), 'Quorate');
document.body.replaceChildren(h('header', {}, brand, nav, footer), main, toasts);
addEventListener('hashchange', () => location.hash.startsWith('#enter=') && location.reload());
const start = h('div');
fill(main, h('h1', {}, 'Quorate'), start);
load(start, async () => {
  await begin();
  fill(footer, h('span', {}, session.endpoint.replace(/^\w+:\/\//, '')), session.user && h('strong', {}, session.user), !!credentials.token && button(t('Sign out'), signOut));
  addEventListener('hashchange', navigate);
  navigate();
  return null;
});
