// A small graph of one value over time.

import { h } from './dom.js';
import { clock, t } from './i18n.js';

const [WIDTH, HEIGHT] = [360, 80];

/** @param {string} tag @param {Record<string, string | number>} attributes */
function svg(tag, attributes) {
  const element = document.createElementNS('http://www.w3.org/2000/svg', tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
  return element;
}

/** @param {string} title @param {number[][]} points times and values @param {(value: number) => string} format */
export function graph(title, points, format) {
  const [first, last] = [points[0], points.at(-1)];
  if (!last) return h('figure', { class: 'graph' }, h('figcaption', {}, title), h('strong', {}, '–'));
  const top = Math.max(...points.map(([, value]) => value));
  const place = (/** @type {number[]} */ [time, value]) => `${((time - first[0]) / (last[0] - first[0] || 1)) * WIDTH},${HEIGHT - 1 - (value / (top || 1)) * (HEIGHT - 8)}`;
  const line = points.length > 1 ? points.map(place).join(' ') : `${place(first)} ${place([first[0] + 1, first[1]])}`;
  const highest = t('peak {0}', format(top));
  const picture = svg('svg', { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: 'none', role: 'img', 'aria-label': `${title}: ${highest}` });
  picture.append(svg('polygon', { points: `0,${HEIGHT} ${line} ${WIDTH},${HEIGHT}` }), svg('polyline', { points: line }));
  const value = h('strong', {}, format(last[1]));
  picture.addEventListener('pointermove', (event) => {
    const [time, there] = points[Math.round((event.offsetX / picture.clientWidth) * (points.length - 1))] ?? last;
    value.replaceChildren(format(there), h('small', {}, ` ${clock(time)}`));
  });
  picture.addEventListener('pointerleave', () => value.replaceChildren(format(last[1])));
  return h('figure', { class: 'graph' }, h('figcaption', {}, title), value, picture, h('div', { class: 'axis' }, h('span', {}, t('since {0}', clock(first[0]))), h('span', {}, highest)));
}
