"""Forks while a producer has a buffered event and its locks are held. ../fork_test.go checks what the node receives."""

import os
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor, wait

# Without its hooks, the library must notice the fork by the process id. The interpreter keeps its own, because it can't
# survive a fork without them while a thread waits for a lock.
if sys.argv[1] == "without-hooks":
    os.register_at_fork = lambda **hooks: None

from penstock import Event, NotCommitted, Producer, UnknownOutcome

shop = Producer(os.environ["ADDRESS"], "c", "/s")
closed = Producer(os.environ["ADDRESS"], "c", "/s")
closed.close()

committed = shop.enqueue(Event("t"))
committed.result()

locked, forked = threading.Event(), threading.Event()
callbacks = []


def enqueue_and_hold_locks():
    global buffered
    with shop._queue._lock:
        buffered = shop.enqueue(Event("t"))
        buffered.add_done_callback(callbacks.append)
        with buffered._condition:
            locked.set()
            forked.wait()


def run_child():
    signal.alarm(60)  # A deadlocked child must not outlive the test.

    wait([buffered])
    assert isinstance(buffered.exception(), UnknownOutcome)
    assert callbacks == []
    assert committed.result().position
    assert isinstance(closed.enqueue(Event("t")).exception(), NotCommitted)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(shop.send, [Event("t")] * 4))

    shop.enqueue(Event("t"))
    shop.close()
    os._exit(0)


threading.Thread(target=enqueue_and_hold_locks, daemon=True).start()
locked.wait()

for _ in range(2):
    if os.fork() == 0:
        run_child()

    # An exception would hang at exit, where the library waits for the locks that the other thread holds.
    if status := os.wait()[1]:
        print(f"the child ended with the wait status {status}", flush=True)
        os._exit(1)

forked.set()
buffered.result()
shop.close()
