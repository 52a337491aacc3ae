"""The monotonic clock for the client's timers. It keeps running while an application's test has frozen time.

freezegun makes `time.monotonic` return the frozen date. A timer that was set from it would be decades away afterwards.
"""

import sys
import time
from collections.abc import Callable
from functools import partial

# freezegun replaces every module attribute that is the plain function, and may be active during this import.
monotonic: Callable[[], float] = partial(getattr(sys.modules.get("freezegun.api"), "real_monotonic", time.monotonic))
