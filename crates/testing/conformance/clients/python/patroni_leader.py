"""Holds a leader lock with Patroni's etcd3 client, and exits at the first failed renewal.

    patroni_leader.py HOST:PORT [use_proxies]
"""
import http.client
import json
import sys
import time
from collections import Counter

from patroni.dcs import get_dcs
from patroni.version import __version__


def server_version() -> str:
    """Waits until the server is up."""
    while True:
        try:
            connection = http.client.HTTPConnection(sys.argv[1])
            connection.request("GET", "/version")
            return json.load(connection.getresponse())["etcdserver"]
        except (OSError, ValueError):
            time.sleep(0.1)


store = {"hosts": sys.argv[1], "username": "root", "password": "secret", "use_proxies": "use_proxies" in sys.argv}
dcs = get_dcs({"scope": "main", "name": "one", "ttl": 60, "loop_wait": 0, "retry_timeout": 20, "etcd3": store})
if not dcs.get_cluster().leader:
    assert dcs.attempt_to_acquire_leader()
renewals: Counter[str] = Counter()
while True:
    time.sleep(0.2)
    version = server_version()
    cluster = dcs.get_cluster()
    assert dcs.update_leader(None) if __version__ < "4" else dcs.update_leader(cluster, None)
    renewals[version] += 1
    print(f"renewed {renewals[version]} times at {version}")
