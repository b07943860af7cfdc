"""What only Python can get wrong. ../language_test.go runs it."""

import asyncio
import base64
import collections
import concurrent.futures
import contextlib
import faulthandler
import gc
import hmac
import math
import os
import queue
import socket
import sys
import threading
import time
import unittest
from datetime import datetime
from decimal import Decimal
from unittest import mock

from penstock import AsyncProducer, Event, NotCommitted, Producer, SendError, Verifier
from penstock._event import encode

faulthandler.dump_traceback_later(120, exit=True)  # shows where a test hangs


def producer(**options):
    return Producer(os.environ["ADDRESS"], "c", "/s", **options)


def in_callback(p, call):
    """Returns what call returns or raises in one of the producer's threads."""
    results = queue.Queue()

    def callback(_):
        try:
            results.put(call())
        except BaseException as error:
            results.put(error)
            raise

    with p._queue._lock:  # the event cannot end before it has its callback
        p.enqueue(Event("t")).add_done_callback(callback)
    return results.get()


class Traps(unittest.TestCase):
    def test_a_path_in_place_of_a_tls_context_fails_at_once(self):
        self.assertRaises(TypeError, producer, tls="ca.pem")

    def test_ctrl_c_stays_a_keyboard_interrupt_and_ends_the_events(self):
        with self.assertLogs("penstock"), self.assertRaises(KeyboardInterrupt), producer() as p:
            future = p.enqueue(Event("t", id="held-1"))
            raise KeyboardInterrupt
        self.assertIsInstance(future.exception(), SendError)

    def test_a_callback_that_exits_does_not_stop_the_producer(self):
        with self.assertLogs("penstock"), producer() as p:
            in_callback(p, sys.exit)
            p.send(Event("t"))

    def test_a_callback_cannot_make_the_producer_wait_for_itself(self):
        with self.assertLogs("concurrent.futures"), producer() as p:
            self.assertIsInstance(in_callback(p, lambda: p.send(Event("t"))), RuntimeError)
            self.assertIsInstance(in_callback(p, p.close), RuntimeError)
            in_callback(p, lambda: p.enqueue(Event("t"))).result()
        with producer(max_events=1) as p:
            self.assertIsInstance(in_callback(p, lambda: p.enqueue(Event("t"))).exception(), NotCommitted)

    def test_a_callback_that_close_runs_may_close_again(self):
        p = producer()
        p.enqueue(Event("t", id="held-2")).add_done_callback(lambda _: p.close())
        self.assertRaises(TimeoutError, p.close, 0)

    def test_close_reports_the_failures_that_nobody_has_looked_at(self):
        with self.assertRaisesRegex(RuntimeError, "2 events have failed"), producer() as p:
            seen = p.enqueue(Event("t", id="held-seen"), 0.05)
            p.enqueue(Event("t", id="held-unseen"), 0.05)
            p.enqueue(Event("t", ValueError()))
            self.assertRaises(NotCommitted, p.send, Event("t", ValueError()))
            seen.exception()
        p.close()

    def test_a_close_that_gives_up_also_reports_earlier_failures(self):
        p = producer()
        p.enqueue(Event("t", ValueError()))
        p.enqueue(Event("t", id="held-given-up"))
        self.assertRaisesRegex(TimeoutError, "gave up 1 events.*2 events have failed", p.close, 0)

    def test_unseen_failures_do_not_mask_an_exception(self):
        with self.assertLogs("penstock"), self.assertRaises(KeyError), producer() as p:
            p.enqueue(Event("t", ValueError()))
            raise KeyError

    def test_infinity_means_no_timeout(self):
        p = producer(request_timeout=math.inf)
        future = p.enqueue(Event("t", id="repeated-1"), math.inf)
        p.close(math.inf)
        future.result()

    def test_the_id_0_is_not_replaced_by_a_random_one(self):
        with producer(max_bytes=1) as p:
            self.assertEqual(0, p.enqueue(Event("t", id=0)).exception().id)

    def test_empty_attributes_are_left_out(self):
        empty = Event("t", 1, key="", subject="", schema="", content_type="")
        self.assertEqual(encode(Event("t", 1), "a", "/s"), encode(empty, "a", "/s"))

    def test_data_that_json_would_change_fails_alone(self):
        with producer() as p:
            for lost in ({1: "a", "1": "b"}, {None: 1}, collections.namedtuple("Point", "x")(1), ValueError(), "\ud800"):
                for data in (lost, {"a": [1, ({"b": lost},)]}):
                    self.assertRaises(NotCommitted, p.send, Event("t", data))
            p.send(Event("t", {"a": (1, None), "b": collections.Counter("ab")}))

    def test_a_time_that_is_no_instant_fails_its_event(self):
        with producer() as p:
            for wrong in ("2026-01-01T00:00:00Z", time.time(), datetime.now()):
                self.assertIn("time: want a datetime with a time zone", str(p.enqueue(Event("t", time=wrong)).exception()))

    def test_a_signal_handler_may_close_while_its_thread_holds_the_lock(self):
        p = producer()
        with p._queue._lock:
            future = p.enqueue(Event("t"))
            p.close()
        future.result()

    def test_each_new_connection_resolves_the_name_again(self):
        with mock.patch("socket.getaddrinfo", wraps=socket.getaddrinfo) as resolve, producer() as p:
            for n in range(3):
                p.send(Event("t", id=f"closing-{n}"))
        self.assertEqual(3, resolve.call_count)

    def test_a_loop_of_enqueue_lets_other_greenlets_run_before_the_buffer_is_full(self):
        caller, sleep, sleepers = threading.current_thread(), time.sleep, []

        def noted_sleep(seconds):  # gevent replaces time.sleep with a switch to other greenlets
            if seconds > 0:  # only then does it poll timers and sockets
                sleepers.append(threading.current_thread())
            sleep(seconds)

        p = producer()
        with mock.patch("time.sleep", noted_sleep):
            for n in range(1000):
                p.enqueue(Event("t", id=f"held-greenlet-{n}"))
        self.assertRaises(TimeoutError, p.close, 0)
        self.assertEqual(10, sleepers.count(caller))

    def test_a_huge_integer_does_not_fail_its_batch(self):
        body, now = b'[{"id":"a","data":%b},{"id":"b","data":1}]' % (b"9" * 5000), str(int(time.time()))
        signature = base64.b64encode(hmac.digest(b"the secret of a test", f"b.{now}.".encode() + body, "sha256")).decode()
        headers = {"webhook-id": "b", "webhook-timestamp": now, "webhook-signature": "v1," + signature}
        verifier = Verifier("whsec_dGhlIHNlY3JldCBvZiBhIHRlc3Q=")
        self.assertEqual([Decimal("9" * 5000), 1], [event.data for event in verifier.verify(headers, body)])
        self.assertRaises(TypeError, verifier.verify, headers, body.decode())


class Import:
    """Enqueues events in a loop, where each call takes a millisecond of a fake clock, and counts the calls in each turn."""

    def __init__(self):
        self.calls = 0
        self.calls_by_turn = collections.Counter()
        self.turn = 0

    async def run(self, enqueue, *, tasks=1, calls=600):
        counter = asyncio.create_task(self.count_turns())
        with mock.patch("penstock._pacing.monotonic", lambda: self.calls / 1000):
            await asyncio.gather(*(self.repeat(enqueue, calls // tasks) for _ in range(tasks)))
        counter.cancel()
        return max(self.calls_by_turn.values())

    async def repeat(self, enqueue, calls):
        for _ in range(calls):
            self.calls += 1
            self.calls_by_turn[self.turn] += 1
            await enqueue()

    async def count_turns(self):
        while True:
            self.turn += 1
            await asyncio.sleep(0)


class AsyncTraps(unittest.IsolatedAsyncioTestCase):
    async def test_a_loop_of_enqueue_lets_the_event_loop_run_whatever_becomes_of_the_events(self):
        for name, event, timeout in (
            ("committed", Event("t"), None),
            ("waiting", Event("t", id="held-import"), None),
            ("overdue", Event("t"), 0),
            ("invalid", Event("t", ValueError()), None),
        ):
            with self.subTest(name):
                p = AsyncProducer(os.environ["ADDRESS"], "c", "/s")

                async def enqueue(p=p, event=event, timeout=timeout):
                    (await p.enqueue(event, timeout)).add_done_callback(asyncio.Future.exception)

                calls_in_a_turn = await Import().run(enqueue)
                with contextlib.suppress(TimeoutError, RuntimeError):
                    await p.close(0)
                self.assertIn(calls_in_a_turn, range(5, 10))

    async def test_tasks_that_enqueue_share_the_time_of_a_turn(self):
        async with AsyncProducer(os.environ["ADDRESS"], "c", "/s") as p:
            self.assertLess(await Import().run(lambda: p.enqueue(Event("t")), tasks=20), 30)

    async def test_receipts_do_not_pile_up_while_the_cluster_keeps_up(self):
        receipts, unresolved = [], []

        async def enqueue():
            receipts.append(await p.enqueue(Event("t")))
            concurrent.futures.wait(p._queue.futures())  # without letting the event loop run
            unresolved.append(sum(not receipt.done() for receipt in receipts))

        async with AsyncProducer(os.environ["ADDRESS"], "c", "/s") as p:
            await Import().run(enqueue, calls=100)
        self.assertLess(max(unresolved), 20)

    async def test_receipts_leave_no_cycles_whose_collection_would_stall_the_event_loop(self):
        events = 1000
        self.addCleanup(gc.enable)
        async with AsyncProducer(os.environ["ADDRESS"], "c", "/s") as p:
            gc.disable()
            gc.collect()
            for _ in range(events):
                receipt = await p.enqueue(Event("t"))
            await receipt
            self.assertLess(gc.collect(), events)

    async def test_an_enqueue_that_lets_the_event_loop_run_keeps_its_place(self):
        async with AsyncProducer(os.environ["ADDRESS"], "c", "/s") as p:
            with mock.patch("penstock._pacing._TURN_SECONDS", 0):
                *outcomes, last = await asyncio.gather(p.enqueue(Event("t")), p.enqueue(Event("t")), p.send(Event("t")))
            positions = [float(receipt.position) for receipt in (*await asyncio.gather(*outcomes), last)]
        self.assertEqual(sorted(positions), positions)

    async def test_calls_that_wait_hold_no_thread_and_leave_nothing_after_a_cancellation(self):
        p = AsyncProducer(os.environ["ADDRESS"], "c", "/s", max_events=5)
        await p.send(Event("t"))  # starts the producer's own threads
        threads = threading.active_count()
        calls = [asyncio.create_task(p.send(Event("t", id=f"held-async-{n}"))) for n in range(200)]
        await asyncio.sleep(0.1)
        self.assertLessEqual(threading.active_count(), threads)
        for call in calls:
            call.cancel()
        for result in await asyncio.gather(*calls, return_exceptions=True):
            self.assertIsInstance(result, asyncio.CancelledError)
        await p.close(0)  # it would raise if an event were left

    async def test_calls_that_wait_for_capacity_keep_their_order(self):
        async with AsyncProducer(os.environ["ADDRESS"], "c", "/s", max_events=3) as p:
            receipts = await asyncio.gather(*(p.send(Event("t")) for _ in range(30)))
        positions = [float(receipt.position) for receipt in receipts]
        self.assertEqual(sorted(positions), positions)

    async def test_close_reports_the_failures_that_nobody_has_looked_at(self):
        p = AsyncProducer(os.environ["ADDRESS"], "c", "/s")
        awaited, gathered, unseen = [await p.enqueue(Event("t", ValueError())) for _ in range(3)]
        with self.assertRaises(NotCommitted):
            await awaited
        await asyncio.gather(gathered, return_exceptions=True)
        with self.assertRaisesRegex(RuntimeError, "1 events have failed"):
            await p.close()
        self.assertIsInstance(unseen.exception(), NotCommitted)

    async def test_a_cancelled_close_counts_its_events(self):
        p = AsyncProducer(os.environ["ADDRESS"], "c", "/s")
        outcome = await p.enqueue(Event("t", id="held-3"))
        with self.assertLogs("penstock") as logs, self.assertRaises(TimeoutError):
            await asyncio.wait_for(p.close(), 0.05)
        self.assertIn("gave up 1 events", logs.output[0])
        with self.assertRaises(SendError):
            await outcome


unittest.main()
