"""Buffers events until they are committed or have failed."""

import contextlib
import logging
import math
import sys
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from dataclasses import dataclass

from ._event import NotCommitted, Problem, Receipt, UnknownOutcome
from ._fork import ReceiptFuture
from ._unseen import Unseen

CANCELLED = "the caller has cancelled it"
CLOSED = "the producer is closed"
TIMED_OUT = "the timeout has passed"

log = logging.getLogger("penstock")


def report(level: int, loss: str) -> None:
    """Logs lost events. Falls back to stderr, because logging.config disables existing loggers by default."""
    if log.disabled:
        print(loss, file=sys.stderr)
    else:
        log.log(level, loss)


@dataclass(eq=False, slots=True)
class Pending:
    id: str
    deadline: float
    future: ReceiptFuture
    text: bytes = b""
    admitted: Future[None] | None = None  # set if it had to wait for capacity; done when that wait is over
    place: int = 0  # how many events were in the buffer when it was admitted
    started: bool = False  # the future can no longer be cancelled
    sending: bool = False  # the event is part of the request in flight
    unknown_since: float = math.inf  # the start of its first request with an unknown outcome
    caller: threading.Lock | None = None  # held while a call of send waits for the outcome

    @contextlib.contextmanager
    def awaited(self) -> Iterator[None]:
        """Holds a lock while the caller waits, so that the sender can tell when the caller has woken up."""
        lock = threading.Lock()
        with lock:
            self.caller = lock
            yield

    def start(self) -> bool:
        """Returns False if the caller has cancelled the event."""
        if not self.started:
            self.started = True
            self.future.set_running_or_notify_cancel()
        return not self.future.cancelled()


class Queue:
    """A thread-safe event buffer. It resolves futures outside its lock, because they run the application's callbacks."""

    def __init__(self, max_events: int, max_bytes: int, retry_for: float) -> None:
        self._max_events = max_events
        self._max_bytes = max_bytes
        self._retry_for = retry_for

        self._lock = threading.RLock()
        self._work = threading.Condition(self._lock)
        self._events: OrderedDict[Pending, None] = OrderedDict()  # oldest first, including the events in flight
        # Events that are waiting for capacity are admitted in order, so that small events cannot starve a large one.
        self._waiting: OrderedDict[Pending, None] = OrderedDict()

        self._count = self._bytes = 0  # totals for the admitted events that are still unresolved
        self._cancelled = 0  # the number of events that their callers have cancelled
        self._first_deadline = math.inf

        self.unseen = Unseen()
        self.closed = False
        self._drained = _signal()
        self.stopped = threading.Event()
        self.last_failure = ""  # why the last request failed

    def add(self, event: Pending, *, may_wait: bool) -> None:
        """Queues the event or raises NotCommitted. If the queue is full, the caller must wait for event.admitted."""
        size = len(event.text)
        if size > self._max_bytes:
            raise _rejected(event, f"the event has {size} bytes, and the producer's max_bytes is {self._max_bytes}")

        with self._lock:
            if self.closed:
                raise _rejected(event, CLOSED)
            if time.monotonic() >= event.deadline:
                raise _rejected(event, self._with_last_failure(TIMED_OUT))

            if self._fits(event) and not (may_wait and self._waiting):
                self._append(event)
            elif may_wait:
                event.admitted = _signal()
                self._waiting[event] = None
            else:
                reason = "the producer is full, and its own threads cannot wait for capacity"
                raise _rejected(event, self._with_last_failure(reason))

            self._first_deadline = min(self._first_deadline, event.deadline)

    def _append(self, event: Pending) -> None:
        event.place = self._count
        self._events[event] = None
        self._count += 1
        self._bytes += len(event.text)
        self._work.notify_all()

    def await_work(self) -> bool:
        """Returns False once the queue has stopped."""
        with self._lock:
            self._work.wait_for(lambda: self._events or self.stopped.is_set())
            return not self.stopped.is_set()

    def take(self, max_events: int, body_bytes: int) -> tuple[list[Pending], bytes]:
        """Returns the oldest events for a request, and its body. They stay in the queue."""
        batch: list[Pending] = []
        overdue = []

        with self._lock:
            size = 1
            now = time.monotonic()
            for event in self._events:
                size += len(event.text) + 1
                is_full = len(batch) == max_events or (batch and size > body_bytes)
                if self.stopped.is_set() or is_full:
                    break
                if now >= event.deadline or not event.start():
                    overdue.append((event, TIMED_OUT))
                elif now - event.unknown_since > self._retry_for:
                    reason = f"not retried after {self._retry_for}s, because the channel may have forgotten its id"
                    overdue.append((event, reason))
                else:
                    event.sending = True
                    batch.append(event)

            body = b"[%b]" % b",".join(event.text for event in batch)

        for event, reason in overdue:
            self.fail(event, self._with_last_failure(reason))
        return batch, body

    def release(self, batch: list[Pending], unknown_since: float) -> None:
        """Notes that a request ended without a receipt for these events.

        unknown_since is the start of the request if its outcome is unknown, and otherwise infinite.
        """
        with self._lock:
            for event in batch:
                # Set this before clearing sending, because fail reads both fields without the lock.
                event.unknown_since = min(event.unknown_since, unknown_since)
                event.sending = False

    def expire(self) -> None:
        with self._lock:
            now = time.monotonic()
            if now < self._first_deadline:
                return

            events = [*self._waiting, *self._events]
            late = [event for event in events if event.deadline <= now]
            self._first_deadline = min((e.deadline for e in events if e.deadline > now), default=math.inf)

        for event in late:
            self.fail(event, self._with_last_failure(TIMED_OUT))

    def commit(self, event: Pending, receipt: Receipt) -> None:
        self._finish(event, lambda: event.future.set_result(receipt))

    def fail(self, event: Pending, reason: str, problem: Problem | None = None) -> None:
        """Fails the event with UnknownOutcome if a request may have committed it, and otherwise with NotCommitted."""

        def resolve() -> None:
            if event.sending or event.unknown_since < math.inf:
                event.future.set_exception(UnknownOutcome(f"outcome unknown: {reason}", event.id, problem))
            else:
                event.future.set_exception(_rejected(event, reason, problem))

        if reason == CANCELLED:  # stop reports these
            event.future.look()
        self._finish(event, resolve, cancelled=reason == CANCELLED)

    def futures(self) -> list[Future[Receipt]]:
        """Returns the futures of the events that have no outcome yet."""
        with self._lock:
            return [event.future for event in (*self._events, *self._waiting)]

    def outcomes_of(self, id: str) -> list[Future[None]]:
        """Returns a signal for each event with this id that has no outcome yet. Raises NotCommitted after close."""
        with self._lock:
            if self.closed:
                raise NotCommitted(f"not committed: {CLOSED}", id)
            futures = [event.future for event in (*self._events, *self._waiting) if event.id == id]
        return [_signal_after(future) for future in futures]

    def close(self) -> Future[None]:
        """Rejects new events. The result is done when all others have their outcome."""
        with self._lock:
            self.closed = True
            self._proceed()
        return self._drained

    def await_drained(self, deadline: float) -> None:
        """Waits until a closed queue is empty. Waiting releases the lock, which a signal handler's thread may already hold."""
        with self._lock:
            self._work.wait_for(self._drained.done, min(deadline - time.monotonic(), threading.TIMEOUT_MAX / 2))

    def stop(self) -> int:
        """Fails the remaining events of a closed queue, and returns their number. It logs the cancelled ones."""
        with self._lock:
            if self.stopped.is_set():
                return 0

            self.stopped.set()
            self._work.notify_all()
            left = [*self._events, *self._waiting]

        if self._cancelled:  # asyncio.run silently cancels any remaining tasks when it returns.
            report(logging.WARNING, f"penstock: {self._cancelled} events were cancelled, and have no receipt")

        for event in left:
            self.fail(event, self._with_last_failure(CLOSED))
        return len(left)

    def _finish(self, event: Pending, resolve: Callable[[], None], *, cancelled: bool = False) -> None:
        """Resolves an event unless it is already resolved, and removes it so that it is never sent again."""
        with self._lock:
            had_capacity = event in self._events
            if not had_capacity and event not in self._waiting:
                return

            del (self._events if had_capacity else self._waiting)[event]
            wanted = event.start()
            size = len(event.text)
            event.text = b""
            if cancelled or not wanted:
                self._cancelled += 1

        try:
            if wanted:
                resolve()
        except BaseException:  # A callback's SystemExit or CancelledError would otherwise kill this thread.
            if threading.current_thread() is threading.main_thread():
                raise
            log.exception("a callback of event %s failed", event.id)
        finally:
            with self._lock:
                if had_capacity:
                    self._count -= 1
                    self._bytes -= size
                else:
                    _fire(event.admitted)
                self._proceed()

    def _proceed(self) -> None:
        """Admits waiting events that now fit, and signals when a closed queue is empty. The caller must hold the lock."""
        while self._waiting and self._fits(next(iter(self._waiting))):
            event, _ = self._waiting.popitem(last=False)
            self._append(event)
            _fire(event.admitted)

        if self.closed and self._count == 0:
            _fire(self._drained)
            self._work.notify_all()

    def _fits(self, event: Pending) -> bool:
        return self._count < self._max_events and self._bytes + len(event.text) <= self._max_bytes

    def _with_last_failure(self, reason: str) -> str:
        return f"{reason} (the last request failed: {self.last_failure})" if self.last_failure else reason


def _rejected(event: Pending, reason: str, problem: Problem | None = None) -> NotCommitted:
    return NotCommitted(f"not committed: {reason}", event.id, problem)


def _signal() -> Future[None]:
    """Returns a future that a thread or a task can wait for, and that neither can cancel."""
    signal: Future[None] = Future()
    signal.set_running_or_notify_cancel()
    return signal


def _signal_after(future: Future[Receipt]) -> Future[None]:
    signal = _signal()
    future.add_done_callback(lambda _: _fire(signal))
    return signal


def _fire(signal: Future[None] | None) -> None:
    if signal and not signal.done():
        signal.set_result(None)
