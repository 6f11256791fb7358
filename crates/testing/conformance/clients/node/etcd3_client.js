// Node's etcd3 against a server.
//
// Usage: node etcd3_client.js URL [USER PASSWORD]. Prints what it did; exits 1 at the first wrong answer.
"use strict";

const assert = require("node:assert/strict");
const { Etcd3 } = require("etcd3");

const step = (name) => console.log("etcd3:", name);
const next = (emitter, event) => new Promise((resolve) => emitter.once(event, resolve));

async function keyValues(c) {
  step("put, get, delete");
  await c.put("key").value("one");
  assert.equal(await c.get("key").string(), "one");
  assert.equal(await c.get("missing"), null);
  for (let i = 0; i < 12; i++) await c.put(`many/${i}`).value(i);
  assert.equal((await c.getAll().prefix("many/").keys()).length, 12);
  assert.deepEqual(await c.getAll().prefix("many/1").numbers(), { "many/1": 1, "many/10": 10, "many/11": 11 });
  assert.equal((await c.delete().prefix("many/")).deleted, "12");
}

async function transactions(c) {
  step("transactions");
  const txn = (value) => c.if("key", "Value", "==", value).then(c.put("key").value("two")).else(c.get("key"));
  assert.equal((await txn("one").commit()).succeeded, true);
  const refused = await txn("one").commit();
  assert.equal(refused.succeeded, false);
  assert.equal(refused.responses[0].response_range.kvs[0].value.toString(), "two");
}

async function leases(c) {
  step("leases");
  const lease = c.lease(2);
  await lease.put("leased").value("x");
  // The client renews the lease, which is gone without that.
  await new Promise((resolve) => setTimeout(resolve, 3500));
  assert.equal(await c.get("leased").string(), "x");
  await lease.revoke();
  assert.equal(await c.get("leased"), null);
}

async function watches(c) {
  step("watches");
  const watcher = await c.watch().prefix("watched/").create();
  const seen = [];
  const all = new Promise((resolve) => {
    watcher.on("put", (pair) => seen.push(`${pair.key}=${pair.value}`));
    watcher.on("delete", (pair) => resolve(seen.push(`-${pair.key}`)));
  });
  for (let i = 0; i < 3; i++) await c.put(`watched/${i}`).value(i);
  await c.delete().key("watched/0");
  await all;
  assert.deepEqual(seen, ["watched/0=0", "watched/1=1", "watched/2=2", "-watched/0"]);
  await watcher.cancel();
}

async function locksAndElections(c) {
  step("locks");
  const lock = await c.lock("shared").acquire();
  await assert.rejects(c.lock("shared").acquire(), /Failed to acquire a lock/);
  await lock.release();
  await c.lock("shared").do(async () => {});
  step("elections");
  const election = c.election("boss", 10);
  const observer = await election.observe();
  const first = election.campaign("one");
  await next(first, "elected");
  assert.equal(await election.leader(), "one");
  const second = election.campaign("two");
  await first.resign();
  await next(second, "elected");
  while (observer.leader() !== "two") await next(observer, "change");
  await second.resign();
  await observer.cancel();
}

async function main(url, username, password) {
  const auth = username ? { username, password } : undefined;
  const c = new Etcd3({ hosts: url, auth });
  for (const part of [keyValues, transactions, leases, watches, locksAndElections]) await part(c);
  c.close();
  step("done");
}

main(...process.argv.slice(2)).then(
  () => process.exit(0),
  (why) => {
    console.error(why);
    process.exit(1);
  },
);
