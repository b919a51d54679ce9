"""The table of faults, with the ERROR events that each of them explains."""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from random import Random

from kvtools.torture.backups import backup
from kvtools.torture.cluster import TortureCluster
from kvtools.torture.faults import compound, damage, membership, transient


class Kind(Enum):
    # Can start at any time, together with any other fault.
    TRANSIENT = auto()
    # Needs a whole cluster, and can be combined with transient faults.
    STRUCTURAL = auto()
    # Needs a whole cluster, and runs alone.
    EXCLUSIVE = auto()
    # Needs a cluster of one node, so it can only be the first fault.
    FOUNDING = auto()


@dataclass(frozen=True)
class Fault:
    inject: Callable[[TortureCluster, Random], None]
    kind: Kind
    events: frozenset[str]

    @property
    def name(self) -> str:
        return self.inject.__name__.replace("_", "-")


NONE: frozenset[str] = frozenset()
OUTAGE = frozenset({
    "no_cluster", "no_control_plane", "shard_without_leader", "no_quorum", "transaction_unresolved", "outcome_unknown", "catching_up",
    "commands_time_out",
})
# A node that is unresponsive, or that is just returning, can look like a broken link to the others.
UNREACHABLE = OUTAGE | {"link_broken"}
STALL = UNREACHABLE | {"disk_stalled", "write_overload"}
DAMAGE = UNREACHABLE | {"file_damaged", "store_damaged"}
# A node that is restarted after its removal refuses to start. Other exits are detected separately.
REMOVAL = frozenset({"catching_up", "failed"})

FAULTS = {
    fault.name: fault
    for fault in [
        Fault(transient.kill, Kind.TRANSIENT, UNREACHABLE),
        Fault(transient.stop, Kind.TRANSIENT, UNREACHABLE),
        # A sync that is in progress during a pause appears to take that long.
        Fault(transient.pause, Kind.TRANSIENT, STALL),
        Fault(transient.power_loss, Kind.TRANSIENT, UNREACHABLE),
        Fault(transient.partition, Kind.TRANSIENT, UNREACHABLE),
        Fault(transient.partial_partition, Kind.TRANSIENT, UNREACHABLE),
        Fault(transient.one_way_partition, Kind.TRANSIENT, UNREACHABLE),
        Fault(transient.slow_sync, Kind.TRANSIENT, OUTAGE),
        Fault(transient.hung_sync, Kind.TRANSIENT, STALL),
        Fault(transient.clock, Kind.TRANSIENT, NONE),
        Fault(transient.drain, Kind.TRANSIENT, NONE),
        Fault(backup, Kind.TRANSIENT, NONE),
        Fault(transient.single_kill, Kind.EXCLUSIVE, UNREACHABLE),
        Fault(membership.join, Kind.STRUCTURAL, REMOVAL),
        Fault(membership.remove, Kind.STRUCTURAL, REMOVAL),
        Fault(damage.wipe, Kind.STRUCTURAL, UNREACHABLE),
        Fault(damage.flip, Kind.STRUCTURAL, DAMAGE | {"replica_halted"}),
        Fault(damage.truncate, Kind.STRUCTURAL, DAMAGE),
        Fault(damage.rollback, Kind.EXCLUSIVE, DAMAGE | STALL),
        Fault(compound.slow_growth, Kind.FOUNDING, OUTAGE),
        Fault(compound.slow_wipe, Kind.EXCLUSIVE, UNREACHABLE),
        Fault(compound.rolling_wipe, Kind.EXCLUSIVE, UNREACHABLE),
        Fault(compound.unknown_leader, Kind.EXCLUSIVE, STALL | REMOVAL),
        Fault(compound.interrupted_removal, Kind.EXCLUSIVE, UNREACHABLE | REMOVAL),
    ]
}

# Without the setting `stress`, the scrub need not find a flipped bit in time.
STRESS_FAULTS = [FAULTS["flip"]]
# The faults of a seed with --previous. They keep the members and their data, whichever build a node restarts with.
PREVIOUS_FAULTS = [FAULTS[name] for name in ("kill", "stop", "pause", "power-loss", "partition", "drain")]
