#!/usr/bin/env python3
"""Writes a key and reads it back."""

from cluster import Cluster

cluster = Cluster()
cluster.retry(lambda client: client.put("/app/greeting", "hello"))
value, _ = cluster.retry(lambda client: client.get("/app/greeting"))
print(value.decode())
