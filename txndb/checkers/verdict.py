"""The result type of all checkers, which lets the shell, soak tests and unit tests print any result the same way.

`valid` is True if nothing in the history contradicts the model. It is False if the anomalies prove that no execution
allowed by the model could have produced the history. It is None (unknown) if the checker gave up or the history is too
malformed to check, and `note` then gives the reason. A checker never guesses: each anomaly's `text` gives a proof that
a reader can follow.
"""

from __future__ import annotations

from typing import Any

import msgspec


class Anomaly(msgspec.Struct, frozen=True):
    """A violation of the model, with the evidence for it."""

    kind: str
    """The anomaly's name, from the literature if it has one there: `G0`, `G-single-item`, `lost-update`,
    `nonlinearizable`, …
    """
    text: str
    """A small counter-example in words; may hold several lines."""
    ops: tuple[int, ...] = ()
    """The history indexes of the operations involved in the anomaly."""
    cycle: tuple[tuple[int, str, int], ...] = ()
    """The edges of a dependency cycle in order, each as (source index, kind, target index). The kind is `ww`, `wr`,
    `rw`, `process` or `realtime`.
    """


class Verdict(msgspec.Struct, frozen=True):
    """The result of checking one history against one model."""

    valid: bool | None
    """Whether the history satisfies the model, or None if that is unknown."""
    model: str
    anomalies: tuple[Anomaly, ...] = ()
    weakest_level: str = ""
    """For transactional models, the strongest isolation level (see `elle.levels`) that the history does not
    contradict. It is empty for other models.
    """
    levels: dict[str, bool] = {}
    """For transactional models, every level with whether it still holds."""
    note: str = ""
    """A remark for the reader, such as why the verdict is unknown or which checks were skipped."""

    def as_json(self) -> dict[str, Any]:
        """Return the object that `txndb check --json` prints.

        `valid` is true, false or "unknown". `weakest_level`, `levels` and `note` are left out if they are empty.
        """
        out: dict[str, Any] = {"valid": "unknown" if self.valid is None else self.valid, "model": self.model}
        out["anomalies"] = [_plain(anomaly) for anomaly in self.anomalies]
        if self.weakest_level:
            out["weakest_level"] = self.weakest_level
        if self.levels:
            out["levels"] = self.levels
        if self.note:
            out["note"] = self.note
        return out


def _plain(anomaly: Anomaly) -> dict[str, Any]:
    out: dict[str, Any] = {"kind": anomaly.kind, "text": anomaly.text, "ops": list(anomaly.ops)}
    if anomaly.cycle:
        out["cycle"] = [list(edge) for edge in anomaly.cycle]
    return out
