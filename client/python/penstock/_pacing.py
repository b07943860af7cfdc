"""Keeps a loop of enqueue calls from holding up the event loop."""

import asyncio
from time import monotonic
from weakref import WeakKeyDictionary

# How long calls may go on in one turn of the event loop. Suspending every call instead would limit a busy program to one
# event for each turn.
_TURN_SECONDS = 0.005

# When the current turn of each loop must end. All tasks share that time, so a turn doesn't grow with their number.
_turn_ends: WeakKeyDictionary[asyncio.AbstractEventLoop, float] = WeakKeyDictionary()


async def share_event_loop() -> None:
    """Suspends the task until the next turn of its event loop, if the current turn has used up its time."""
    loop = asyncio.get_running_loop()
    turn_ends = _turn_ends.get(loop)

    if turn_ends is None:
        _turn_ends[loop] = monotonic() + _TURN_SECONDS
        loop.call_soon(_turn_ends.pop, loop)
    elif monotonic() >= turn_ends:
        await asyncio.sleep(0)
