"""Counts the productions and operands of the statements that both servers have run, and reports what is missing."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from tests.fuzz.differential.grammar.derivations import Derivation
from tests.fuzz.differential.grammar.examples import drawn_productions
from tests.fuzz.differential.grammar.operands import KIND_OF_OPERAND, Kind


def places_and_kinds() -> list[tuple[str, Kind]]:
    """Return each place that takes an expression, with each kind of operand."""
    places = [place for production in drawn_productions() for _, place in production.places()]
    return [(place, kind) for place in places for kind in Kind]


class Coverage:
    """What the seeds of a run have compared."""

    def __init__(self) -> None:
        self._productions: set[str] = set()
        self._operands: set[tuple[str, Kind | None]] = set()
        self._refusals: dict[tuple[str, Kind], str] = {}

    def add(self, statements: Iterable[Derivation]) -> None:
        """Count statements that PostgreSQL has accepted, and to which txndb has given the same replies."""
        for statement in statements:
            self._productions.update(node.production.name for _, node in statement.walk() if node.production)
            self._operands.update(
                (place, KIND_OF_OPERAND.get(str(expression).replace(" ", "")))
                for place, _, expression in statement.places()
            )

    def add_refusal(self, place: str, kind: Kind, message: str) -> None:
        """Note that PostgreSQL has refused all operands of a kind that were tried in a place."""
        self._refusals.setdefault((place, kind), message)

    def missing_productions(self, productions: Iterable[str] = ()) -> list[str]:
        """Return the productions that were never compared, of the given ones or else of all that are drawn."""
        names = productions or [
            production.name for production in drawn_productions() if production.is_counted
        ]
        return [name for name in names if name not in self._productions]

    def missing_operands(self) -> list[tuple[str, Kind]]:
        """Return the places and kinds of operands that were neither compared nor refused by PostgreSQL."""
        return [pair for pair in places_and_kinds() if pair not in self._operands | self._refusals.keys()]

    def report(self) -> Iterator[str]:
        pairs = places_and_kinds()
        refused = [pair for pair in pairs if pair in self._refusals and pair not in self._operands]
        for place, kind in refused:
            yield f"PostgreSQL refuses {kind.value} in {place}: {self._refusals[place, kind]}"
        for name in self.missing_productions():
            yield f"never compared: {name}"
        for place, kind in self.missing_operands():
            yield f"never compared: {kind.value} in {place}"
        total = sum(production.is_counted for production in drawn_productions())
        yield f"{total - len(self.missing_productions())} of {total} productions were compared"
        yield (
            f"{len(self._operands.intersection(pairs))} of {len(pairs)} pairs of a place and a kind of operand were "
            f"compared, and PostgreSQL refused {len(refused)}"
        )
