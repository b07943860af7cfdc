"""Producer and AsyncProducer, which differ only in whether the caller blocks or awaits."""

import asyncio
import contextlib
import logging
import time
from collections.abc import Generator
from concurrent.futures import Future, wait
from typing import Any, Self

from ._base import BaseProducer
from ._event import Event, Receipt
from ._fork import ReceiptFuture
from ._pacing import share_event_loop
from ._queue import CANCELLED, Pending, report
from ._sender import EXIT_TIMEOUT, deadline_after

# Producer lets other threads run each time that its buffer has grown by this many events.
_EVENTS_PER_SWITCH = 100
# After a sleep of 0, gevent would run only the greenlets that are ready, and not those that wait for a timer or a socket.
_SWITCH_SECONDS = 1e-6


class Producer(BaseProducer):
    """Sends the events of one source to one channel, in the order of the calls. It is thread-safe.

    After a fork, the child starts with an empty buffer and its own connection, and earlier events stay with the parent.

    Close it, or use it in a with statement. Otherwise the program waits up to 5 s at exit, and logs how many events
    have failed. The logger "penstock" also warns of each request that is retried. A log handler that sends to the
    producer must filter that logger out, or the two can deadlock. See docs/guides/sending.md.
    """

    def send(self, event: Event, timeout: float | None = None) -> Receipt:
        """Returns when the event is committed, or raises NotCommitted or UnknownOutcome."""
        self._reject_own_threads("send")
        pending = self._admit(event, timeout, awaited=True)
        with pending.awaited():
            return pending.future.result()

    def enqueue(self, event: Event, timeout: float | None = None) -> Future[Receipt]:
        """Returns as soon as the producer has capacity for the event. The future resolves as send would.

        timeout covers the whole send. Without one, the producer retries for as long as the cluster is unavailable or
        overloaded. The future can be cancelled until the event is first sent. Its callbacks run in the
        producer's threads, so they must not block. There, send and close raise a RuntimeError, and enqueue fails the
        event if there is no capacity.
        """
        return self._admit(event, timeout).future

    def cancel(
        self,
        id: str | None = None,
        *,
        idempotency_key: str | None = None,
        source: str | None = None,
        timeout: float | None = None,
    ) -> dict[str, str]:
        """Cancels a delayed event, and returns "cancelled", "too_late" or "not_pending" for each emitter with a delay.

        Name the event by its id, or by the Idempotency-Key of its request. source defaults to the producer's.

        If the producer still holds an event with that id, the call first waits for its outcome. It then retries until a
        node responds or the timeout passes, and close does not end it. "not_pending" can therefore also mean that an
        earlier request has cancelled the event, but its response was lost.

        Raises NotCommitted or UnknownOutcome. The call is safe to repeat after both.
        """
        self._reject_own_threads("cancel")
        cancellation, sends = self._sender.prepare_cancel(id, idempotency_key, source, timeout)

        while cancellation.time_left() > 0 and not all(send.done() for send in sends):
            wait(sends, cancellation.time_left())

        while (statuses := cancellation.attempt()) is None:
            time.sleep(cancellation.pause())
        return statuses

    def _admit(self, event: Event, timeout: float | None, *, awaited: bool = False) -> Pending:
        pending = self._sender.submit(event, timeout)
        if awaited:
            pending.future.look()

        try:
            if pending.admitted:
                pending.admitted.result()
            elif pending.place % _EVENTS_PER_SWITCH == _EVENTS_PER_SWITCH - 1:
                # gevent never interrupts a greenlet, so a loop of calls would hold up all others until the buffer is full.
                time.sleep(_SWITCH_SECONDS)
        except BaseException:  # Ctrl-C
            self._queue.fail(pending, CANCELLED)
            raise
        return pending

    def close(self, timeout: float | None = None) -> None:
        """Rejects new events, and waits until all others have their outcome.

        After the timeout, the remaining events fail, and close raises a TimeoutError that counts them. Otherwise it raises
        a RuntimeError if events have failed and nobody has asked their futures for the result or the exception.
        """
        self._reject_own_threads("close")
        if self._queue.stopped.is_set():  # A callback that was triggered by close may call close again.
            return

        try:
            self._queue.close()
            self._queue.await_drained(deadline_after(timeout))
        except BaseException:  # Ctrl-C
            _log_given_up(self._sender.stop())
            raise

        _raise_failures(self._sender.stop(), self._queue.unseen.take())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            self.close(_timeout_after(kind))
        except (TimeoutError, RuntimeError) as error:
            if kind is None:
                raise
            # Don't mask the exception that is ending the program.
            report(logging.WARNING, str(error))

    def _reject_own_threads(self, call: str) -> None:
        if self._sender.in_own_thread():
            raise RuntimeError(f"a callback cannot call {call}, because the producer would wait for itself")


class AsyncProducer(BaseProducer):
    """A Producer for asyncio. Waiting calls don't occupy a thread, and can be cancelled.

    The producer runs two background threads regardless of the number of calls, and works from any event loop.
    """

    async def send(self, event: Event, timeout: float | None = None) -> Receipt:
        """Returns when the event is committed, or raises NotCommitted or UnknownOutcome.

        Cancelling the task stops the retries, but a request that was already sent may still commit the event. Prefer timeout to
        asyncio.timeout, because its error tells you whether that is possible. Closing logs the number of cancelled events.
        """
        pending = await self._admit(event, timeout, awaited=True)
        with pending.awaited():
            return await self._outcome_of(pending)

    async def enqueue(self, event: Event, timeout: float | None = None) -> asyncio.Future[Receipt]:
        """Returns as soon as the producer has capacity for the event. The future resolves as send would.

        timeout covers the whole send. Await each call before the next, because events that are still waiting for
        capacity don't count towards max_events and max_bytes. A loop of calls lets other tasks run every few milliseconds.
        """
        return self._outcome_of(await self._admit(event, timeout))

    async def cancel(
        self,
        id: str | None = None,
        *,
        idempotency_key: str | None = None,
        source: str | None = None,
        timeout: float | None = None,
    ) -> dict[str, str]:
        """Cancels a delayed event, like Producer.cancel. Each request takes a thread of the loop's default executor."""
        cancellation, sends = self._sender.prepare_cancel(id, idempotency_key, source, timeout)
        while cancellation.time_left() > 0 and not all(send.done() for send in sends):
            await asyncio.wait([asyncio.wrap_future(send) for send in sends], timeout=cancellation.time_left())

        try:
            while (statuses := await asyncio.to_thread(cancellation.attempt)) is None:
                await asyncio.sleep(cancellation.pause())
        except asyncio.CancelledError:
            cancellation.interrupt()
            raise
        return statuses

    async def _admit(self, event: Event, timeout: float | None, *, awaited: bool = False) -> Pending:
        pending = self._sender.submit(event, timeout)
        if awaited:
            pending.future.look()

        try:
            if pending.admitted:
                await asyncio.wrap_future(pending.admitted)

            # A loop of enqueue calls may never wait for capacity. Other tasks would starve, and receipts would pile up,
            # because the event loop delivers them. The event is already queued, so that no later call can overtake it.
            if not awaited:
                await share_event_loop()
        except BaseException:
            self._queue.fail(pending, CANCELLED)
            raise
        return pending

    def _outcome_of(self, pending: Pending) -> asyncio.Future[Receipt]:
        outcome = _AsyncReceipt(pending.future)
        outcome.add_done_callback(lambda f: self._queue.fail(pending, CANCELLED) if f.cancelled() else None)
        return outcome

    async def close(self, timeout: float | None = None) -> None:
        """Rejects new events, and waits until all others have their outcome.

        After the timeout, the remaining events fail, and close raises a TimeoutError that counts them. After a
        cancellation they fail too, and the count is logged. Otherwise it raises a RuntimeError if events have failed and
        nobody has awaited their futures or asked them for the outcome.
        """
        try:
            await asyncio.wait([asyncio.wrap_future(self._queue.close())], timeout=timeout)
        except BaseException:
            _log_given_up(self._sender.stop())
            raise
        _raise_failures(self._sender.stop(), self._queue.unseen.take())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            await self.close(_timeout_after(kind))
        except (TimeoutError, RuntimeError) as error:
            if kind is None:
                raise
            # Don't mask the exception that is ending the task.
            report(logging.WARNING, str(error))


class _AsyncReceipt(asyncio.Future[Receipt]):
    """Like asyncio.wrap_future, but a failure stays unseen until somebody asks this future for it."""

    def __init__(self, source: ReceiptFuture) -> None:
        super().__init__(loop=asyncio.get_running_loop())
        self._source = source
        self.add_done_callback(lambda _: source.cancel() if self.cancelled() else None)
        source.add_done_callback(self._copy_soon)

    def _copy_soon(self, _: object) -> None:
        with contextlib.suppress(RuntimeError):  # The loop is closed.
            self.get_loop().call_soon_threadsafe(self._copy)

    def _copy(self) -> None:
        if self.done():
            return
        if self._source.cancelled():
            self.cancel()
        elif error := self._source.peek():
            self.set_exception(error)
        else:
            self.set_result(self._source.result())

    def __await__(self) -> Generator[Any, None, Receipt]:
        self._source.look()
        return super().__await__()

    def result(self) -> Receipt:
        if self.done():
            self._source.look()
        return super().result()

    def exception(self) -> BaseException | None:
        if self.done():
            self._source.look()
        return super().exception()


def _timeout_after(kind: type[BaseException] | None) -> float | None:
    """Returns the timeout for leaving a with block, so that an outage can't block a program that was told to exit."""
    if kind is KeyboardInterrupt:
        return 0
    return EXIT_TIMEOUT if kind in (SystemExit, asyncio.CancelledError) else None


def _raise_failures(given_up: int, unseen: RuntimeError | None) -> None:
    if given_up:
        raise TimeoutError(f"close producer: gave up {given_up} events" + (f"; {unseen}" if unseen else ""))
    if unseen:
        raise unseen


def _log_given_up(events: int) -> None:
    if events:
        report(logging.WARNING, f"close producer: gave up {events} events")
