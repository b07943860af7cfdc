"""Sends a single HTTP request to a node, and interprets the response."""

import contextlib
import errno
import http.client
import json
import math
import os
import re
import selectors
import socket
import ssl
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from email.utils import parsedate_to_datetime
from typing import Any, TypeVar
from urllib.parse import quote

from ._event import Problem
from ._fork import ProcessKey, current_process
from ._route import Address

_CONNECT_TIMEOUT = 3.0
_PROBE_INTERVAL = 1.0
_PROBE_TIMEOUT = 1.0
_WATCHDOG_TICK = 0.05
_MAX_TIMEOUT = 2e6  # Sockets don't accept an infinite timeout.
_MAX_RESPONSE = 16 << 20
_MAX_UNTRUSTED_TEXT = 200
_TOKEN_PIECE = 8
_PROBLEM_PREFIX = "urn:penstock:problem:"
_REUSED_ID = _PROBLEM_PREFIX + "reused-id"
_EVENTS_HEADERS = {"Content-Type": "application/cloudevents-batch+json", "Prefer": "return=minimal"}
_CANCEL_HEADERS = {"Content-Type": "application/json"}
_POSITION = re.compile(r"([0-9]+)\.([0-9]+)")

_T = TypeVar("_T")


@dataclass(slots=True)
class Success:
    results: list[dict[str, Any]]  # one for each event
    node: str
    leader: str


@dataclass(slots=True)
class Failure:
    reason: str
    unknown: bool  # the request may be committed
    problem: Problem | None = None
    ordinal: int | None = None  # the index of the rejected event in the request
    retry_after: float = 0


@dataclass(slots=True)
class _Request:
    address: Address
    sock: socket.socket
    deadline: float
    probe_at: float  # infinite while no probe is planned
    process: ProcessKey

    def abort(self) -> None:
        # A shutdown in a forked child would also break the parent's connection.
        if self.process != current_process():
            return

        with contextlib.suppress(OSError):
            socket.socket.shutdown(self.sock, socket.SHUT_RDWR)  # SSLSocket.shutdown would turn TLS off.


class Connection:
    """An HTTP connection that neither retries nor follows redirects.

    Only interrupt and probe_if_late may be called from another thread.
    """

    def __init__(self, channel: str, token: str | None, tls: ssl.SSLContext | None, timeout: float) -> None:
        self._path = f"/v1/channels/{quote(channel, safe='')}"
        self._headers: dict[str, str] = {}
        if token:
            if not (token.isascii() and token.isprintable()):
                raise ValueError("the token has a line break or another character that is not printable ASCII")
            self._headers["Authorization"] = f"Bearer {token}"

        self._token = token or ""
        self._tls = tls
        self._timeout = min(timeout, _MAX_TIMEOUT)

        self._open: tuple[Address, http.client.HTTPConnection] | None = None
        self._busy: _Request | None = None
        self._ended = False
        self._process = current_process()

    def post(self, address: Address, body: bytes, events: int, may_leave: bool) -> Success | Failure:
        def interpret(response: http.client.HTTPResponse, text: bytes) -> Success | Failure:
            if response.status < 300:
                return _success(response, text, events)
            if _node_problem(text).get("type") == _REUSED_ID:  # Report each conflict as a 200 response would.
                return _with_results(response, [{"conflict": True}] * events)
            return _rejection(response, text, self._token)

        return self._exchange(address, "/events?detail=1", _EVENTS_HEADERS, body, may_leave, interpret)

    def cancel(self, address: Address, body: bytes, time_left: float, may_leave: bool) -> dict[str, str] | Failure:
        """Returns the status of each emitter. This shortens the connection's timeout, so don't use a shared one."""

        def interpret(response: http.client.HTTPResponse, text: bytes) -> dict[str, str] | Failure:
            return _statuses(text) if response.status < 300 else _rejection(response, text, self._token)

        # The producer's deadline thread only watches the connection for events, so this request needs its own watchdog.
        self._timeout = min(self._timeout, time_left)
        done = threading.Event()
        threading.Thread(target=self._watch, args=(done,), daemon=True).start()
        try:
            return self._exchange(address, "/cancel", _CANCEL_HEADERS, body, may_leave, interpret)
        finally:
            done.set()
            self.close()

    def _watch(self, done: threading.Event) -> None:
        while not done.wait(_WATCHDOG_TICK):
            self.interrupt()
            self.probe_if_late()

    def _exchange(
        self,
        address: Address,
        path: str,
        headers: dict[str, str],
        body: bytes,
        may_leave: bool,
        interpret: Callable[[http.client.HTTPResponse, bytes], _T],
    ) -> _T | Failure:
        began = time.monotonic()
        deadline = began + self._timeout
        probe_at = began + _PROBE_INTERVAL if may_leave else math.inf
        sent = False

        try:
            connection = self._connect(address)
            self._busy = _Request(address, connection.sock, deadline, probe_at, self._process)
            if self._ended:
                raise ConnectionAbortedError("the producer is closed")

            # From here on, the node may commit the request even if we see an error.
            sent = True
            with contextlib.suppress(ConnectionError, ssl.SSLError):  # a 413 can come before the end of the upload
                connection.request("POST", self._path + path, body, headers | self._headers)

            with connection.getresponse() as response:
                if response.status < 200:  # http.client skips only 100, and the real response is still to come
                    raise ValueError(f"the interim response {response.status} is not supported")
                text = response.read(_MAX_RESPONSE)
                if not response.isclosed():
                    self.close()
                return interpret(response, text)
        except Exception as error:  # Catch everything, or the events would never get an outcome.
            self.close()
            if address.left_at > began:
                return Failure("the node responded to neither the request nor a probe", sent)

            # The error may quote a malformed response, which could contain the token.
            reason = f"{type(error).__name__}: {_sanitize(str(error), self._token)}"
            return Failure("timed out" if time.monotonic() > deadline else reason, sent)
        finally:
            self._busy = None

    def interrupt(self, *, permanently: bool = False) -> None:
        """Aborts a request that is past its deadline. A socket timeout isn't enough, because each byte resets it."""
        if permanently:
            self._ended = True

        busy = self._busy
        if busy and (permanently or time.monotonic() > busy.deadline):
            busy.abort()

    def probe_if_late(self) -> None:
        """Finds out in the background whether the node is merely busy, and ends the request if it has vanished."""
        busy = self._busy
        if not busy or time.monotonic() < busy.probe_at:
            return

        busy.probe_at = math.inf
        with contextlib.suppress(RuntimeError):  # no thread can start while the interpreter exits
            threading.Thread(target=self._probe, args=(busy,), daemon=True).start()

    def _probe(self, request: _Request) -> None:
        if not self._has_vanished(request.address):
            request.probe_at = time.monotonic() + _PROBE_INTERVAL
        elif self._busy is request:
            request.address.left_at = time.monotonic()
            request.abort()

    def _has_vanished(self, address: Address) -> bool:
        """Reports whether the node is unreachable. Any response, or even a refused connection, shows that its machine is up."""
        try:
            with contextlib.closing(self._unconnected(address, _PROBE_TIMEOUT)) as connection:
                connection.request("GET", "/readyz")
                connection.getresponse().close()
        except OSError as error:
            return isinstance(error, TimeoutError) or error.errno in (errno.EHOSTUNREACH, errno.ENETUNREACH)
        except http.client.HTTPException:
            pass
        return False

    def close(self) -> None:
        if self._open:
            self._open[1].close()
            self._open = None

    def close_inherited(self) -> None:
        """Closes a child's copy of the socket. Unlike close, it takes no lock that a thread of the parent may have held."""
        self._ended = True
        if self._open and self._open[1].sock:
            with contextlib.suppress(OSError):
                os.close(self._open[1].sock.detach())

    def _connect(self, address: Address) -> http.client.HTTPConnection:
        if self._open and self._open[0] is address and _is_alive(self._open[1].sock):
            return self._open[1]
        self.close()

        connection = self._unconnected(address, min(_CONNECT_TIMEOUT, self._timeout))
        self._open = (address, connection)
        connection.connect()
        connection.sock.settimeout(self._timeout)
        return connection

    def _unconnected(self, address: Address, timeout: float) -> http.client.HTTPConnection:
        if not address.secure:
            return http.client.HTTPConnection(address.host, address.port, timeout=timeout)

        self._tls = self._tls or ssl.create_default_context()
        first_hop = address.proxy or address
        connection = http.client.HTTPSConnection(first_hop.host, first_hop.port, timeout=timeout, context=self._tls)
        if address.proxy:
            connection.set_tunnel(address.host, address.port, address.proxy.headers)
        return connection


def _is_alive(idle: socket.socket | None) -> bool:
    """Checks that an idle connection is still open, because using a closed one would cause an unknown outcome."""
    if idle is None:
        return False

    with selectors.DefaultSelector() as selector:
        selector.register(idle, selectors.EVENT_READ)
        return not selector.select(0)


def _success(response: http.client.HTTPResponse, text: bytes, events: int) -> Success:
    """Parses a successful response. It must have a result for each event, because a proxy may also respond with 200."""
    fields = json.loads(text)
    results = fields.get("events") or _results_of_short_form(fields, events)
    if len(results) != events or not all(isinstance(result["position"], str) for result in results):
        raise ValueError(f"the response lacks the results of {events} events")
    return _with_results(response, results)


def _results_of_short_form(fields: dict[str, Any], events: int) -> list[dict[str, Any]]:
    """Expands a response that has only the first position, which means that all events are new and valid."""
    first = _POSITION.fullmatch(fields.get("first", ""))
    if not first or fields.get("accepted") != events:
        return []

    index, ordinal = first[1], int(first[2])
    return [{"position": f"{index}.{ordinal + i}"} for i in range(events)]


def _statuses(text: bytes) -> dict[str, str]:
    """Parses the emitters' statuses. There must be at least one, because a proxy may also respond with 200."""
    statuses = {result["emitter"]: result["status"] for result in json.loads(text)["emitters"]}
    if not statuses:
        raise ValueError("the response has no emitters")
    return statuses


def _with_results(response: http.client.HTTPResponse, results: list[dict[str, Any]]) -> Success:
    return Success(results, response.getheader("Penstock-Node", ""), response.getheader("Penstock-Leader", ""))


def _rejection(response: http.client.HTTPResponse, text: bytes, token: str) -> Failure:
    fields = _node_problem(text)
    if fields:
        problem = Problem(response.status, fields["type"].removeprefix(_PROBLEM_PREFIX), fields.get("detail", ""))
        unknown = fields.get("committed") == "unknown" or problem.kind == "unknown-outcome"
    else:
        problem = Problem(response.status, "", _sanitize(text[:4096].decode(errors="replace"), token))
        unknown = response.status >= 500 or response.status == 408  # a proxy does not know what the node did

    reason = f"{problem.status} {problem.kind or _sanitize(response.reason, token)}: {problem.detail}"
    return Failure(reason, unknown, problem, fields.get("ordinal"), _seconds(response.getheader("Retry-After", "")))


def _sanitize(text: str, token: str) -> str:
    """Shortens untrusted text and redacts the token from it, because a proxy's error page may quote the request."""
    line = text.strip().partition("\n")[0].rstrip()[: _MAX_UNTRUSTED_TEXT + _TOKEN_PIECE]

    # Mask every piece of the token, in case a proxy has quoted only a part of it.
    shown = list(line)
    piece = min(len(token), _TOKEN_PIECE)
    for at in range(len(line) - piece + 1):
        if line[at : at + piece] in token:
            shown[at : at + piece] = "*" * piece
    return "".join(shown[:_MAX_UNTRUSTED_TEXT])


def _node_problem(text: bytes) -> dict[str, Any]:
    """Parses a node's error response. Returns an empty dict if the response came from something else, such as a proxy."""
    try:
        fields: dict[str, Any] = json.loads(text)
        return fields if fields["type"].startswith(_PROBLEM_PREFIX) else {}
    except ValueError, LookupError, TypeError, AttributeError:
        return {}


def _seconds(retry_after: str) -> float:
    try:
        if retry_after.replace(".", "", 1).isdecimal():
            return float(retry_after)
        return max(0, parsedate_to_datetime(retry_after).timestamp() - time.time())
    except ValueError:
        return 0
