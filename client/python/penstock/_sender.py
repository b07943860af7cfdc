"""A producer's two background threads, one of which sends requests while the other enforces deadlines."""

import atexit
import functools
import logging
import math
import os
import sys
import threading
import time
import uuid
from collections.abc import Callable
from concurrent.futures import Future, wait

from ._cancel import Cancellation
from ._connection import Connection, Failure, Success
from ._event import Event, NotCommitted, Receipt, encode
from ._fork import ProcessKey, ReceiptFuture, current_process
from ._queue import CANCELLED, Pending, Queue, log, report
from ._route import Route, concerns_one_node

# The limits of one request. They are well below a node's defaults.
_REQUEST_EVENTS = 1000
_REQUEST_BYTES = 1 << 20
_TICK = 0.01
# How long the next request waits for woken callers. They are ready to run, so only a blocked event loop takes this long.
_CALLER_TIMEOUT = 0.005

# How long to wait for buffered events at exit. This is less than the 10 s after which Docker kills a container.
EXIT_TIMEOUT = 5.0


class Sender:
    """Sends the events of one producer in one process.

    Its public methods never wait for an outcome. They return futures, which Producer blocks on and AsyncProducer awaits.
    """

    def __init__(self, source: str, route: Route, new_connection: Callable[[], Connection], queue: Queue) -> None:
        self._source = source
        self._process = current_process()
        self._route = route
        self._new_connection = new_connection
        self._connection = new_connection()
        self.queue = queue

        # The size limits of the next request, which shrink after failures as client/sender.go explains.
        self._events, self._body_bytes = _REQUEST_EVENTS, _REQUEST_BYTES

        self._threads = (
            threading.Thread(target=self._send_all, name="penstock sender", daemon=True),
            threading.Thread(target=self._watch_deadlines, name="penstock deadlines", daemon=True),
        )
        self._unstarted = list(self._threads)
        self._start_lock = threading.RLock()

    def _start(self) -> None:
        """Starts the threads unless they are running. After a RuntimeError, the next call tries again.

        They must not start before the first event. uWSGI forks without telling the interpreter, and a thread that is
        waiting for a lock at that moment makes other locks hang or crash in the child.
        """
        with self._start_lock:
            if not self._unstarted or self.queue.closed:
                return

            _open.add(self)
            _close_with_process(self._process)

            while self._unstarted:
                thread = self._unstarted.pop()
                try:
                    thread.start()
                except RuntimeError:
                    self._unstarted.append(thread)
                    raise

    def in_own_thread(self) -> bool:
        return threading.current_thread() in self._threads

    def submit(self, event: Event, timeout: float | None) -> Pending:
        """Encodes and queues the event. If it is invalid or can't be queued, its future fails immediately."""
        self._start()

        # uuid4 reads the kernel's random source each time, so forked processes never generate the same ids.
        id = uuid.uuid4().hex if event.id is None or event.id == "" else event.id
        pending = Pending(id, deadline_after(timeout), ReceiptFuture(id, self.queue.unseen))

        try:
            pending.text = encode(event, pending.id, self._source)
            self.queue.add(pending, may_wait=not self.in_own_thread())
        except NotCommitted as error:
            pending.future.set_exception(error)
        except (TypeError, ValueError, RecursionError) as error:
            pending.future.set_exception(NotCommitted(f"not committed: {error}", pending.id))
        else:
            pending.future.add_done_callback(lambda f: self.queue.fail(pending, CANCELLED) if f.cancelled() else None)
        return pending

    def prepare_cancel(
        self, id: str | None, idempotency_key: str | None, source: str | None, timeout: float | None
    ) -> tuple[Cancellation, list[Future[None]]]:
        """Returns the cancellation and the sends that must finish first, so that it can't arrive before its event."""
        if bool(id) == bool(idempotency_key):
            raise ValueError("want either id or idempotency_key")
        name = id or idempotency_key or ""

        request = {"source": source or self._source, "id" if id else "idempotency_key": name}
        sends = self.queue.outcomes_of(name)
        if not id or request["source"] != self._source:
            sends = []
        return Cancellation(request, self._route.copy(), self._new_connection(), deadline_after(timeout)), sends

    def _inherited(self) -> bool:
        """Reports whether this is a child's copy of its parent's sender.

        The two loops check this after they have waited, because gevent turns threads into greenlets, which survive a fork.
        """
        return current_process() != self._process

    def stop(self) -> int:
        """Stops the threads, fails the remaining events, and returns their number."""
        _open.discard(self)
        try:
            return self.queue.stop()
        finally:
            self._connection.interrupt(permanently=True)

    def _watch_deadlines(self) -> None:
        while self.queue.await_work():
            time.sleep(_TICK)
            if self._inherited():
                return

            self.queue.expire()
            self._connection.interrupt()
            self._connection.probe_if_late()

    def _send_all(self) -> None:
        """Sends one request at a time, always with the oldest events, which keeps them in order."""
        while self.queue.await_work() and not self.queue.stopped.wait(self._route.wait()):
            if self._inherited():
                return

            batch, body = self.queue.take(self._events, self._body_bytes)
            if not batch:
                continue

            began = time.monotonic()
            address = self._route.current
            response = self._connection.post(address, body, len(batch), self._route.may_leave())
            if self._inherited():
                return

            if isinstance(response, Success):
                self._commit(batch, response)
                _let_callers_run(batch)
                continue

            self.queue.release(batch, began if response.unknown else math.inf)
            if self._handle_failure(batch, len(body), response) and not self.queue.stopped.is_set():
                self.queue.last_failure = f"{address.host}:{address.port}: {response.reason}"
                log.warning("a request will be retried: %s", self.queue.last_failure)

        self._connection.close()

    def _commit(self, batch: list[Pending], response: Success) -> None:
        self._route.succeeded(response.node, response.leader)
        self.queue.last_failure = ""
        self._events = min(2 * self._events, _REQUEST_EVENTS)

        for event, result in zip(batch, response.results):
            if result.get("conflict"):
                self.queue.release([event], math.inf)
                self.queue.fail(event, "the channel has another event with this id")
            else:
                duplicate = "duplicate_of" in result
                poisoned = result.get("poisoned", False)
                self.queue.commit(event, Receipt(event.id, result["position"], duplicate, poisoned))

    def _handle_failure(self, batch: list[Pending], size: int, failure: Failure) -> bool:
        """Handles a failed request. Returns whether all its events stay in the queue."""
        problem = failure.problem
        half = max(len(batch) // 2, 1)

        if failure.unknown or problem is None or concerns_one_node(problem.status):
            # The node may be down or full, so try the next one.
            self._events = half
            self._route.back_off(failure.retry_after)
            self._route.next()
        elif isinstance(failure.ordinal, int) and 0 <= failure.ordinal < len(batch):
            # The node has named the invalid event, so only that one fails.
            self._events = half
            self.queue.fail(batch[failure.ordinal], failure.reason, problem)
            return False
        elif problem.status == 429:
            # Stay with this node, because moving on would only spread the overload.
            self._events = half
            self._route.back_off(failure.retry_after)
        elif problem.status == 413 and len(batch) > 1:
            self._body_bytes = size // 2
        elif problem.status == 400 and len(batch) > 1:
            # Halve the request until the invalid event is alone.
            self._events = half
        else:
            self._events = min(2 * self._events, _REQUEST_EVENTS)
            for event in batch:
                self.queue.fail(event, failure.reason, problem)
            return False
        return True


def _let_callers_run(batch: list[Pending]) -> None:
    """Gives callers that send in a loop time to enqueue their next event.

    Otherwise they would miss the next request, and split into two groups that take turns.
    Callers wake up in order, so it is enough to wait for the last one.
    """
    last = batch[-1].caller
    if len(batch) > 1 and last is not None:
        last.acquire(timeout=_CALLER_TIMEOUT)


def deadline_after(timeout: float | None) -> float:
    return math.inf if timeout is None else time.monotonic() + timeout


_open: set[Sender] = set()


def _close_inherited_sockets() -> None:
    """Runs in the child of a fork, so that the child doesn't keep its parent's connections open."""
    while _open:
        _open.pop()._connection.close_inherited()


if hasattr(os, "register_at_fork"):  # Windows cannot fork.
    os.register_at_fork(after_in_child=_close_inherited_sockets)


@functools.cache
def _close_with_process(process: ProcessKey) -> None:
    """Registers _close_all with multiprocessing, whose children skip atexit. The cache limits this to once per process."""
    if "multiprocessing" not in sys.modules:
        return
    import multiprocessing.util

    def run_at_exit(close: Callable[[], None]) -> None:
        multiprocessing.util.Finalize(None, close, exitpriority=0)

    if multiprocessing.parent_process():
        run_at_exit(_close_all)
    else:
        # This may be a fork server's child that is still importing the application, and will then clear its finalizers.
        multiprocessing.util.register_after_fork(_close_all, run_at_exit)


@atexit.register  # Registering at import makes this run after the application's handlers, which may still send.
def _close_all() -> None:
    """Sends the events of all open producers, and reports those that fail, because nobody else will see their outcome."""
    senders = [sender for sender in _open.copy() if not sender._inherited()]
    outcomes = {sender: sender.queue.futures() for sender in senders}
    try:
        wait([sender.queue.close() for sender in senders], EXIT_TIMEOUT)
    finally:  # also after Ctrl-C
        for sender in senders:
            sender.stop()
            _report_failed(outcomes[sender])
            if earlier := sender.queue.unseen.take():
                report(logging.ERROR, f"penstock: {earlier}")


def _report_failed(futures: list[Future[Receipt]]) -> None:
    errors = [error for future in futures if future.done() and not future.cancelled() and (error := future.exception())]
    if errors:
        report(
            logging.ERROR,
            f"penstock: the program ends, and {len(errors)} events have no receipt; the last: {errors[-1]}",
        )
