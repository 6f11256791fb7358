#!/usr/bin/env python3
"""Keeps a copy of a prefix in memory, and prints it: cache.py PREFIX"""

import json
import math
import sys
from collections.abc import Callable

from etcd3.exceptions import RevisionCompactedError
from etcd3.utils import increment_last_byte

from cluster import Client, Cluster, watch


class Cache:
    def __init__(self, prefix: str, changed: Callable[[dict[bytes, bytes]], None]):
        self.prefix = prefix.encode()
        self.changed = changed
        self.values: dict[bytes, bytes] = {}
        self.revision = 0

    def load(self, client: Client) -> None:
        response = client.get_prefix_response(self.prefix)
        # Replace everything, so that deleted keys disappear.
        self.values = {kv.key: kv.value for kv in response.kvs}
        self.revision = response.header.revision
        self.changed(self.values)

    def follow(self, client: Client) -> None:
        for response in watch(
            client,
            key=self.prefix,
            range_end=increment_last_byte(self.prefix),
            start_revision=self.revision + 1,
        ):
            for event in response.events:
                if event.type == event.DELETE:
                    del self.values[event.kv.key]
                else:
                    self.values[event.kv.key] = event.kv.value
                self.revision = event.kv.mod_revision
            # A response holds whole transactions, so this state existed.
            self.changed(self.values)

    def run(self, cluster: Cluster) -> None:
        while True:
            cluster.retry(self.load, math.inf)
            try:
                cluster.retry(self.follow, math.inf)
            except RevisionCompactedError:
                print("reloading: the revision has been compacted", file=sys.stderr)


def show(values: dict[bytes, bytes]) -> None:
    text = {key.decode(): value.decode() for key, value in values.items()}
    print(json.dumps(text, sort_keys=True, separators=(",", ":")), flush=True)


if __name__ == "__main__":
    Cache(sys.argv[1], show).run(Cluster())
