"""Rw: transactions read and overwrite registers with unique values; judged by Elle's inference for registers.

An overwritten value says less about order than a list does, but this is what applications do: INSERT … ON CONFLICT,
UPDATE through an index, unique values whose index entries move. It targets the same anomalies as append, and above all
lost updates and write skew on rows reached through secondary and unique indexes.

Most transactions read a key before they write it, because only then is a value's predecessor known.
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
        """Return the checker's verdict. Where real time holds, each key is assumed to be linearizable."""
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
