"""Runs one seed: some examples as they are, some with each kind of operand, and some after random changes.

The first two are divided among the seeds in turn, so any `SEEDS_PER_CYCLE` consecutive seeds draw every production and
put every kind of operand in every place.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import cache
from typing import Final

from tests.fuzz.differential.grammar.cases import Case, Nesting, Storage, is_definition, is_query
from tests.fuzz.differential.grammar.coverage import Coverage, places_and_kinds
from tests.fuzz.differential.grammar.derivations import Derivation, Path
from tests.fuzz.differential.grammar.examples import Example, examples, is_varied
from tests.fuzz.differential.grammar.known_differences import REFUSED, known_difference
from tests.fuzz.differential.grammar.operands import Kind
from tests.fuzz.differential.grammar.probes import Probes
from tests.fuzz.differential.grammar.tables import Tables
from tests.fuzz.differential.grammar.unspecified import (
    compares_unneeded_records,
    fails_on_its_own,
    is_unstable,
    other_replies,
    returns_equal_numbers,
    with_one_window,
)
from tests.fuzz.differential.grammar.variations import Variations
from tests.fuzz.differential.servers import EXCLUDED, NOT_IN_BLOCK, SAME, Reply, Servers, Verdict, compare
from tests.fuzz.differential.tree import Statement, sql
from tests.fuzz.differential.trial import Difference, Trial, on_columns

SEEDS_PER_CYCLE: Final = 20
VARIED_DEFINITIONS: Final = 12
VARIED_OTHERS: Final = 40
STEPS: Final = 5
ATTEMPTS_PER_STEP: Final = 12
ATTEMPTS_PER_OPERAND: Final = 100
COMPARISONS_PER_OPERAND: Final = 40
REFUSED_SHARE: Final = 0.04
"""The share of the cases that PostgreSQL refuses which txndb gets too. It must not have an internal error."""
PATIENCE_MS: Final = 500
"""A case that takes PostgreSQL longer has an endless recursion, and txndb does not get it."""
_OUT_OF_PLACE: Final = ("0A000", "08P01", "42P01", "42P02", "42703")
_CONNECTION_LOST: Final = "08006"
_CANCELED: Final = "57014"
_KNOWN_CRASH: Final = re.compile(r"CREATE .* OF .* WITHOUT OVERLAPS")
"""PostgreSQL 18.6 crashes on such a key of a partition, and may not recover if unlogged tables were rolled back."""
UNSPECIFIED: Final = "SQL leaves the result open"
_BEGIN: Final = Statement(sql("BEGIN"))
_ROLLBACK: Final = Statement(sql("ROLLBACK"))


@cache
def _uses_of_places() -> dict[str, list[tuple[Example, int, Path, Derivation]]]:
    """Return the expressions of the examples by their place, each with its example, statement and path."""
    uses: dict[str, list[tuple[Example, int, Path, Derivation]]] = {}
    for example in examples():
        for index, statement in enumerate(example):
            for place, path, expression in statement.places() if is_varied(statement) else ():
                uses.setdefault(place, []).append((example, index, path, expression))
    return uses


def _is_forbidden(refusals: Sequence[Reply]) -> bool:
    """Whether PostgreSQL refuses a kind of operand in a place whatever its type, so that more attempts are useless."""
    return len(refusals) >= ATTEMPTS_PER_STEP and all(reply.error in _OUT_OF_PLACE for reply in refusals)


class GrammarTrial(Trial):
    """Compares independent cases on the same tables. `coverage` gathers what they contain."""

    def __init__(self, servers: Servers, seed: int, counts: Counter[str], coverage: Coverage) -> None:
        super().__init__(servers, seed, counts)
        self._turn = slice(seed % SEEDS_PER_CYCLE, None, SEEDS_PER_CYCLE)
        self._coverage = coverage
        self._tables = Tables(self.rng)
        self._variations = Variations(self.rng)
        self._first_difference: Difference | None = None
        self._is_committed = False
        """Whether a case has changed the tables for good, because it cannot run in a transaction block."""

    def _run(self) -> None:
        self._set_up()
        for example in examples()[self._turn]:
            self._compare_case(Case(example))
        for place, kind in places_and_kinds()[self._turn]:
            self._put_operand(place, kind)
        definitions = [example for example in examples() if any(map(is_definition, example))]
        others = [example for example in examples() if not any(map(is_definition, example))]
        for example in self.rng.sample(definitions, VARIED_DEFINITIONS) + self.rng.sample(
            others, VARIED_OTHERS
        ):
            self._vary(self._new_case(example))
        if self._first_difference:
            raise self._first_difference

    def _set_up(self) -> None:
        self.script.clear()
        for statement in self._tables.set_up():
            self._check(statement)
        self._is_committed = False

    def _new_case(self, example: Example) -> Case:
        return Case(example, self.rng.choice(list(Nesting)))

    def _put_operand(self, place: str, kind: Kind) -> None:
        """Try operands of a kind in a place, until a case with one of them has been compared."""
        refusals: list[tuple[Case, Reply]] = []
        accepted_count = 0
        while len(refusals) < ATTEMPTS_PER_OPERAND and not _is_forbidden([reply for _, reply in refusals]):
            example, index, path, old = self.rng.choice(_uses_of_places()[place])
            changed = self._variations.with_operand(example[index], path, old, self._variations.operand(kind))
            case = self._new_case(example).with_statement(index, changed)
            if refusal := self._refusal(case):
                refusals.append((case, refusal))
                continue
            accepted_count += 1
            if (
                self._compare_case(case)
                or self._first_difference
                or accepted_count == COMPARISONS_PER_OPERAND
            ):
                return
        ((message, _),) = Counter(reply.message for _, reply in refusals).most_common(1)
        if not accepted_count:
            self._coverage.add_refusal(place, kind, message)
        self._compare_refused(*next(pair for pair in refusals if pair[1].message == message))

    def _vary(self, case: Case) -> None:
        """Change a case several times. Queries are compared after each step, and the slower definitions at the end."""
        is_slow = any(map(is_definition, case.derivations))
        for _ in range(self.rng.randint(1, STEPS) if is_slow else STEPS):
            if changed := self._step(case):
                case = changed
                if not is_slow:
                    self._compare_case(case)
        if is_slow:
            self._compare_case(case)
        elif self._refusal(view := replace(case, storage=Storage.VIEW)) is None:
            if view.statements() != case.statements() and self.rng.random() < 0.5:
                self._compare_case(view)

    def _step(self, case: Case) -> Case | None:
        """Return a variation of a case that PostgreSQL accepts, if one is found."""
        index = self.rng.choice([at for at, statement in enumerate(case.derivations) if is_varied(statement)])
        for statement in self._variations.attempts(case.derivations[index], ATTEMPTS_PER_STEP):
            changed = case.with_statement(index, statement)
            refusal = self._refusal(changed)
            if refusal is None:
                return changed
            if refusal.error.startswith("23") or (self.rng.random() < REFUSED_SHARE):
                self._compare_refused(changed, refusal)
        return None

    def _compare_refused(self, case: Case, refusal: Reply) -> None:
        if refusal.error not in (_CANCELED, _CONNECTION_LOST):
            self._compare_case(case)

    def _refusal(self, case: Case) -> Reply | None:
        """Run a case on PostgreSQL alone, undo it, and return its error if it has one."""
        if _KNOWN_CRASH.search(" ".join(map(str, case.derivations))):
            return Reply(_CONNECTION_LOST)
        postgres = self.servers.postgres
        postgres.query(f"BEGIN; SET LOCAL statement_timeout = {PATIENCE_MS}")
        replies = (postgres.send(*statement.written()) for statement in case.statements())
        refusal = next((reply for reply in replies if reply.error), None)
        if refusal is not None and refusal.error == _CONNECTION_LOST:
            self.counts[f"{EXCLUDED}: PostgreSQL crashes"] += 1
            self.servers.reconnect_to_postgres()
            self._set_up()
        else:
            postgres.query("ROLLBACK")
        return refusal

    def _compare_case(self, case: Case) -> bool:
        """Run a case on both servers, compare its replies and effects, and undo it. Return whether all was the same."""
        statements = case.statements(for_shrinking=True)
        if len(statements) == 1 and statements[0].reads_only:
            query = statements[0]
            steered = replace(self._steered(query), bind=True)
            return self._judge(case, [], [self.rng.choice((query, query, on_columns(query), steered))])
        refusal = self._refusal(case) if any(map(is_definition, case.derivations)) else None
        if refusal is None or refusal.error != NOT_IN_BLOCK:
            return self._judge(case, [_BEGIN], statements)
        self._is_committed = True
        is_same = self._judge(case, [], statements)
        self.servers.reset()
        self._set_up()
        return is_same

    def _probes(self, case: Case) -> Iterator[Statement]:
        if all(map(is_query, case.derivations)):
            return
        probes = Probes(self.servers, " ".join(map(str, case.derivations)))
        if any(map(is_definition, case.derivations)):
            yield from probes.catalog()
            yield from probes.behavior(self.rng)
        else:
            yield from probes.contents()

    def _judge(self, case: Case, beginning: Sequence[Statement], statements: Sequence[Statement]) -> bool:
        """Compare a case's statements and then its probes, and return whether all was the same."""
        for statement in beginning:
            self.servers.run(statement)
        script: list[Statement] = []
        verdict = self._first_obstacle(case, statements, script)
        if beginning:
            self.servers.run(_ROLLBACK)
        if verdict is None:
            self._coverage.add(case.derivations)
            return True
        if verdict.differs:
            verdict = self._excused(case, script, verdict)
        if verdict.differs:
            self._note(Difference([*beginning, *script], verdict))
        else:
            self._count(script[-1], verdict)
        return False

    def _first_obstacle(
        self, case: Case, statements: Sequence[Statement], script: list[Statement]
    ) -> Verdict | None:
        """Run a case, and return the verdict that ends it early, if any. `script` gathers what has been run."""
        for statement in statements:
            script.append(statement)
            verdict = self.servers.run(statement)
            if verdict.kind != SAME:
                return verdict
            self._count(statement, verdict)
        for probe in self._probes(case):
            verdict = self.servers.run(probe)
            if (
                probe.reads_only
                and verdict.differs
                and (reason := known_difference([*script, probe], verdict))
            ):
                verdict = replace(verdict, kind=EXCLUDED, reason=reason)
            if verdict.differs or not probe.reads_only:
                script.append(probe)
            if verdict.differs:
                return verdict
            self._count(probe, verdict)
        return None

    def _note(self, difference: Difference) -> None:
        """Keep a difference for the end of the seed. After a lost connection, no further case can run."""
        if self._first_difference is None:
            self._first_difference = replace(difference, script=[*self.script, *difference.script])
        else:
            self.later_differences.append(difference)
        if difference.verdict.actual.error == _CONNECTION_LOST:
            raise self._first_difference

    def _excused(self, case: Case, script: Sequence[Statement], verdict: Verdict) -> Verdict:
        """Return an exclusion if a difference is documented or SQL allows it, and otherwise the same verdict."""
        if verdict.actual.error.startswith(("XX", _CONNECTION_LOST)):
            return verdict
        reason = known_difference(script, verdict)
        if not reason and verdict.actual.error and not verdict.expected.error and not self._is_committed:
            reason = (
                REFUSED if self._refusal(case) else ""
            )  # PostgreSQL checks a function's body when it runs.
        if not reason and not self._is_committed and self._is_unspecified(case, script, verdict):
            reason = UNSPECIFIED
        if (
            not reason
            and self._is_committed
            and Counter(verdict.expected.rows) == Counter(verdict.actual.rows)
        ):
            # The case cannot be repeated, which would tell whether the rows are ties.
            reason = UNSPECIFIED if verdict.kind == "other rows" else ""
        return replace(verdict, kind=EXCLUDED, reason=reason, actual=Reply()) if reason else verdict

    def _is_unspecified(self, case: Case, script: Sequence[Statement], verdict: Verdict) -> bool:
        last = script[-1]
        if compare(replace(last, ordered=False), verdict.expected, verdict.actual).differs:
            last = replace(last, ordered=False)
        if returns_equal_numbers(script, verdict) or compares_unneeded_records(case, verdict):
            return True
        if fails_on_its_own(self.servers.postgres, case, verdict.actual.error or verdict.expected.error):
            return True
        if verdict.kind == "other rows" and any(
            is_unstable(self.servers.postgres, self._tables, simpler) for simpler in with_one_window(case)
        ):
            return True
        replies = other_replies(self.servers.postgres, self._tables, case, script)
        return any(compare(last, verdict.expected, reply).kind == verdict.kind for reply in replies)
