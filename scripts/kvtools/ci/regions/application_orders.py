"""Takes orders with redis-py until its input ends, and then checks that none that has waited for the standby is lost.

Arguments: SENTINEL_ADDRESS…
"""

import sys
import threading
import time

from redis import Redis, exceptions
from redis.sentinel import Sentinel

ADDRESSES = [(host, int(port)) for host, port in (address.rsplit(":", 1) for address in sys.argv[1:])]
SENTINEL = Sentinel(ADDRESSES, sentinel_kwargs={"socket_timeout": 1})
TEMPORARY = (exceptions.ConnectionError, exceptions.TimeoutError, exceptions.ReadOnlyError, exceptions.TryAgainError)


def connect(database: int) -> Redis:
    client: Redis = SENTINEL.master_for("0", username="app", password="secret", db=database, socket_timeout=10)
    return client


def listen(heard: set[int]) -> None:
    subscriber = connect(0).pubsub(ignore_subscribe_messages=True)
    subscriber.subscribe("orders")
    while True:
        try:
            if message := subscriber.get_message(timeout=1):
                heard.add(int(message["data"]))
        except TEMPORARY:
            time.sleep(0.1)


def take_order(orders: Redis, invoices: Redis, number: int, heard: set[int]) -> bool:
    """Returns whether the standby has the order. Fails unless the subscriber hears of it."""
    orders.fcall("add", 1, "app:orders", str(number))
    invoices.set(f"app:invoice:{number}", 1)
    is_safe = orders.execute_command("STANDBY", "WAIT", 200) == 1
    while number not in heard:
        orders.publish("orders", number)
        time.sleep(0.01)
    return bool(is_safe)


def main() -> None:
    orders, invoices = connect(0), connect(1)
    heard: set[int] = set()
    threading.Thread(target=listen, args=(heard,), daemon=True).start()
    stdin = threading.Thread(target=sys.stdin.read)
    stdin.start()

    safe, number = [], 0
    while stdin.is_alive():
        number += 1
        try:
            if take_order(orders, invoices, number, heard):
                safe.append(number)
            print(number, flush=True)
        except TEMPORARY:
            time.sleep(0.05)
        except exceptions.ResponseError as error:
            # The node has lost its role since it accepted the order.
            if "no standby" not in str(error) and not str(error).startswith(("UNKNOWN", "UNAVAILABLE")):
                raise

    lost = [number for number in safe if not (orders.sismember("app:orders", str(number)) and invoices.exists(f"app:invoice:{number}"))]
    assert safe and not lost, lost
    print(f"redis-py: all {len(safe)} orders that waited for the standby are kept, of {number}")


if __name__ == "__main__":
    main()
