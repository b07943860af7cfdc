"""The options that both producers share, and their state in each process."""

import functools
import ssl
from collections.abc import Sequence

from ._connection import Connection
from ._fork import current_process
from ._queue import Queue
from ._route import Route
from ._sender import Sender


class BaseProducer:
    """The base class of Producer and AsyncProducer. It keeps a separate Sender for each process that uses the producer."""

    def __init__(
        self,
        addresses: str | Sequence[str],
        channel: str,
        source: str,
        *,
        token: str | None = None,
        tls: ssl.SSLContext | None = None,
        max_events: int = 10_000,
        max_bytes: int = 16 << 20,
        request_timeout: float = 15,
        retry_for: float = 300,
    ) -> None:
        """All times are seconds.

        Args:
            addresses: the nodes or their load balancer, each as host:port or a URL. A string is split at commas.
            source: the CloudEvents source of every event, such as "/shop".
            tls: if it is set, an address without a scheme means https.
            max_events, max_bytes: limit the number and total size of buffered events.
            request_timeout: limits one request. The default exceeds a node's deadline, so that its response
                arrives first.
            retry_for: how long an event is retried after a request with an unknown outcome. Keep it below the
                channel's dedup.window, or a retry may be stored again.
        """
        if min(max_events, max_bytes, request_timeout, retry_for) <= 0:
            raise ValueError("max_events, max_bytes, request_timeout and retry_for must be positive")
        if not isinstance(tls, ssl.SSLContext | None):
            raise TypeError("tls: want an ssl.SSLContext, such as ssl.create_default_context(cafile=PATH)")

        route = Route(addresses, secure=tls is not None)
        new_connection = functools.partial(Connection, channel, token, tls, request_timeout)

        def new_sender() -> Sender:
            return Sender(source, route.copy(), new_connection, Queue(max_events, max_bytes, retry_for))

        self._new_sender = new_sender

        # A child keeps the senders of its ancestors, because garbage collection would close their file descriptors, whose
        # numbers the child may have reused by then.
        self._senders = {current_process(): self._new_sender()}

    @property
    def _sender(self) -> Sender:
        """Returns the sender of this process, and creates it on the first use after a fork."""
        process = current_process()
        if sender := self._senders.get(process):
            return sender

        sender = self._new_sender()
        if any(inherited.queue.closed for inherited in self._senders.copy().values()):
            sender.queue.close()

        # A lock could have been held during the fork, so threads that race here agree through the atomic setdefault.
        return self._senders.setdefault(process, sender)

    @property
    def _queue(self) -> Queue:
        return self._sender.queue
