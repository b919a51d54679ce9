"""Limits servers to a share of a core each, so that many saturated ones fit on a small machine."""

import signal
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from kvtools.harness.server import Server
from kvtools.harness.usage import own_cpu_us

CHECK_SECONDS = 0.002
# A server can save up its share of this time. Without a bound, an idle one would later run at full speed.
SAVED_SECONDS_MAX = 0.05


class Allowance:
    """Suspends a server while it has used more than its share."""

    def __init__(self, server: Server, share: float) -> None:
        self._server = server
        self._share = share
        self._checked_at = time.monotonic()
        self._used_us = own_cpu_us(server)
        self._left_seconds = 0.0
        self._is_suspended = False

    def check(self) -> None:
        now = time.monotonic()
        used_us = own_cpu_us(self._server)
        self._left_seconds += (now - self._checked_at) * self._share - (used_us - self._used_us) / 1e6
        self._left_seconds = min(self._left_seconds, SAVED_SECONDS_MAX * self._share)
        self._checked_at = now
        self._used_us = used_us

        self.set_suspended(self._left_seconds < 0)

    def set_suspended(self, is_suspended: bool) -> None:
        if is_suspended != self._is_suspended:
            self._server.signal(signal.SIGSTOP if is_suspended else signal.SIGCONT)
            self._is_suspended = is_suspended


@contextmanager
def limited(servers: Sequence[Server], share: float) -> Iterator[None]:
    stop = threading.Event()

    def keep_limiting() -> None:
        allowances = [Allowance(server, share) for server in servers]
        try:
            while not stop.wait(CHECK_SECONDS):
                for allowance in allowances:
                    allowance.check()
        finally:
            for allowance in allowances:
                allowance.set_suspended(False)

    with ThreadPoolExecutor(1) as pool:
        limiter = pool.submit(keep_limiting)
        try:
            yield
        finally:
            stop.set()
        limiter.result()
