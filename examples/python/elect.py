#!/usr/bin/env python3
"""Works only while it leads an election: elect.py ELECTION NAME"""

import math
import sys
import time

from cluster import Client, Cluster
from session import Claim, Expired, Session, on_signal

election, name = sys.argv[1:]
cluster = Cluster()


def lead(session: Session) -> None:
    claim = Claim(session, election)
    claim.acquire(name)

    def work(client: Client) -> bool:
        # The comparison rejects the write of a leader that has been replaced.
        op = client.transactions
        succeeded, _ = client.transaction(
            compare=[op.create(claim.key) == claim.create_revision],
            success=[op.put(f"{election}-result", name)],
            failure=[],
        )
        return bool(succeeded)

    while session.retry(work):
        print(name, "leads", flush=True)
        session.renew()
        time.sleep(1)
    raise Expired


on_signal(sys.exit)
while True:
    session = Session(cluster, math.inf)
    try:
        lead(session)
    except Expired:
        print("campaigning again", file=sys.stderr)
    finally:
        session.close()
