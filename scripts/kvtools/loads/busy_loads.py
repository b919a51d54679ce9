"""The workloads of `scripts/bench/collection-loads busy`, which read collections while they are written."""

from typing import NamedTuple

from kvtools.harness.server import Server
from kvtools.harness.usage import cpu_us
from kvtools.loads.redis_benchmark import RedisBenchmark

RANDOM = "__rand_int__"
DISTINCT = 100_000_000


class Part(NamedTuple):
    """A command, how often it is sent in a round, and the range of its random arguments."""

    words: list[str]
    times: int
    values: int = 1


class Load(NamedTuple):
    name: str
    # Runs once, before the first round.
    before: list[Part]
    # These run concurrently, each with its own clients.
    parts: list[Part]


def plain(command: str, times: int, values: int = 1) -> Part:
    return Part(command.replace("?", RANDOM).split(), times, values)


def script(text: str, arguments: str, times: int, values: int = 1) -> Part:
    return Part(["EVAL", text, "1", *arguments.replace("?", RANDOM).split()], times, values)


JOB = """redis.call('XADD', KEYS[1], '*', 'f', 'v')
local id = redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'COUNT', 1, 'STREAMS', KEYS[1], '>')[1][2][1][1]
redis.call('XACK', KEYS[1], 'g', id) return redis.call('XDEL', KEYS[1], id)"""
MOVE = "local n = ARGV[2] + 0 return redis.call('GEOADD', KEYS[1], 10 + n % 173 / 1e3, 50 + n / 2e5, ARGV[1])"
REPLACE = "redis.call('SADD', KEYS[1], ARGV[1]) return redis.call('SPOP', KEYS[1])"

LOADS = [
    Load("leaderboard of 1,000", [], [plain("ZINCRBY z 1 ?", 100_000, 1_000), plain("ZREVRANGE z 0 9", 20_000), plain("ZREVRANK z ?", 20_000, 1_000)]),
    Load("leaderboard of 100,000", [plain("ZADD z 0 ?", 300_000, 100_000)], [
        plain("ZINCRBY z 1 ?", 60_000, 100_000), plain("ZINCRBY z 1 ?", 40_000, 50), plain("ZREVRANGE z 0 9", 10_000), plain("ZREVRANK z ?", 10_000, 100_000),
    ]),
    Load("counters in a hash", [plain("HSET h ? value", 5_000, 300)], [plain("HINCRBY h c? 1", 150_000, 5), plain("HGETALL h", 1_600)]),
    Load("moving locations", [], [script(MOVE, "g ? ?", 50_000, 20_000), plain("GEOSEARCH g FROMLONLAT 10.05 50.05 BYRADIUS 200 m", 2_000)]),
    Load("a consumer group", [plain("XGROUP CREATE x g 0 MKSTREAM", 1)], [script(JOB, "x", 30_000), plain("XPENDING x g", 1_000), plain("XAUTOCLAIM x g d 100000 0", 1_000)]),
    Load("replaced members", [plain("SADD s ?", 300, DISTINCT)], [script(REPLACE, "s ?", 40_000, DISTINCT), plain("SMEMBERS s", 1_000)]),
]


def run(server: Server, parts: list[Part]) -> float:
    """Runs the commands concurrently, and returns the CPU µs per command."""
    def begin(part: Part) -> RedisBenchmark:
        clients, pipeline = (16, 8) if part.times >= 1_000 else (1, 1)
        return RedisBenchmark(server, part.words, clients, pipeline, part.times, part.values)

    before = cpu_us(server)
    for benchmark in [begin(part) for part in parts]:
        benchmark.result()
    return (cpu_us(server) - before) / max(1, sum(part.times for part in parts))
