"""What only Python can get wrong. ../language_test.go runs it."""

import base64
import faulthandler
import hmac
import math
import os
import queue
import sys
import time
import unittest
from decimal import Decimal

from penstock import Event, NotCommitted, Producer, SendError, Verifier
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

    def test_a_fork_rejects_events_and_leaves_the_parent_working(self):
        with producer() as p:
            p.send(Event("t"))
            if (child := os.fork()) == 0:
                rejected = isinstance(p.enqueue(Event("t")).exception(), NotCommitted)
                p.close()
                os._exit(0 if rejected else 1)
            self.assertEqual(0, os.waitpid(child, 0)[1])
            p.send(Event("t"))

    def test_a_huge_integer_does_not_fail_its_batch(self):
        body, now = b'[{"id":"a","data":%b},{"id":"b","data":1}]' % (b"9" * 5000), str(int(time.time()))
        signature = base64.b64encode(hmac.digest(b"key", f"b.{now}.".encode() + body, "sha256")).decode()
        headers = {"webhook-id": "b", "webhook-timestamp": now, "webhook-signature": "v1," + signature}
        verifier = Verifier("whsec_a2V5")
        self.assertEqual([Decimal("9" * 5000), 1], [event.data for event in verifier.verify(headers, body)])
        self.assertRaises(TypeError, verifier.verify, headers, body.decode())


unittest.main()
