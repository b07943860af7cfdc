"""Send events to Penstock with a Producer, and check its webhooks with a Verifier."""

from ._event import Event, NotCommitted, Problem, Receipt, SendError, UnknownOutcome
from ._producer import Producer
from ._verifier import Delivery, Unverified, Verifier

__all__ = [
    "Delivery",
    "Event",
    "NotCommitted",
    "Problem",
    "Producer",
    "Receipt",
    "SendError",
    "UnknownOutcome",
    "Unverified",
    "Verifier",
]
