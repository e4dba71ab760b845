"""The rw workload: transactions read registers and overwrite them with unique values, and Elle checks the history.

An overwritten value reveals less about the order of writes than a list does, but these statements are typical of
applications: INSERT … ON CONFLICT, UPDATE through an index, and updates of uniquely indexed values. The workload
targets the same anomalies as `append`, especially lost updates and write skew on rows that are reached through
secondary and unique indexes.

Most transactions read a key before they write it, because only then does the checker know which value was overwritten.
"""

from __future__ import annotations

from random import Random

from txndb.checkers.elle import levels
from txndb.checkers.elle.judge import check_rw
from txndb.checkers.history import Op
from txndb.checkers.verdict import Verdict
from txndb.workloads.append import Append
from txndb.workloads.cells import REGISTERS
from txndb.workloads.micro import Micro


class Rw(Append):
    """The rw workload. It differs from `Append` only in what it writes."""

    model = "rw"
    write = "w"
    kinds = REGISTERS

    def __init__(self, rng: Random) -> None:
        super().__init__(rng)
        self.blind = rng.choice((0.05, 0.3))

    @staticmethod
    def judge(ops: list[Op], level: str) -> Verdict:
        """Check a history against the isolation `level`. For strict serializability, assume that each key is
        linearizable.
        """
        return check_rw(ops, level=level, linearizable_keys=level == levels.STRICT)

    def _draw(self, rng: Random) -> list[Micro]:
        """Generate a transaction as `Append` does, with a read before most writes."""
        micros: list[Micro] = []
        for micro in super()._draw(rng):
            known = any(before[1] == micro[1] for before in micros)
            if micro[0] == "w" and not known and rng.random() >= self.blind:
                micros.append(["r", micro[1], None])
            micros.append(micro)
        return micros
