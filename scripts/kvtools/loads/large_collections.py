"""Runs every command whose work depends on the size of a collection, and measures its effect on other clients."""

import multiprocessing
import re
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from multiprocessing.connection import Connection as Pipe

from kvtools.harness.resp import Command, Connection, Word, encode
from kvtools.harness.server import Server
from kvtools.harness.usage import peak_mib, reset_peaks

# The number of elements that one command adds while the collections are filled.
BATCH = 1_000
# The number of commands in the transactions of pops.
POPS = 6_000
TIMEOUT_SECONDS = 300


@dataclass(frozen=True)
class Case:
    """A command line. `{half}` stands for half the number of elements, and `{last}` for the last element."""

    line: str
    # The key that is copied to `t` beforehand, for a command that changes its collection.
    source: str = ""
    # The format of an element, if the command gets half a collection of them as arguments.
    elements: str = ""


READS = [
    "LRANGE l 0 -1", "LPOS l {last}", "LINDEX l {half}", "SORT l ALPHA LIMIT 0 10", "SORT l ALPHA", "DUMP l",
    "HGETALL h", "HKEYS h", "HRANDFIELD h {half}", "HSCAN h 0 COUNT {half}", "DUMP h", "MEMORY USAGE h SAMPLES 0",
    "SMEMBERS s1", "SRANDMEMBER s1 {half}", "SUNION s1 s2", "SINTER s1 s2", "SDIFF s1 s2", "SINTERCARD 2 s1 s2",
    "ZRANGE z1 0 -1 WITHSCORES", "ZRANGE z1 {half} +inf BYSCORE", "ZCOUNT z1 0 {half}", "ZRANK z1 {last}",
    "ZRANDMEMBER z1 {half}", "ZINTER 2 z1 z2", "ZDIFF 2 z1 z2", "ZUNION 2 z1 z1", "ZINTERCARD 2 z1 z2", "DUMP z1",
    "GEOSEARCH g FROMLONLAT 10 10 BYRADIUS 500 km ASC COUNT 10", "XRANGE x - +", "XINFO STREAM x", "DUMP x",
]
STORES = [
    "COPY l t", "COPY h t", "COPY s1 t", "COPY z1 t", "COPY x t", "SORT l ALPHA STORE t",
    "SUNIONSTORE t s1 s2", "SINTERSTORE t s1 s2", "SDIFFSTORE t s1 s2",
    "ZUNIONSTORE t 2 z1 z2", "ZINTERSTORE t 2 z1 z2", "ZDIFFSTORE t 2 z1 z2", "ZRANGESTORE t z1 0 -1",
    "GEOSEARCHSTORE t g FROMLONLAT 10 10 BYRADIUS 500 km",
    "RESTORE t 0 {dump:l}", "RESTORE t 0 {dump:z1}",
    "MULTI;ZUNIONSTORE u 2 z1 z2;EXPIRE u 600;RENAME u t;EXEC",
    "EVAL return(redis.call('ZUNIONSTORE',KEYS[1],2,KEYS[2],KEYS[3])) 3 t z1 z2",
]
CHANGES = [
    Case("RENAME t u", "z1"), Case("DEL t", "z1"), Case("ZREMRANGEBYSCORE t 0 {half}", "z1"),
    Case("ZREMRANGEBYRANK t 0 {half}", "z1"), Case("ZPOPMIN t {half}", "z1"), Case("ZADD t", "z1", "1 n{}"),
    Case("ZREM t", "z1", "m{}"), Case("MULTI;{pops:ZPOPMIN t};EXEC", "z1"), Case("MULTI;{pops:ZPOPMAX t};EXEC", "z1"),
    Case("SPOP t {half}", "s1"), Case("SADD t", "s1", "n{}"), Case("SREM t", "s1", "m{}"), Case("SMISMEMBER s1", "", "m{}"),
    Case("MULTI;{pops:SPOP t};EXEC", "s1"), Case("HSET t", "h", "n{} v"), Case("HDEL t", "h", "m{}"), Case("HMGET h", "", "m{}"),
    Case("LTRIM t {half} -1", "l"), Case("LPOP t {half}", "l"), Case("LREM t 0 {last}", "l"), Case("RPUSH t", "l", "n{}"),
    Case("LINSERT t BEFORE {last} new", "l"), Case("MULTI;{pops:LPOP t};EXEC", "l"), Case("XTRIM t MAXLEN {half}", "x"),
]
CASES = [Case(line) for line in READS + STORES] + CHANGES


@dataclass(frozen=True)
class Result:
    """The measurements of one case."""

    ms: float
    # The longest time for which a `GET` of another key waited meanwhile.
    stall_ms: float
    peak_mib: float
    error: str


def name_of(case: Case) -> str:
    line = re.sub(r"\{pops:([^}]*)\}", rf"{POPS:,} × \1", case.line)
    line = re.sub(r"\{dump:(\w+)\}", r"(dump of \1)", re.sub(r"EVAL \S+", "EVAL (ZUNIONSTORE)", line))
    line = line.replace("{half}", "N/2").replace("{last}", "last").replace(";", "; ")
    return line + (" (N/2 elements)" if case.elements else "") + (f", t = {case.source}" if case.source else "")


def probe(port: int, pipe: Pipe) -> None:
    """Reads another key between each pair of messages on `pipe`, and answers the second with the longest wait."""
    with Connection("127.0.0.1", port, TIMEOUT_SECONDS) as connection:
        while pipe.recv():
            longest = 0.0
            while not pipe.poll(0.001):
                begun = time.perf_counter()
                connection.exchange(encode(("GET", "other")))
                longest = max(longest, time.perf_counter() - begun)
            pipe.recv()
            pipe.send(longest * 1e3)


def filling(size: int) -> Iterator[Command]:
    """Yields the commands that create the collections. The two sets, and the two sorted sets, overlap by half."""
    for first in range(0, size, BATCH):
        numbers = range(first, first + BATCH)
        yield ("RPUSH", "l", *(f"m{n}" for n in numbers))
        yield ("HSET", "h", *(word for n in numbers for word in (f"m{n}", str(n))))
        yield ("GEOADD", "g", *(word for n in numbers for word in (str(n % 1000 / 50), str(n // 1000 * 20_000 / size), f"m{n}")))
        for suffix, shift in (("1", 0), ("2", size // 2)):
            yield ("SADD", f"s{suffix}", *(f"m{n + shift}" for n in numbers))
            yield ("ZADD", f"z{suffix}", *(word for n in numbers for word in (str(n), f"m{n + shift}")))
        yield ("EVAL", f"for n = 1, {BATCH} do redis.call('XADD', KEYS[1], '*', 'n', n) end", "1", "x")


class Sweep:
    """Collections of one size on `server`, which is one of the `members` whose memory is measured."""

    def __init__(self, server: Server, members: Sequence[Server], size: int) -> None:
        self.members, self.size, self.connection = members, size, server.connect(TIMEOUT_SECONDS)
        self.connection.call("FLUSHDB")
        self.connection.call("SET", "other", "value")
        for words in filling(size):
            self.connection.call(*words)
        self.pipe, theirs = multiprocessing.Pipe()
        self.prober = multiprocessing.Process(target=probe, args=(server.port, theirs), daemon=True)
        self.prober.start()

    def close(self) -> None:
        self.pipe.send(False)
        self.prober.join()
        self.connection.close()

    def word(self, text: str) -> Word:
        if dumped := re.fullmatch(r"\{dump:(\w+)\}", text):
            return str(self.connection.call("DUMP", dumped[1]))
        return text.format(half=self.size // 2, last=f"m{self.size - 1}")

    def request(self, case: Case) -> bytes:
        lines = re.sub(r"\{pops:([^}]*)\}", lambda found: ";".join([found[1]] * POPS), case.line).split(";")
        elements = [word for n in range(self.size // 2) for word in case.elements.format(n).split()]
        return b"".join(encode((*map(self.word, line.split()), *elements)) for line in lines)

    def run(self, case: Case) -> Result:
        self.connection.call("DEL", "t", "u")
        if case.source:
            self.connection.call("COPY", case.source, "t")
        request = self.request(case)
        reset_peaks(self.members)
        self.pipe.send(True)
        begun = time.perf_counter()
        replies = self.connection.exchange(request)
        ms = (time.perf_counter() - begun) * 1e3
        self.pipe.send(True)
        # A bulk reply is binary, and could contain anything.
        error = None if replies.startswith(b"$") else re.search(rb"(?:^|\r\n)-([A-Z]{3,} [^\r]*)", replies)
        return Result(ms, self.pipe.recv(), peak_mib(self.members), error[1].decode() if error else "")
