"""Writes through a Service, and checks that every acknowledged write can be read."""

import itertools
import random
import threading
from functools import partial

from kvtools.ci.kubernetes.control_plane import ControlPlane
from kvtools.harness.resp import Connection, Error
from kvtools.harness.wait import until

PASSWORD = "the-password-of-this-test"
DATABASES = range(7)
WRITES_PER_CONNECTION = 20


class Load:
    def __init__(self, api: ControlPlane, service: str) -> None:
        self.api = api
        self.service = service
        self.acknowledged: dict[int, list[int]] = {database: [] for database in DATABASES}
        self.stopping = threading.Event()

        thread = threading.Thread(target=self.run)
        thread.start()
        api.owner.cleanup.callback(thread.join)
        api.owner.cleanup.callback(self.stopping.set)

    def addresses(self) -> list[str]:
        return [endpoint["addresses"][0] for service, endpoint in self.api.endpoints() if service == self.service]

    def connect(self, address: str, database: int) -> Connection:
        connection = Connection(address, 6379)
        if connection.pipeline(("AUTH", PASSWORD), ("SELECT", database)) != ["OK", "OK"]:
            connection.close()
            raise ConnectionRefusedError
        return connection

    def run(self) -> None:
        numbers = itertools.count()
        for database in itertools.cycle(DATABASES):
            if self.stopping.wait(0.1):
                return
            if not (addresses := self.addresses()):
                continue
            try:
                with self.connect(random.choice(addresses), database) as connection:
                    for number in itertools.islice(numbers, WRITES_PER_CONNECTION):
                        if connection.pipeline(("SET", number, number)) != ["OK"]:
                            break
                        self.acknowledged[database].append(number)
            except OSError:
                pass

    def check(self, step: str) -> None:
        """Waits for new writes to each database, and then reads all that were acknowledged."""
        before = {database: len(numbers) for database, numbers in self.acknowledged.items()}
        until(f"writes succeed after {step}", 180, lambda: all(len(self.acknowledged[database]) > count for database, count in before.items()))

        for database in DATABASES:
            until(f"database {database} can be read after {step}", 120, partial(self.verify, database), every=1)
        print(f"  {step}: {sum(map(len, self.acknowledged.values()))} acknowledged writes, none lost", flush=True)

    def verify(self, database: int) -> bool:
        """Returns whether the keys could be read. Fails if one is lost."""
        numbers = list(self.acknowledged[database])
        try:
            with self.connect(random.choice(self.addresses()), database) as connection:
                [values] = connection.pipeline(("MGET", *numbers))
        except (OSError, IndexError):
            return False
        if isinstance(values, Error):
            return False

        lost = [number for number, value in zip(numbers, values) if value != str(number)]
        assert not lost, f"database {database} has lost {len(lost)} acknowledged writes, such as {lost[:5]}"
        return True
