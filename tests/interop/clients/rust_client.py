"""Reads a cluster with the Rust client of TiKV. The commands and answers are those of go/main.go."""

import asyncio
import os
import sys

from tikv_client import TransactionClient

# The client logs to standard output.
answers = os.fdopen(os.dup(1), "w")
os.dup2(2, 1)
# The client expects an event loop.
asyncio.set_event_loop(asyncio.new_event_loop())
client = TransactionClient.connect(sys.argv[1:])
for line in sys.stdin:
    command, *keys = line.encode().split()
    try:
        snapshot = client.snapshot(client.current_timestamp(), False)
        if command == b"get":
            count = int(snapshot.get(keys[0]) is not None)
        elif command == b"batch_get":
            count = len(snapshot.batch_get(keys))
        else:
            count = len(snapshot.scan(keys[0], keys[1], 10_000))
        print("ok", count, file=answers, flush=True)
    except Exception as error:
        print("error", str(error).replace("\n", " "), file=answers, flush=True)
