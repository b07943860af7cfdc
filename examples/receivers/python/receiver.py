"""Verifies Penstock's webhooks and applies each event once. Copy this file into your service."""

import base64
import collections
import hashlib
import hmac
import json
import time
from urllib.parse import unquote

TOLERANCE_SECONDS = 300

# data is the parsed value if the content type is JSON, and otherwise bytes.
Event = collections.namedtuple("Event", "id source type data")


def verify(secret, headers, body):
    """Returns the events of a request, or raises ValueError. body must be the bytes as received."""
    _check_signature(secret, headers, body)
    webhook_id, content_type = headers["webhook-id"], headers.get("content-type", "")
    if not webhook_id.startswith("evt_"):
        return [_structured(fields) for fields in json.loads(body)]
    if content_type.startswith("application/cloudevents"):
        event = _structured(json.loads(body))
    else:
        attributes = [unquote(headers.get("ce-" + name, "")) for name in ("id", "source", "type")]
        event = Event(*attributes, json.loads(body) if body and _is_json(content_type) else body)
    if _mark(event) != webhook_id:  # the ce-* headers are not signed, but the webhook-id is
        raise ValueError("the event does not match the webhook-id")
    return [event]


def once(connection, handler, event, process):
    """Calls process(cursor, event) unless this handler has already processed the event.

    Every emitter sends the same mark, so give each handler a name of its own that never changes.

    The effect and the mark commit together, so process must write through the cursor. If a concurrent duplicate
    commits first, the mark fails and the effect is rolled back. No other thread may use the connection.
    """
    if getattr(connection, "autocommit", False) is True:
        raise ValueError("the connection must not be in autocommit mode")
    key = f"{handler} {_mark(event)}"
    cursor = connection.cursor()
    try:
        if not _seen(cursor, key):
            process(cursor, event)
            _remember(cursor, key)
        connection.commit()
    except BaseException:
        connection.rollback()
        raise
    finally:
        cursor.close()


def _seen(cursor, key):
    cursor.execute("SELECT 1 FROM penstock_seen WHERE event_key = %s", (key,))
    return cursor.fetchone() is not None


def _remember(cursor, key):
    cursor.execute("INSERT INTO penstock_seen (event_key) VALUES (%s)", (key,))


def _mark(event):
    """Hashes the source and the id. The result equals the webhook-id of a request that carries only this event."""
    source = event.source.encode()
    return "evt_" + hashlib.sha256(len(source).to_bytes(8, "big") + source + event.id.encode()).hexdigest()[:32]


def _check_signature(secret, headers, body):
    key = base64.b64decode(secret.removeprefix("whsec_") + "==")  # the padding may be missing
    if not key:
        raise ValueError("the secret is empty")
    sent = int(headers.get("webhook-timestamp", "0"))
    if abs(int(time.time()) - sent) > TOLERANCE_SECONDS:
        raise ValueError("the timestamp is missing or not current")
    signed = f"{headers.get('webhook-id', '')}.{sent}.".encode() + body
    want = b"v1," + base64.b64encode(hmac.digest(key, signed, "sha256"))
    if not any(hmac.compare_digest(got, want) for got in headers.get("webhook-signature", "").encode().split()):
        raise ValueError("no signature matches")


def _structured(fields):
    data = fields.get("data", b"")
    if "data_base64" in fields:
        data = base64.b64decode(fields["data_base64"])
        if data and _is_json(fields.get("datacontenttype", "")):
            data = json.loads(data)
    elif isinstance(data, str) and not _is_json(fields.get("datacontenttype", "application/json")):
        data = data.encode()
    return Event(fields["id"], fields["source"], fields["type"], data)


def _is_json(content_type):
    return content_type.split(";")[0].strip().lower().endswith(("/json", "+json"))
