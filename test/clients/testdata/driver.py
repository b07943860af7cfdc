"""The driver of the Python client. ../driver_test.go describes its lines. The argument asyncio selects AsyncProducer."""

import asyncio
import base64
import functools
import gc
import json
import logging
import os
import ssl
import sys
import tracemalloc
from concurrent.futures import Future
from datetime import datetime
from typing import Any

import penstock

Fields = dict[str, Any]


def report(kind: str, **fields: Any) -> None:
    os.write(1, json.dumps({"kind": kind, **fields}).encode() + b"\n")  # one write, because several threads report


class Retries(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        report("retry", error=record.getMessage())


def given(**options: Any) -> Fields:
    return {name: value for name, value in options.items() if value is not None}


def seconds(c: Fields, name: str = "timeout_ms") -> float | None:
    return c[name] / 1000 if name in c else None


def open_producer[P: (penstock.Producer, penstock.AsyncProducer)](kind: type[P], c: Fields) -> P:
    options = given(
        tls=ssl.create_default_context(cadata=c["ca"]) if "ca" in c else None,
        max_events=c.get("max_events"),
        max_bytes=c.get("max_bytes"),
        request_timeout=seconds(c),
        retry_for=seconds(c, "retry_for_ms"),
    )
    return kind(c.get("addresses", []), c["channel"], "/shop", token=c.get("token"), **options)


def event(c: Fields) -> penstock.Event:
    data = c.get("data")
    if "bytes" in c:
        data = base64.b64decode(c["bytes"])
    elif "pad" in c:
        data = "x" * c["pad"]
    elif "unencodable" in c:
        data = float("nan")
    options = {name: c[name] for name in ("id", "key", "subject", "schema", "content_type", "extensions") if name in c}
    return penstock.Event(c["type"], data, time=datetime.fromisoformat(c["time"]) if "time" in c else None, **options)


def cancel_options(c: Fields) -> Fields:
    return given(id=c.get("id"), idempotency_key=c.get("idempotency_key"), source=c.get("source"), timeout=seconds(c))


def outcome(n: int, future: Future[penstock.Receipt] | asyncio.Future[penstock.Receipt]) -> None:
    if future.cancelled():
        return report("outcome", n=n, outcome="not committed")
    try:
        r = future.result()
        report("outcome", n=n, outcome="committed", id=r.id, position=r.position, duplicate=r.duplicate, poisoned=r.poisoned)
    except penstock.SendError as e:
        name = {penstock.NotCommitted: "not committed", penstock.UnknownOutcome: "unknown"}[type(e)]
        report("outcome", n=n, outcome=name, id=e.id, error=str(e), status=e.problem and e.problem.status)


def verify(c: Fields) -> list[Fields]:
    options = given(tolerance=seconds(c), max_bytes=c.get("max_bytes"), structured_only=c.get("structured_only"))
    verifier = penstock.Verifier(c.get("secrets", []), **options)
    return [
        {"id": d.id, "source": d.source, "type": d.type, "mark": d.mark, "attributes": d.attributes}
        | {"attributesSigned": d.attributes_signed}
        | ({"bytes": base64.b64encode(d.data).decode()} if isinstance(d.data, bytes) else {"json": d.data})
        for d in verifier.verify(c["headers"], base64.b64decode(c.get("bytes", "")))
    ]


def live_bytes() -> int:
    """Counts from the first call, because tracing slows every allocation down."""
    if not tracemalloc.is_tracing():
        tracemalloc.start()
    gc.collect()
    return tracemalloc.get_traced_memory()[0]


def drive() -> None:
    for line in sys.stdin.buffer:
        c = json.loads(line)
        result: Fields = {}
        try:
            match c["op"]:
                case "open":
                    producer = open_producer(penstock.Producer, c)
                case "enqueue":
                    future = producer.enqueue(event(c), seconds(c))
                    future.add_done_callback(functools.partial(outcome, c["n"]))
                    if "cancellable" in c:
                        cancellable = future
                case "cancel":
                    cancellable.cancel()
                case "cancel-event":
                    result["statuses"] = producer.cancel(**cancel_options(c))
                case "close":
                    producer.close(seconds(c))
                case "verify":
                    result["deliveries"] = verify(c)
                case "heap":
                    result["heap"] = live_bytes()
        except (ValueError, TimeoutError, penstock.SendError, penstock.Unverified) as error:
            result["error"] = str(error)
        report("returned", **result)


async def drive_asyncio() -> None:
    while line := await asyncio.to_thread(sys.stdin.buffer.readline):
        c = json.loads(line)
        result: Fields = {}
        try:
            match c["op"]:
                case "open":
                    producer = open_producer(penstock.AsyncProducer, c)
                case "enqueue":
                    future = await producer.enqueue(event(c), seconds(c))
                    future.add_done_callback(functools.partial(outcome, c["n"]))
                    if "cancellable" in c:
                        cancellable = future
                case "cancel":
                    cancellable.cancel()
                    await asyncio.sleep(0)  # lets the callbacks of the future run
                case "cancel-event":
                    result["statuses"] = await producer.cancel(**cancel_options(c))
                case "close":
                    await producer.close(seconds(c))
                case "heap":
                    result["heap"] = live_bytes()
        except (ValueError, TimeoutError, penstock.SendError) as error:
            result["error"] = str(error)
        report("returned", **result)


logging.getLogger("penstock").addHandler(Retries())
if sys.argv[1:] == ["asyncio"]:
    asyncio.run(drive_asyncio())
else:
    drive()
