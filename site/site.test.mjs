// The built site in a browser. crates/testing/conformance/tests/workloads/site.rs sets the variables.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { after, test } from 'node:test';
import { pathToFileURL } from 'node:url';

import { QUESTIONS } from './questions.mjs';

const { CHROMIUM, QUORATE_SHOTS, SITE, TOOLS } = process.env;
const base = pathToFileURL(`${SITE}/`).href;
const require = createRequire(TOOLS);
const browser = await require('playwright-core').chromium.launch({ executablePath: CHROMIUM });
after(() => browser.close());

const DEVICES = {
  desktop: { viewport: { width: 1360, height: 860 } },
  phone: { viewport: { width: 380, height: 860 }, colorScheme: 'dark' },
};

const PAGES_WITH_DIAGRAMS = [
  'start/concepts',
  'operate/clusters',
  'operate/backup',
  'repair/disaster-recovery',
  'start/two-machines',
  'start/two-machines.zh-CN',
];

/** The name of the page in `FOLDER/PAGE#ANCHOR`. */
const pageOf = (result) => result.split('#')[0].split('/').at(-1);

for (const [device, options] of Object.entries(DEVICES)) {
  test(`a reader searches and navigates on a ${device}`, async () => {
    const page = await browser.newPage({ ...options, offline: true });
    page.setDefaultTimeout(60_000);
    const errors = [];
    page.on('pageerror', (error) => errors.push(error.stack));
    page.on('request', (request) => request.url().startsWith(base) || errors.push(request.url()));

    async function review(name) {
      const fits = await page.locator('main').evaluate((main) => main.scrollWidth <= main.clientWidth);
      assert.ok(fits, `${name} is too wide`);
      if (QUORATE_SHOTS) await page.screenshot({ path: `${QUORATE_SHOTS}/site-${device}-${name}.png` });
    }

    await page.goto(`${base}index.html`);
    await review('index');
    await page.locator('#mdbook-search-toggle').click();
    await page.locator('#mdbook-searchbar').pressSequentially('fencing token');
    await page.getByText("results for 'fencing token'").waitFor();
    await review('search');
    await page.locator('#mdbook-searchresults a').first().click();
    await page.waitForURL(/\/locks\.html/);
    const example = readFileSync(new URL('../examples/go/lock/main.go', import.meta.url), 'utf8');
    assert.equal(await page.locator('code.language-go').textContent(), example.replaceAll('\t', '    '));
    await review('recipe');

    if (device === 'phone') await page.locator('#mdbook-sidebar-toggle').click();
    await page.locator('#mdbook-sidebar').getByRole('link', { name: 'Guarantees', exact: true }).click();
    await page.waitForURL(/\/guarantees\.html/);
    await review('guarantees');

    for (const path of PAGES_WITH_DIAGRAMS) {
      await page.goto(`${base}${path}.html`);
      const diagram = page.locator('main img').first();
      await diagram.evaluate((image) => image.decode());
      await diagram.scrollIntoViewIfNeeded();
      await review(pageOf(path));
    }
    assert.match(await page.locator('main h1:lang(zh-CN)').textContent(), /服务发现/);
    assert.deepEqual(errors, []);
  });
}

for (const [device, options] of Object.entries(DEVICES)) {
  test(`the sidebar button works with a keyboard, and passes axe, on a ${device}`, async () => {
    const page = await browser.newPage({ ...options, offline: true });
    await page.goto(`${base}index.html`);
    await page.evaluate(require('axe-core').source);
    const button = page.getByRole('button', { name: 'Toggle Table of Contents' });

    for (const expanded of device === 'desktop' ? [false, true] : [true, false]) {
      await button.press('Enter');
      await page.locator(`#mdbook-sidebar[aria-hidden="${!expanded}"]`).waitFor({ state: 'attached' });
      assert.equal(await button.getAttribute('aria-expanded'), String(expanded));

      const { violations } = await page.evaluate(() => window.axe.run('#mdbook-menu-bar'));
      assert.deepEqual(violations.map((violation) => violation.id), []);
    }
  });
}

/** Opens the search. The returned function gives the results of a query as `FOLDER/PAGE#ANCHOR`. */
async function openSearch() {
  const page = await browser.newPage({ ...DEVICES.desktop, offline: true });
  page.setDefaultTimeout(60_000);
  await page.goto(`${base}index.html`);
  await page.locator('#mdbook-search-toggle').click();

  return async (query) => {
    await page.locator('#mdbook-searchbar').fill(query);
    // mdBook searches when a key is released.
    await page.keyboard.press('End');
    await page.locator('#mdbook-searchresults-header').getByText(`for '${query}'`).waitFor();
    const urls = await page.locator('#mdbook-searchresults a').evaluateAll((links) => links.map((link) => link.href));
    return urls.map((url) => url.slice(base.length).replace(/\.html[^#]*/, ''));
  };
}


test('common questions find a relevant page in the top three', async (context) => {
  const search = await openSearch();
  for (const [question, pages] of Object.entries(QUESTIONS)) {
    await context.test(question, async () => {
      const top = (await search(question)).slice(0, 3);
      const found = top.some((result) => pages.includes(pageOf(result)));
      assert.ok(found, `expected ${pages.join(' or ')}, but found: ${top.join(', ')}`);
    });
  }
});

test('a word that the manual lacks does not hide the results for the others', async () => {
  const search = await openSearch();
  assert.deepEqual(await search('kangaroo'), []);

  const top = (await search('kangaroo lost quorum')).slice(0, 3).map(pageOf);
  assert.ok(top.includes('disaster-recovery'), top.join(', '));
});

test('the search omits the pages about internals', async () => {
  const internal = /^(internals|source\/(ARCHITECTURE|CONTRIBUTING|crates))/;
  const search = await openSearch();
  for (const query of ['simulator', 'crate', 'segment', 'release']) {
    const pages = await search(query);
    assert.notDeepEqual(pages, [], query);
    assert.deepEqual(pages.filter((name) => internal.test(name)), [], query);
  }
});
