"""python-etcd 0.4.5, the client of the v2 API, against a server: everything that its documentation shows.

Usage: python_etcd_client.py HOST PORT. Prints what it did; exits 1 with a traceback at the first wrong answer.
"""

import sys
import threading

import etcd


def step(name):
    print("python-etcd:", name, flush=True)


def raises(error, call, *arguments, **options):
    try:
        result = call(*arguments, **options)
    except error:
        return
    raise AssertionError(f"{call.__name__}{arguments} gave {result} instead of {error.__name__}")


def cluster(c, address):
    step("cluster")
    assert c.machines == [address], c.machines
    assert c.leader["clientURLs"] == [address], c.leader
    assert [member["name"] for member in c.members.values()] == ["default"], c.members
    assert c.stats["state"] == "StateLeader" and c.store_stats["setsSuccess"] >= 0
    assert c.leader_stats["followers"] == {}


def keys(c):
    step("keys")
    written = c.write("/nodes/n1", "äö <&>")
    assert written.newKey and written.action == "set" and written.etcd_index == written.modifiedIndex
    assert c.read("/nodes/n1").value == "äö <&>"
    assert c.read("/nodes/n1", quorum=True).value == "äö <&>"
    c.write("/nodes/n2", 2, ttl=100)
    assert 95 < c.read("/nodes/n2").ttl <= 100
    assert "/nodes/n1" in c and "/nodes/n3" not in c
    children = c.read("/nodes", recursive=True, sorted=True).children
    assert [child.key for child in children] == ["/nodes/n1", "/nodes/n2"]
    raises(etcd.EtcdKeyNotFound, c.read, "/missing")
    raises(etcd.EtcdNotFile, c.write, "/nodes", "value")
    raises(etcd.EtcdNotDir, c.write, "/nodes/n1/below", "value")
    raises(etcd.EtcdDirNotEmpty, c.delete, "/nodes", dir=True)
    raises(etcd.EtcdRootReadOnly, c.delete, "/", recursive=True)


def conditions(c):
    step("conditions")
    first = c.write("/cas", "1", prevExist=False)
    raises(etcd.EtcdAlreadyExist, c.write, "/cas", "2", prevExist=False)
    raises(etcd.EtcdCompareFailed, c.write, "/cas", "2", prevValue="x")
    second = c.write("/cas", "2", prevIndex=first.modifiedIndex)
    assert second.action == "compareAndSwap" and second.createdIndex == first.createdIndex
    third = c.read("/cas")
    third.value = "3"
    assert c.update(third).value == "3"
    raises(etcd.EtcdCompareFailed, c.delete, "/cas", prevValue="2")
    assert c.delete("/cas", prevValue="3").action == "compareAndDelete"


def queue(c):
    step("keys in order")
    for value in ["a", "b", "c"]:
        c.write("/queue", value, append=True)
    children = list(c.read("/queue", sorted=True).children)
    assert [child.value for child in children] == ["a", "b", "c"]
    assert all(len(child.key) == len("/queue/") + 20 for child in children), children
    assert c.delete("/queue", recursive=True).action == "delete"


def watches(c, other):
    step("watches")
    c.write("/watched/key", "old")
    timer = threading.Timer(0.3, lambda: other.write("/watched/key", "new"))
    timer.start()
    event = c.watch("/watched", recursive=True, timeout=20)
    assert event.value == "new" and event._prev_node.value == "old", event
    timer.join()
    assert c.read("/watched/key", wait=True, waitIndex=event.modifiedIndex).value == "new"
    events = []
    for event in c.eternal_watch("/watched/key", index=event.modifiedIndex):
        events.append(event.value)
        if len(events) == 2:
            break
        other.write("/watched/key", "newer")
    assert events == ["new", "newer"], events
    raises(etcd.EtcdWatchTimedOut, c.watch, "/watched", timeout=0.2)


def locks(c, other):
    step("locks")
    mine, theirs = etcd.Lock(c, "job"), etcd.Lock(other, "job")
    assert mine.acquire(lock_ttl=60) and mine.is_acquired
    assert not theirs.acquire(blocking=False, lock_ttl=60)
    timer = threading.Timer(0.3, mine.release)
    timer.start()
    assert theirs.acquire(lock_ttl=60, timeout=20)
    timer.join()
    theirs.release()


def main(host, port):
    c, other = (etcd.Client(host=host, port=int(port), read_timeout=20) for _ in range(2))
    cluster(c, f"http://{host}:{port}")
    keys(c)
    conditions(c)
    queue(c)
    watches(c, other)
    locks(c, other)
    step("all as documented")


main(*sys.argv[1:])
