#!/usr/bin/env python3
"""Takes unique, consecutive numbers from a counter: counter.py KEY COUNT"""

import sys
import uuid
from functools import partial

from cluster import Client, Cluster


def increment(client: Client, key: str, receipt: str, lease: int) -> int:
    """Adds one to the key, at most once for each receipt."""
    op = client.transactions
    while True:
        value, meta = client.get(key)
        number = int(value or 0) + 1
        # A key that does not exist has revision 0.
        revision = meta.mod_revision if meta else 0
        succeeded, responses = client.transaction(
            compare=[op.mod(key) == revision, op.create(receipt) == 0],
            success=[op.put(key, str(number)), op.put(receipt, str(number), lease)],
            failure=[op.get(receipt)],
        )
        if succeeded:
            return number
        if responses[0]:
            # An earlier attempt was applied, but its response was lost.
            recorded, _ = responses[0][0]
            return int(recorded)


key, count = sys.argv[1:]
cluster = Cluster()
# The lease deletes the receipts after an hour.
lease = cluster.retry(lambda client: client.lease(3600)).id
for _ in range(int(count)):
    receipt = f"{key}/receipts/{uuid.uuid4()}"
    attempt = partial(increment, key=key, receipt=receipt, lease=lease)
    print(cluster.retry(attempt), flush=True)
