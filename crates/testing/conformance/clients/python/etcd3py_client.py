"""Python's etcd3-py, which uses the JSON gateway, against a server.

Usage: etcd3py_client.py HOST PORT [USER PASSWORD]. Prints what it did; exits 1 with a traceback at the first wrong answer.
"""

import sys
import threading

from etcd3 import Client, EventType, Txn


def step(name):
    print("etcd3-py:", name, flush=True)


def key_values(c):
    step("put, get, delete")
    c.put("key", "one")
    found = c.range("key").kvs[0]
    assert found.value == b"one" and found.version == 1, found
    assert c.put("key", "two", prev_kv=True).prev_kv.value == b"one"
    for i in range(12):
        c.put("many/%02d" % i, bytes([i, 255]))
    answer = c.range("many/", prefix=True, limit=5, sort_order="DESCEND", sort_target="KEY")
    assert answer.count == 12 and answer.more and answer.kvs[0].value == b"\x0b\xff", answer
    assert c.delete_range("many/", prefix=True).deleted == 12
    assert not c.range("many/", prefix=True).kvs


def transactions(c):
    step("transactions")
    txn = Txn(c)
    txn.If(txn.key("key").value == b"two").If(txn.key("key").version > 1)
    txn.Then(txn.put("key", "three")).Then(txn.range("key")).Else(txn.delete("key"))
    done = txn.commit()
    assert done.succeeded and done.responses[1].response_range.kvs[0].value == b"three", done


def leases(c):
    step("leases")
    lease = c.Lease(ttl=100)
    lease.grant()
    c.put("leased", "x", lease=lease.ID)
    assert c.range("leased").kvs[0].lease == lease.ID
    lease.keepalive_once()
    assert 90 < lease.ttl() <= 100
    lease.revoke()
    assert not c.range("leased").kvs


def watches(c):
    step("watches")
    begun = c.put("watched", "0").header.revision
    for i in range(1, 3):
        c.put("watched", str(i))
    c.delete_range("watched")
    seen = []
    with c.Watcher(key="watched", start_revision=begun) as watcher:
        for event in watcher:
            seen.append((event.type, event.value))
            if event.type == EventType.DELETE:
                break
    assert seen[:3] == [(EventType.PUT, b"0"), (EventType.PUT, b"1"), (EventType.PUT, b"2")] and len(seen) == 4, seen
    threading.Timer(0.3, lambda: c.put("soon", "now")).start()
    event = c.Watcher(key="soon").watch_once(timeout=10)
    assert event and event.value == b"now", event


def locks(c):
    step("locks of the server")
    held = c.lock("shared")
    assert held.key.startswith(b"shared/")
    got = []
    waits = threading.Thread(target=lambda: got.append(c.lock("shared").key))
    waits.start()
    waits.join(0.3)
    assert waits.is_alive() and not got
    c.unlock(held.key)
    waits.join(20)
    c.unlock(got[0])
    step("locks of the client")
    with c.Lock("mine") as lock:
        assert lock.is_acquired


def main(host, port, user=None, password=None):
    c = Client(host, int(port), username=user, password=password, timeout=20)
    if user:
        c.auth()
    for part in (key_values, transactions, leases, watches, locks):
        part(c)
    step("done")


main(*sys.argv[1:])
