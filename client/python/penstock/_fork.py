"""Detects forks, so that a child process never acts on the events, locks or sockets of its parent."""

import contextlib
import os
import threading
from concurrent.futures import Future, InvalidStateError

from ._event import Receipt, UnknownOutcome
from ._unseen import Unseen, Watch

ProcessKey = tuple[int, int]

_forks = 0


def current_process() -> ProcessKey:
    """Returns a value that changes in the child of a fork.

    The process id reveals forks that skip Python's at-fork hooks, as uWSGI's do. The counter covers a child that is given
    the id of an ancestor that has exited.
    """
    return os.getpid(), _forks


def _count_fork() -> None:
    global _forks
    _forks += 1


if hasattr(os, "register_at_fork"):  # Windows cannot fork.
    os.register_at_fork(after_in_child=_count_fork)


class ReceiptFuture(Future[Receipt]):
    """A future that fails with UnknownOutcome in a child process, where it would otherwise stay pending forever.

    Its failure counts as unseen until somebody asks for it.
    """

    def __init__(self, id: str, unseen: Unseen) -> None:
        self._id = id
        self._process = current_process()
        self._unseen, self._watch = unseen, Watch()
        super().__init__()

    def look(self) -> None:
        """Notes that somebody has asked for the outcome."""
        self.done()  # notices a fork
        self._unseen.look(self._watch)

    def result(self, timeout: float | None = None) -> Receipt:
        self.exception(timeout)
        return super().result()

    def exception(self, timeout: float | None = None) -> BaseException | None:
        # A thread that waits without a timeout will see the outcome, even if close wakes up first.
        if timeout is None:
            self.look()
        error = super().exception(timeout)
        if error:
            self.look()
        return error

    def peek(self) -> BaseException | None:
        """Returns the error of a future that is done, which stays unseen."""
        return super().exception()

    def set_exception(self, exception: BaseException | None) -> None:
        if exception:
            self._unseen.fail(self._watch, exception)
        super().set_exception(exception)

    # Future keeps its callbacks after it has called them, and ours refer back to it. Each event would leave a reference cycle,
    # and collecting those stalls every thread.
    def _invoke_callbacks(self) -> None:
        try:
            super()._invoke_callbacks()  # type: ignore[misc]
        finally:
            self._done_callbacks: list[object] = []

    # Every method of Future starts by taking this private lock, and so do wait and as_completed. That makes it the one
    # place where we can notice a fork without relying on a hook.
    @property
    def _condition(self) -> threading.Condition:
        if self._process != current_process():
            self._detach_from_parent()
        return self._own_condition

    @_condition.setter
    def _condition(self, condition: threading.Condition) -> None:
        self._own_condition = condition

    def _detach_from_parent(self) -> None:
        # Another thread may have held the lock during the fork, and the callbacks must run only in the parent.
        self._own_condition = threading.Condition()
        self._done_callbacks = []
        self._waiters = []
        self._unseen, self._watch = Unseen(), Watch()
        self._process = current_process()

        reason = "the event was enqueued before a fork, so only the parent process sends it and learns its outcome"
        with contextlib.suppress(InvalidStateError):  # An outcome from before the fork stays valid.
            self.set_exception(UnknownOutcome(f"outcome unknown: {reason}", self._id))
