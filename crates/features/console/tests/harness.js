// Servers and a browser for the tests. crates/testing/conformance/tests/workloads/console.rs sets the variables.

import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync, symlinkSync } from 'node:fs';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { after } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';

const require = createRequire(process.env.TOOLS);
const ports = process.env.PORTS.split(',');
export const folder = mkdtempSync(`${tmpdir()}/console-`);
const children = [];
const TIMEOUT_MS = 60_000;

export const freePort = () => ports.pop();

const browser = await require('playwright-core').chromium.launch({
  executablePath: process.env.CHROMIUM,
  // Names below .test are this machine, and no others exist.
  args: ['--host-resolver-rules=MAP *.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1'],
});
after(() => browser.close());
after(() => children.forEach((child) => child.kill('SIGKILL')));
process.on('exit', () => {
  children.forEach((child) => child.kill('SIGKILL'));
  rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
});

export function run(args, program = process.env.QUORATE, output = 'ignore', variables = {}) {
  const child = spawn(program, args, { stdio: ['ignore', output, 'ignore'], env: { QUORATE_ETCDCTL_CONF: '', ...variables } });
  children.push(child);
  return child;
}

for (const name of ['quorate', 'etcdctl']) symlinkSync(process.env.QUORATE, `${folder}/${name}`);

/** Runs a command as if it were pasted, and returns its output. With an `answer` to type, it gets a terminal. */
export async function shell(command, { cwd = folder, answer } = {}) {
  const env = { PATH: `${folder}:${process.env.PATH}`, SHELL: '/bin/bash', QUORATE_ETCDCTL_CONF: '' };
  const [program, ...args] = answer ? ['script', '-qec', command, '/dev/null'] : ['bash', '--norc', '-c', command];
  const running = promisify(execFile)(program, args, { cwd, env, timeout: TIMEOUT_MS });
  if (answer) running.child.stdin.write(`${answer}\n`);
  else running.child.stdin.end();
  return (await running).stdout;
}

export async function until(what, check) {
  for (const end = Date.now() + TIMEOUT_MS; Date.now() < end; await sleep(50)) {
    if (await Promise.resolve().then(check).catch(() => false)) return;
  }
  assert.fail(`never happened: ${what}`);
}

export const base64 = (text) => Buffer.from(text).toString('base64');

export class Member {
  constructor(name, scheme = 'http') {
    Object.assign(this, { name, url: `${scheme}://127.0.0.1:${freePort()}`, peer: `http://127.0.0.1:${freePort()}` });
  }

  start(flags = this.flags, program = undefined) {
    const { name, url, peer } = this;
    const own = { name, 'data-dir': `${folder}/${new URL(url).port}`, 'listen-client-urls': url, 'advertise-client-urls': url, 'listen-peer-urls': peer, 'initial-advertise-peer-urls': peer };
    this.flags = flags;
    this.child = run([...Object.entries(own).map(([flag, value]) => `--${flag}=${value}`), ...flags], program);
  }

  ready = () => until(`${this.name} serves`, async () => (await fetch(`${this.url}/health`)).ok);

  kill() {
    this.child.kill('SIGKILL');
    return once(this.child, 'exit');
  }

  async call(method, request = {}) {
    const response = await fetch(`${this.url}/v3/${method}`, { method: 'POST', body: JSON.stringify(request), headers: this.token ? { authorization: this.token } : {} });
    const answer = await response.json();
    assert.ok(response.ok, JSON.stringify(answer));
    return answer;
  }

  put = async (key, value, lease) => Number((await this.call('kv/put', { key: base64(key), value: base64(value), lease })).header.revision);

  async putMany(pairs) {
    for (let at = 0; at < pairs.length; at += 100) {
      await this.call('kv/txn', { success: pairs.slice(at, at + 100).map(([key, value]) => ({ request_put: { key: base64(key), value: base64(value) } })) });
    }
  }

  /** The keys with a prefix, as an object of texts. */
  async all(prefix) {
    const { kvs = [] } = await this.call('kv/range', { key: base64(prefix), range_end: base64(`${prefix}\u{10ffff}`) });
    return Object.fromEntries(kvs.map((kv) => [kv.key, kv.value ?? ''].map((text) => Buffer.from(text, 'base64').toString())));
  }
}

export async function cluster(count, flags = []) {
  const members = Array.from({ length: count }, (_, at) => new Member(`node-${at + 1}`));
  const list = members.map(({ name, peer }) => `${name}=${peer}`).join();
  members.forEach((member) => member.start([`--initial-cluster=${list}`, ...flags]));
  await Promise.all(members.map((member) => member.ready()));
  return members;
}

/** A page with the steps of a person. The test fails if a script throws, or breaks the page's policy. */
export async function open(test, url, options = {}) {
  const context = await browser.newContext({ viewport: { width: 1360, height: 860 }, locale: 'en-GB', reducedMotion: 'reduce', ...options });
  context.setDefaultTimeout(TIMEOUT_MS);
  const errors = [];
  test.after(async () => {
    await context.close();
    assert.deepEqual(errors, []);
  });
  const page = await context.newPage();
  const steps = stepsOf(test, page, errors);
  await page.goto(url);
  return steps;
}

function stepsOf(test, page, errors) {
  page.on('pageerror', (error) => errors.push(error.stack));
  page.on('console', (message) => /Content.Security|Trusted/i.test(message.text()) && errors.push(message.text()));
  // A page that cannot load a module otherwise shows only as a timeout.
  page.on('requestfailed', (request) => {
    const { errorText } = request.failure();
    if (errorText !== 'net::ERR_ABORTED') test.diagnostic(`${request.url()}: ${errorText}`);
  });
  const front = page.locator('dialog:last-of-type, body:not(:has(dialog))');
  return {
    page,
    /** Opens another tab, which gets a copy of this one's session storage. */
    async duplicate() {
      const [other] = await Promise.all([page.context().waitForEvent('page'), page.evaluate(() => void open(location.href))]);
      return stepsOf(test, other, errors);
    },
    sees: (text) => page.getByText(text).filter({ visible: true }).first().waitFor(),
    press: (name) => front.getByRole('button', { name, exact: true }).first().click(),
    /** Presses a button of the dialog that is about to open. */
    confirm: (name) => page.locator('dialog').getByRole('button', { name, exact: true }).last().click(),
    closed: () => page.locator('dialog').waitFor({ state: 'detached' }),
    write: (label, text) => page.getByRole('textbox', { name: label, exact: true }).last().fill(text),
    go: (place) => page.evaluate((hash) => { location.hash = hash; }, `#/${place}`),
    offers: (name) => page.getByRole('button', { name, exact: true }).count(),
    /** The commands of the open dialog, or else of the page. */
    async commands() {
      await front.locator('.command code').first().waitFor({ state: 'attached' });
      return front.locator('.command code').allTextContents();
    },
    async downloaded(step) {
      const [download] = await Promise.all([page.waitForEvent('download'), step()]);
      return readFileSync(await download.path());
    },
    /** Checks the accessibility in light and dark, and that nothing is wider than a phone. */
    async review(name) {
      await page.evaluate(require('axe-core').source);
      const size = page.viewportSize();
      for (const [look, colorScheme, viewport] of [['-phone', 'dark', { width: 380, height: 800 }], ['', 'light', size]]) {
        await page.emulateMedia({ colorScheme });
        await page.setViewportSize(viewport);
        const { violations } = await page.evaluate(() => window.axe.run({ resultTypes: ['violations'] }));
        const serious = violations.filter(({ impact }) => ['serious', 'critical'].includes(impact));
        assert.deepEqual(serious.map(({ id, nodes }) => `${name}${look}: ${id}: ${nodes[0].html}`), []);
        assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${name}${look} is too wide`);
        if (look) {
          const cut = await page.locator('td button, td .wrapped').evaluateAll((all) => all.filter((one) => one.closest('tbody') && one.getBoundingClientRect().right > innerWidth).map((one) => one.textContent));
          assert.deepEqual(cut, [], `${name}${look} has actions or reasons off the screen`);
        }
        if (process.env.QUORATE_SHOTS) await page.screenshot({ path: `${process.env.QUORATE_SHOTS}/${name}${look}.png`, fullPage: true });
      }
    },
  };
}
