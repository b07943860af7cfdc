"""Verifies webhook signatures, and decodes the events in a request."""

import base64
import contextlib
import hashlib
import hmac
import json
import re
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from decimal import Decimal
from typing import Any, NoReturn, Protocol
from urllib.parse import unquote


class Unverified(Exception):
    """A request is not from Penstock, or is too old or too large. Respond with 401."""


class Headers(Protocol):
    """A dict, or the headers of any web framework. The case of the names does not matter."""

    def items(self) -> Iterable[tuple[str, str]]: ...


@dataclass(frozen=True, slots=True)
class Delivery:
    """One event of a verified webhook."""

    id: str
    source: str
    type: str
    """Signed only if attributes_signed is true."""
    mark: str
    """A hash of source and id, so it is the same at every emitter and in every channel.

    To recognise duplicates, store it together with a fixed name of your handler.
    """
    attributes: dict[str, str]
    """All attributes by their CloudEvents names."""
    data: Any
    """The parsed value if it is JSON, None if there is no data, and otherwise bytes."""
    attributes_signed: bool
    """False in binary mode, where the signature covers only id, source, mark and the bytes of data."""


class Verifier:
    """Checks the signatures of Penstock's webhooks. An event can arrive more than once: see docs/guides/receiving.md.

    Args:
        secrets: each is whsec_ and at least 16 bytes in base64. A request passes if any of them has signed it.
        tolerance: how many seconds a request's timestamp may be from this clock.
        max_bytes: bounds the body. Give your web server this limit too, so that it reads no more.
        structured_only: rejects binary mode, so that all attributes are signed. Set webhook.mode to structured on the emitter.
    """

    def __init__(
        self,
        secrets: str | Sequence[str],
        *,
        tolerance: float = 300,
        max_bytes: int = 16 << 20,
        structured_only: bool = False,
    ) -> None:
        self._keys = [_key(secret) for secret in ([secrets] if isinstance(secrets, str) else secrets)]
        if not self._keys:
            raise ValueError("no webhook secret given")

        self._tolerance = tolerance
        self._max_bytes = max_bytes
        self._structured_only = structured_only

    def verify(self, headers: Headers, body: bytes) -> list[Delivery]:
        """Returns the events of a request, or raises Unverified. body must be the bytes as received."""
        if not isinstance(body, bytes | bytearray | memoryview):
            raise TypeError("body: want the bytes as received, not text or parsed JSON")

        lower = {name.lower(): value for name, value in headers.items()}
        try:
            self._check(lower, body)
            deliveries = _deliveries(lower, bytes(body))
            if self._structured_only and not all(delivery.attributes_signed for delivery in deliveries):
                raise ValueError("binary mode is not accepted: give the emitter webhook.mode: structured")
            return deliveries
        except (ValueError, TypeError, AttributeError, RecursionError) as error:  # headers can claim the wrong mode
            raise Unverified(f"webhook not verified: {error}") from error

    def _check(self, headers: dict[str, str], body: bytes) -> None:
        if len(body) > self._max_bytes:
            raise ValueError(f"the body has more than {self._max_bytes} bytes")

        id = headers.get("webhook-id", "")
        timestamp = headers.get("webhook-timestamp", "")
        if not id or "." in id:  # Dots separate the signed fields, so one in the id would be ambiguous.
            raise ValueError("webhook-id is missing or has a dot")
        if not re.fullmatch("[0-9]{1,12}", timestamp) or abs(time.time() - int(timestamp)) > self._tolerance:
            raise ValueError(f"webhook-timestamp is not within {self._tolerance}s of this clock")

        signed = f"{id}.{timestamp}.".encode() + body
        signatures = headers.get("webhook-signature", "").encode().split()
        for key in self._keys:
            want = b"v1," + base64.b64encode(hmac.digest(key, signed, "sha256"))
            if any(hmac.compare_digest(got, want) for got in signatures):
                return
        raise ValueError("no signature matches")


def _key(secret: str) -> bytes:
    with contextlib.suppress(ValueError):
        text = secret.strip().removeprefix("whsec_").rstrip("=")
        key = base64.b64decode(text + "=" * (-len(text) % 4), validate=True)
        if len(key) >= 16:
            return key
    raise ValueError("webhook secret: want whsec_ followed by at least 16 bytes in base64")


def _deliveries(headers: dict[str, str], body: bytes) -> list[Delivery]:
    """Recognizes a batch by its webhook-id, because the content type is not signed."""
    if not headers["webhook-id"].startswith("evt_"):
        return [_structured(members) for members in _parse(body)]

    if headers.get("content-type", "").startswith("application/cloudevents"):
        delivery = _structured(_parse(body))
    else:
        attributes = {name[3:]: unquote(value) for name, value in headers.items() if name.startswith("ce-")}
        if headers.get("content-type"):
            attributes["datacontenttype"] = headers["content-type"]
        delivery = _delivery(attributes, _decode(body, attributes), signed=False)

    if delivery.mark != headers["webhook-id"]:
        raise ValueError("the event does not match webhook-id")
    return [delivery]


def _structured(members: dict[str, Any]) -> Delivery:
    data, encoded = members.pop("data", None), members.pop("data_base64", None)
    attributes = {name: value if isinstance(value, str) else json.dumps(value) for name, value in members.items()}

    if encoded is not None:
        data = _decode(base64.b64decode(encoded), attributes)
    elif isinstance(data, str) and not _is_json(attributes.get("datacontenttype", "application/json")):
        data = data.encode() or None
    return _delivery(attributes, data, signed=True)


def _delivery(attributes: dict[str, str], data: Any, *, signed: bool) -> Delivery:
    id, source = attributes.get("id", ""), attributes.get("source", "")
    digest = hashlib.sha256(len(source.encode()).to_bytes(8, "big") + (source + id).encode()).hexdigest()
    return Delivery(id, source, attributes.get("type", ""), "evt_" + digest[:32], attributes, data, signed)


def _decode(data: bytes, attributes: dict[str, str]) -> Any:
    if _is_json(attributes.get("datacontenttype", "")):
        with contextlib.suppress(ValueError, RecursionError):  # Data that is labelled as JSON may not be valid JSON.
            return _parse(data)
    return data or None


def _parse(text: bytes) -> Any:
    return json.loads(text, parse_int=_integer, parse_constant=_no_constant)


def _integer(digits: str) -> int | Decimal:
    try:
        return int(digits)
    except ValueError:  # int limits the number of digits, and one huge number must not fail the whole batch.
        return Decimal(digits)


def _no_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not JSON")


def _is_json(content_type: str) -> bool:
    return content_type.partition(";")[0].strip().lower().endswith(("/json", "+json"))
