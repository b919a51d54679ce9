"""Imitates asynq with scripts like its own.

A task is a hash, and its id moves between lists and sorted sets. Scripts derive the task's key from an id
that they have popped, so that key is not declared. Workers hold leases, and the tasks of a dead worker are
requeued.

Arguments: PORT…
"""

import json
import sys
import threading
import time
from typing import Any

from redis import Redis

from kvtools.harness.wait import until

TASKS = 100
WITHIN_SECONDS = 30
LEASE_SECONDS = 1.0
DATABASE = 7
# asynq puts the name of the queue in a hash tag. Without one, the undeclared keys are in other shards.
PREFIX = "asynq:default:"
TASK = PREFIX + "t:"

# KEYS: task, pending. ARGV: id, message.
ENQUEUE = """
if redis.call('EXISTS', KEYS[1]) == 1 then return 0 end
redis.call('HSET', KEYS[1], 'msg', ARGV[2], 'state', 'pending')
redis.call('LPUSH', KEYS[2], ARGV[1])
return 1
"""
# KEYS: task, the sorted set for its state. ARGV: id, message, time, state.
SCHEDULE = """
if redis.call('EXISTS', KEYS[1]) == 1 then return 0 end
redis.call('HSET', KEYS[1], 'msg', ARGV[2], 'state', ARGV[4])
redis.call('ZADD', KEYS[2], ARGV[3], ARGV[1])
return 1
"""
# KEYS: pending, paused, active, lease. ARGV: end of the lease, prefix of tasks.
DEQUEUE = """
if redis.call('EXISTS', KEYS[2]) == 1 then return nil end
local id = redis.call('RPOPLPUSH', KEYS[1], KEYS[3])
if not id then return nil end
local task = ARGV[2] .. id
redis.call('HSET', task, 'state', 'active')
redis.call('ZADD', KEYS[4], ARGV[1], id)
return redis.call('HGET', task, 'msg')
"""
# KEYS: active, lease, task, processed. ARGV: id, expiry time of the counter.
DONE = """
if redis.call('LREM', KEYS[1], 0, ARGV[1]) == 0 then return redis.error_reply('NOT FOUND') end
if redis.call('ZREM', KEYS[2], ARGV[1]) == 0 then return redis.error_reply('NOT FOUND') end
if redis.call('DEL', KEYS[3]) == 0 then return redis.error_reply('NOT FOUND') end
if redis.call('INCR', KEYS[4]) == 1 then redis.call('EXPIREAT', KEYS[4], ARGV[2]) end
return redis.status_reply('OK')
"""
# KEYS: active, lease, task, retry. ARGV: id, time of the next try, message.
RETRY = """
if redis.call('LREM', KEYS[1], 0, ARGV[1]) == 0 then return redis.error_reply('NOT FOUND') end
redis.call('ZREM', KEYS[2], ARGV[1])
redis.call('ZADD', KEYS[4], ARGV[2], ARGV[1])
redis.call('HSET', KEYS[3], 'msg', ARGV[3], 'state', 'retry')
return redis.status_reply('OK')
"""
# KEYS: a sorted set, pending. ARGV: now, prefix of tasks.
FORWARD = """
local ids = redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', ARGV[1], 'LIMIT', 0, 100)
for _, id in ipairs(ids) do
  redis.call('LPUSH', KEYS[2], id)
  redis.call('ZREM', KEYS[1], id)
  redis.call('HSET', ARGV[2] .. id, 'state', 'pending')
end
return table.getn(ids)
"""
# KEYS: lease, active, pending. ARGV: now, prefix of tasks.
RECOVER = """
local ids = redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', ARGV[1])
for _, id in ipairs(ids) do
  redis.call('ZREM', KEYS[1], id)
  redis.call('LREM', KEYS[2], 0, id)
  redis.call('RPUSH', KEYS[3], id)
  redis.call('HSET', ARGV[2] .. id, 'state', 'pending')
end
return #ids
"""
PENDING, ACTIVE, LEASE, SCHEDULED, RETRIED, PAUSED, PROCESSED = (PREFIX + name for name in ["pending", "active", "lease", "scheduled", "retry", "paused", "processed"])


class Client:
    """A connection. Each component of asynq has its own."""

    def __init__(self, port: str, database: int = DATABASE):
        self.redis = Redis(port=int(port), db=database, decode_responses=True)
        self.scripts = {text: self.redis.register_script(text) for text in [ENQUEUE, SCHEDULE, DEQUEUE, DONE, RETRY, FORWARD, RECOVER]}

    def run(self, script: str, keys: list[str], *args: Any) -> Any:
        return self.scripts[script](keys=keys, args=args)


def work(client: Client, done: list[int], stopped: threading.Event) -> None:
    """Runs a worker. Every seventh task fails once, and every eleventh is abandoned once, as after a crash.
    """
    while not stopped.is_set():
        text = client.run(DEQUEUE, [PENDING, PAUSED, ACTIVE, LEASE], time.time() + LEASE_SECONDS, TASK)
        if not text:
            stopped.wait(0.01)
            continue
        task = json.loads(text)
        number, name = task["number"], str(task["number"])
        if number % 7 == 0 and not task["retried"]:
            client.run(RETRY, [ACTIVE, LEASE, TASK + name, RETRIED], name, time.time() + 0.1, json.dumps(task | {"retried": 1}))
        elif number % 11 == 0 and client.redis.incr(f"forgotten:{name}") == 1:
            continue
        else:
            done.append(number)
            client.run(DONE, [ACTIVE, LEASE, TASK + name, PROCESSED], name, int(time.time()) + 3600)


def maintain(client: Client, stopped: threading.Event) -> None:
    """Does the work of asynq's forwarder and recoverer."""
    while not stopped.wait(0.05):
        for waiting in (SCHEDULED, RETRIED):
            client.run(FORWARD, [waiting, PENDING], time.time(), TASK)
        client.run(RECOVER, [LEASE, ACTIVE, PENDING], time.time(), TASK)


def main() -> None:
    ports = sys.argv[1:]
    client, stopped = Client(ports[0]), threading.Event()
    done: list[int] = []
    threads = [threading.Thread(target=work, args=(Client(ports[index % len(ports)]), done, stopped)) for index in range(3)]
    threads.append(threading.Thread(target=maintain, args=(Client(ports[-1]), stopped)))
    for thread in threads:
        thread.start()
    try:
        client.redis.sadd("asynq:queues", "default")
        for number in range(TASKS):
            message = json.dumps({"number": number, "retried": 0})
            if number % 5:
                assert client.run(ENQUEUE, [TASK + str(number), PENDING], number, message) == 1
            else:
                assert client.run(SCHEDULE, [TASK + str(number), SCHEDULED], number, message, time.time() + 0.5, "scheduled") == 1
        until("all tasks are done", WITHIN_SECONDS, lambda: len(done) >= TASKS, explain=done.copy)
    finally:
        stopped.set()
        for thread in threads:
            thread.join()
    # Every task ran exactly once, and none of its keys remain.
    assert sorted(done) == list(range(TASKS)), done
    assert client.redis.get(PROCESSED) == str(TASKS)
    left = [key for key in client.redis.scan_iter(count=1000) if not key.startswith(("forgotten:", "asynq:queues", PROCESSED))]
    assert not left, left


if __name__ == "__main__":
    main()
