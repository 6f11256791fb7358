"""OpenStack's etcd3gw, which uses the JSON gateway, against a server.

Usage: etcd3gw_client.py HOST PORT. Prints what it did; exits 1 with a traceback at the first wrong answer.
"""

import sys
import threading

import etcd3gw


def step(name):
    print("etcd3gw:", name, flush=True)


def key_values(c):
    step("put, get, delete")
    assert c.put("key", "one") is True
    assert c.get("key") == [b"one"]
    assert c.get("missing") == []
    [(value, meta)] = c.get("key", metadata=True)
    assert value == b"one" and meta["version"] == "1" and meta["key"] == b"key", meta
    for i in range(12):
        c.put("many/%02d" % i, str(i))
    assert len(c.get_prefix("many/")) == 12
    assert c.delete_prefix("many/") is True
    assert c.get_prefix("many/") == []
    assert c.delete("key") is True
    assert c.delete("key") is False


def transactions(c):
    step("transactions")
    assert c.create("once", "a") is True
    assert c.create("once", "b") is False
    assert c.replace("once", "a", "c") is True
    assert c.replace("once", "a", "d") is False
    assert c.get("once") == [b"c"]


def leases(c):
    step("leases")
    lease = c.lease(100)
    c.put("leased", "x", lease=lease)
    assert lease.keys() == [b"leased"]
    assert 90 < lease.ttl() <= 100
    assert lease.refresh() == 100
    assert lease.revoke() is True
    assert c.get("leased") == []


def watches(c):
    step("watches")
    events, cancel = c.watch_prefix("watched/")
    for i in range(3):
        c.put("watched/%d" % i, str(i))
    c.delete("watched/0")
    seen = [next(events) for _ in range(4)]
    assert [e["kv"]["key"] for e in seen] == [b"watched/0", b"watched/1", b"watched/2", b"watched/0"], seen
    assert [e.get("type", "PUT") for e in seen] == ["PUT"] * 3 + ["DELETE"], seen
    first = int(seen[0]["kv"]["mod_revision"])
    cancel()
    threading.Timer(0.2, lambda: c.put("soon", "now")).start()
    assert c.watch_once("soon", timeout=10)["kv"]["value"] == b"now"
    again = c.watch_once("watched/0", timeout=10, start_revision=first)
    assert again["kv"]["value"] == b"0", again


def locks(c):
    step("locks")
    with c.lock("shared", ttl=100) as lock:
        assert lock.is_acquired()
        assert lock.refresh() == 100
        assert c.lock("shared", ttl=100).acquire() is False
    other = c.lock("shared", ttl=100)
    assert other.acquire() is True
    assert other.release() is True


def main(host, port):
    c = etcd3gw.client(host=host, port=int(port), timeout=20)
    assert "version" in c.status() and len(c.members()) == 1
    for part in (key_values, transactions, leases, watches, locks):
        part(c)
    step("done")


main(*sys.argv[1:])
