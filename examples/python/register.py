#!/usr/bin/env python3
"""Registers a service while this program runs, or looks it up:

register.py web 10.0.0.7:80
register.py web
"""

import math
import sys
import time

from cluster import Cluster
from session import RENEWAL_INTERVAL, Expired, Session, on_signal

cluster = Cluster()
prefix = f"services/{sys.argv[1]}/"

if len(sys.argv) == 2:
    for kv in cluster.retry(lambda client: client.get_prefix_response(prefix)).kvs:
        print(kv.value.decode())
    sys.exit()

address = sys.argv[2]
on_signal(sys.exit)
while True:
    session = Session(cluster, math.inf)
    try:
        session.put(prefix + address, address)
        while True:
            time.sleep(RENEWAL_INTERVAL)
            session.renew()
    except Expired:
        print("the lease has ended; registering again", file=sys.stderr)
    except SystemExit:
        session.close()
        raise
