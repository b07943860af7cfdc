"""Creates a producer and forks a worker as uWSGI does. ../fork_test.go checks what the node receives."""

import ctypes
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

from penstock import Event, Producer

shop = Producer(os.environ["ADDRESS"], "c", "/s")

# Only some children would hang or crash, so check the cause as well.
assert threading.active_count() == 1, "a thread that waits for a lock would corrupt the locks of the child"

# Calling the C library directly skips all at-fork hooks, including those with which the interpreter repairs itself.
if ctypes.PyDLL(None).fork() == 0:
    signal.alarm(60)  # A deadlocked child must not outlive the test.
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(shop.send, [Event("t")] * 400))
    os._exit(0)

status = os.wait()[1]
assert status == 0, f"the child ended with the wait status {status}"
shop.send(Event("t"))
