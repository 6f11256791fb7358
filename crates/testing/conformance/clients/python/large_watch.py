"""A watch of many large values by a client with gRPC's usual limit of 4 MiB for a message.

Usage: large_watch.py HOST PORT. Exits 1 with a traceback unless every event arrives.
"""

import queue
import sys
import threading

import etcd3

CLIENTS = 32
PUTS_EACH = 10
VALUE = "x" * 300_000


def put_all(host, port, client):
    c = etcd3.client(host=host, port=port, timeout=60)
    for n in range(PUTS_EACH):
        c.put("/large/%d/%d" % (client, n), VALUE)


def main(host, port):
    events = queue.Queue()
    watcher = etcd3.client(host=host, port=port, timeout=60)
    # Responses that fail end the callback with an exception instead of a response.
    watcher.add_watch_prefix_callback("/large/", events.put)
    threads = [
        threading.Thread(target=put_all, args=(host, port, client)) for client in range(CLIENTS)
    ]
    for thread in threads:
        thread.start()
    keys = set()
    while len(keys) < CLIENTS * PUTS_EACH:
        response = events.get(timeout=60)
        if isinstance(response, Exception):
            raise response
        keys.update(event.key for event in response.events)
    for thread in threads:
        thread.join()
    print("large watch: all", len(keys), "events")


main(sys.argv[1], int(sys.argv[2]))
