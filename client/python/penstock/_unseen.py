"""Counts the failures that nobody has looked at, so that closing a producer can report them."""

import threading

_MAX_EXAMPLES = 16


class Unseen:
    """The unseen failures of one producer. It is thread-safe, and keeps only a few of their errors."""

    def __init__(self) -> None:
        self._lock = threading.RLock()  # A signal handler may close the producer while its thread holds the lock.
        self._count = 0
        self._examples: dict[Watch, BaseException] = {}

    def fail(self, watch: Watch, error: BaseException) -> None:
        with self._lock:
            if watch.seen or watch.counted:
                return
            watch.counted = True
            self._count += 1
            if len(self._examples) < _MAX_EXAMPLES:
                self._examples[watch] = error

    def look(self, watch: Watch) -> None:
        with self._lock:
            watch.seen = True
            if watch.counted:
                watch.counted = False
                self._count -= 1
                self._examples.pop(watch, None)

    def take(self) -> RuntimeError | None:
        """Returns an error that counts the unseen failures, or None if there are none. It reports each only once."""
        with self._lock:
            count, example = self._count, next(iter(self._examples.values()), None)
            self._count, self._examples = 0, {}
        if count <= 0:
            return None

        text = f"close producer: {count} events have failed, and nobody has looked at their results"
        error = RuntimeError(f"{text}; the first: {example}" if example else text)
        error.__cause__ = example
        return error


class Watch:
    """Says whether anybody has asked for the outcome of one event."""

    __slots__ = ("counted", "seen")

    def __init__(self) -> None:
        self.seen = self.counted = False
