"""Sends and retries the request that cancels a delayed event."""

import json
import threading
import time

from ._connection import Connection, Failure
from ._event import NotCommitted, Problem, SendError, UnknownOutcome
from ._queue import TIMED_OUT, log
from ._route import Route, concerns_one_node


class Cancellation:
    """A single call to cancel. It has its own route and connection, so cancelling and sending don't block each other."""

    def __init__(self, request: dict[str, str], route: Route, connection: Connection, deadline: float) -> None:
        self._id = request.get("id") or request["idempotency_key"]
        self._body = json.dumps(request).encode()
        self._route = route
        self._connection = connection
        self._deadline = deadline
        self._unknown = False  # some request may have cancelled the event
        self._last_failure = ""  # why the last request failed

    def time_left(self) -> float:
        return max(0, min(self._deadline - time.monotonic(), threading.TIMEOUT_MAX / 2))

    def pause(self) -> float:
        """Returns how long to wait before the next attempt."""
        return min(self._route.wait(), self.time_left())

    def attempt(self) -> dict[str, str] | None:
        """Makes one request. Returns the statuses, or None if the request should be retried."""
        if self.time_left() == 0:
            raise self._error(
                f"{TIMED_OUT} (the last request failed: {self._last_failure})" if self._last_failure else TIMED_OUT
            )

        address = self._route.current
        response = self._connection.cancel(address, self._body, self.time_left(), self._route.may_leave())
        if not isinstance(response, Failure):
            return response

        # A node also responds with 503 if it has reached only some of the emitters.
        status = response.problem.status if response.problem else None
        self._unknown = self._unknown or response.unknown or status == 503

        if response.unknown or status is None or concerns_one_node(status):
            self._route.back_off(response.retry_after)
            self._route.next()
        elif status == 429:
            self._route.back_off(response.retry_after)
        else:
            raise self._error(response.reason, response.problem)

        self._last_failure = f"{address.host}:{address.port}: {response.reason}"
        log.warning("a cancellation will be retried: %s", self._last_failure)
        return None

    def interrupt(self) -> None:
        """Ends the request in flight, from another thread."""
        self._connection.interrupt(permanently=True)

    def _error(self, reason: str, problem: Problem | None = None) -> SendError:
        if self._unknown:
            return UnknownOutcome(f"outcome unknown: {reason}", self._id, problem)
        return NotCommitted(f"not committed: {reason}", self._id, problem)
