// The built site in a browser. crates/testing/conformance/tests/workloads/site.rs sets the variables.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { after, test } from 'node:test';
import { pathToFileURL } from 'node:url';

const { CHROMIUM, QUORATE_SHOTS, SITE, TOOLS } = process.env;
const base = pathToFileURL(`${SITE}/`).href;
const browser = await createRequire(TOOLS)('playwright-core').chromium.launch({ executablePath: CHROMIUM });
after(() => browser.close());

const DEVICES = {
  desktop: { viewport: { width: 1360, height: 860 } },
  phone: { viewport: { width: 380, height: 860 }, colorScheme: 'dark' },
};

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

    for (const name of ['concepts', 'clusters', 'backup', 'disaster-recovery', 'two-machines', 'two-machines.zh-CN']) {
      await page.goto(`${base}${name}.html`);
      const diagram = page.locator('main img').first();
      await diagram.evaluate((image) => image.decode());
      await diagram.scrollIntoViewIfNeeded();
      await review(name);
    }
    assert.match(await page.locator('main h1:lang(zh-CN)').textContent(), /服务发现/);
    assert.deepEqual(errors, []);
  });
}
