#!/usr/bin/env python3
"""Stores a value in SQLite, unless the token is stale: fenced_write.py FILE VALUE"""

import os
import sqlite3
import sys

path, value = sys.argv[1:]
token = int(os.environ["ETCD_LOCK_REV"])

with sqlite3.connect(path) as db:
    db.execute("CREATE TABLE IF NOT EXISTS report (id PRIMARY KEY, token, value)")
    db.execute("INSERT OR IGNORE INTO report VALUES (1, 0, '')")
    # The check and the write must be one atomic step.
    update = db.execute(
        "UPDATE report SET token = :token, value = :value WHERE token <= :token",
        {"token": token, "value": value},
    )
if update.rowcount == 0:
    sys.exit("stale token")
print("stored", value)
