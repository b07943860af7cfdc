"""Chooses the address for each request. Responses name nodes only by id, so they can't redirect to an unlisted address."""

import copy
import math
import random
import time
from collections.abc import Sequence
from dataclasses import dataclass
from urllib.parse import urlsplit

from ._proxy import Proxy, proxy_for

_FIRST_PAUSE = 0.1
_MAX_PAUSE = 3.0
_MAX_RETRY_AFTER = 30.0
# How long the search for the leader avoids a failed address, because trying an unreachable one delays events by seconds.
# The time doubles with each further failure, up to four times.
_FIRST_AVOIDANCE = 30.0
# A producer must not return to a vanished leader while the other nodes elect a new one.
_SKIP_VANISHED_FOR = 5.0
# We abandon a node at most once in this period, so that requests still succeed on a network that is too slow for probes.
_LEAVE_ONCE_IN = 30.0

# This generator has no state, so workers that were forked from one process don't all retry at the same moments.
_jitter = random.SystemRandom()


def concerns_one_node(status: int) -> bool:
    """Reports whether a status may describe only the node that sent it, so that another could accept the request."""
    return status in (408, 503, 507)


@dataclass(slots=True)
class Address:
    host: str
    port: int
    secure: bool
    proxy: Proxy | None
    node: str = ""  # the id of the node that last responded here
    failures: int = 0  # consecutive failures
    paused_until: float = 0  # no request is sent here before this time
    avoid_until: float = 0  # the search for the leader skips it until this time
    left_at: float = -math.inf  # when a request was last abandoned because the node had vanished

    def left_within(self, seconds: float) -> bool:
        return time.monotonic() - self.left_at < seconds


def _parse(text: str, secure: bool) -> Address:
    if "@" in text:  # the error must not quote a password
        raise ValueError("an address has a user or a password: pass the token by itself")

    url = urlsplit(text if "://" in text else ("https://" if secure else "http://") + text)
    port = url.port or (443 if url.scheme == "https" else None)
    if url.scheme not in ("http", "https") or not url.hostname or not port or url.path.strip("/") or url.query:
        raise ValueError(f"address {text!r}: want host:port or http(s)://host:port")

    if url.scheme == "http":  # a proxy could read the token
        return Address(url.hostname, port, secure=False, proxy=None)
    return Address(url.hostname, port, secure=True, proxy=proxy_for(url.hostname, port))


class Route:
    def __init__(self, addresses: str | Sequence[str], secure: bool) -> None:
        if isinstance(addresses, str):
            addresses = addresses.replace(",", " ").split()
        if not addresses:
            raise ValueError("no address given")

        self._addresses = [_parse(text, secure) for text in addresses]
        self._at = 0

    @property
    def current(self) -> Address:
        return self._addresses[self._at]

    def copy(self) -> Route:
        """Returns an independent route that begins at the same address."""
        other = copy.copy(self)
        other._addresses = [copy.copy(address) for address in self._addresses]
        return other

    def wait(self) -> float:
        return max(0, self.current.paused_until - time.monotonic())

    def next(self) -> None:
        """Moves to the next address whose node has not just vanished."""
        for _ in self._addresses:
            self._at = (self._at + 1) % len(self._addresses)
            if not self.current.left_within(_SKIP_VANISHED_FOR):
                return

    def may_leave(self) -> bool:
        """Reports whether the current request may be abandoned, which requires another address that is worth trying."""
        candidates = sum(not address.left_within(_LEAVE_ONCE_IN) for address in self._addresses)
        return candidates > 1 and not self.current.left_within(_LEAVE_ONCE_IN)

    def back_off(self, retry_after: float) -> None:
        """Backs off from the current address, with jitter so that clients with the same Retry-After don't retry together."""
        address = self.current
        backoff = min(_FIRST_PAUSE * (1 << min(address.failures, 5)), _MAX_PAUSE)
        address.paused_until = (
            time.monotonic() + min(retry_after, _MAX_RETRY_AFTER) + _jitter.uniform(backoff / 2, backoff)
        )
        address.avoid_until = address.paused_until + _FIRST_AVOIDANCE * (1 << min(address.failures, 4))
        address.failures += 1

    def succeeded(self, node: str, leader: str) -> None:
        """Moves to the leader's address, or else to one whose node is not known yet."""
        self.current.node = node
        self.current.failures = 0
        self.current.avoid_until = 0
        if leader in ("", node):
            return

        # An address whose node is still unknown may turn out to be the leader.
        for wanted in (leader, ""):
            for at, address in enumerate(self._addresses):
                if address.node == wanted and time.monotonic() > address.avoid_until:
                    self._at = at
                    return
