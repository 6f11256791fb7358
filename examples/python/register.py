#!/usr/bin/env python3
"""Registers a service for as long as this program runs, or finds it:

    register.py web 10.0.0.7:80
    register.py web
"""

import os
import sys
import time

import etcd3

host, port = os.environ.get("ETCD", "127.0.0.1:2379").rsplit(":", 1)
client = etcd3.client(host, int(port))
service = sys.argv[1]

if len(sys.argv) == 2:
    for address, _ in client.get_prefix(f"services/{service}/"):
        print(address.decode())
    sys.exit()

address = sys.argv[2]
while True:
    try:
        lease = client.lease(ttl=10)
        client.put(f"services/{service}/{address}", address, lease)
        # The answer is 0 if the lease has expired: then register again.
        while lease.refresh()[0].TTL > 0:
            time.sleep(3)
    except etcd3.exceptions.Etcd3Exception as why:
        # The member restarts, for example.
        print(f"{type(why).__name__}; trying again", file=sys.stderr)
        time.sleep(1)
