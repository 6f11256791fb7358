#!/usr/bin/env python3
"""Keeps a file equal to a key, and runs a command after each change:

    follow.py config/web /etc/web.conf systemctl reload web
"""

import os
import subprocess
import sys
import time

import etcd3

host, port = os.environ.get("ETCD", "127.0.0.1:2379").rsplit(":", 1)
key, path, *command = sys.argv[1:]
written = None


def write(value):
    global written
    if value == written:
        return
    # The program never sees half a file.
    with open(path + ".new", "wb") as file:
        file.write(value)
    os.rename(path + ".new", path)
    written = value
    if command:
        subprocess.run(command, check=True)


def follow(client):
    now = client.get_response(key)
    for kv in now.kvs:
        write(kv.value)
    # From the next revision on, so that no change is missed in between.
    changes, _ = client.watch(key, start_revision=now.header.revision + 1)
    for change in changes:
        if isinstance(change, etcd3.events.PutEvent):
            write(change.value)


while True:
    try:
        follow(etcd3.client(host, int(port)))
    except etcd3.exceptions.Etcd3Exception as why:
        # The member restarts, for example.
        print(f"{type(why).__name__}; trying again", file=sys.stderr)
        time.sleep(1)
