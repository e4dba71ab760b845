"""The differences that only the grammar's cases meet, and that the manual lists or SQL leaves open."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from typing import Final

from tests.fuzz.differential.servers import Reply, Verdict
from tests.fuzz.differential.tree import Statement

REFUSED: Final = "PostgreSQL refuses the statement, and txndb is more lenient or finds another mistake"
_VIOLATIONS: Final = ("21", "23", "27", "44")
"""The classes of errors that txndb must report as PostgreSQL does. It must not miss a data exception either."""
_KEY: Final = re.compile(r"(?:UNIQUE|PRIMARY KEY|EXCLUDE|CREATE (?:UNIQUE )?INDEX \S+ ON) ([^)]*\))")
_UNORDERED_AGGREGATE: Final = re.compile(r"(array|string)_agg\((?![^()]*ORDER BY)")
_SORTED_INPUT: Final = re.compile(r"GROUP BY .*(ROLLUP|CUBE|GROUPING SETS)|\w\((DISTINCT |[^()]* ORDER BY )")
_JSON_BEHAVIOR: Final = re.compile(r"json_(exists|query|value)\(.* ON (ERROR|EMPTY)")
_PATTERNS: Final = {
    "TABLESAMPLE chooses other rows": r"other rows: .*TABLESAMPLE \w+\((?!(100|0)\))",
    "PostgreSQL does not check that the condition of MERGE or of an arbiter is boolean": (
        r"(42804 .*JOIN/ON must be type boolean|22P02 .*type boolean).*MERGE INTO"
        r"|(42804 .*WHERE must be type boolean|22P02 .*type boolean).*ON CONFLICT \(.*\) WHERE .* DO "
    ),
    "a path that PostgreSQL does not need is invalid": r"\w+ instead of success: [^;]*?(jsonpath input|type jsonpath)",
    "another use of a repeated parameter decides its type": (
        r"(42\w+ instead of success|other column types): .*(WITH .* AS|UPDATE(?=.*RETURNING)) .*"
        r"(?P<parameter>\$\d+)\b.*(?P=parameter)\b"
    ),
    "a subquery as a key is matched by its syntax": (
        r"42803 instead of success: .*(GROUP BY .*\(SELECT |(?i:grouping)\(.*\(SELECT .* GROUP BY )"
        r"|42P10 instead of success: .*SELECT DISTINCT .*\(SELECT .* ORDER BY .*\(SELECT "
    ),
    "ORDER BY follows the parenthesized query of JSON_ARRAY": (
        r"42601 instead of success: JSON_ARRAY is not an aggregate function .*\(\(.*\) ORDER BY "
    ),
    "% between untyped constants is ambiguous": r"42725 instead of success: .*unknown % unknown",
    "an attached index must have the same order": r"42P17 instead of success: cannot attach index .*(DESC|NULLS)",
    "the columns of an index cannot be renamed": r"42809 instead of success: .* is not a table .* RENAME ",
    "PostgreSQL skips the frame of a ranking function": (
        r"22\w+ instead of success: frame \w+ offset .*(rank|ntile|row_number|cume_dist)\("
    ),
    "the order in which an empty window numbers the rows of another window is open": (
        r"other rows: .*( OVER (?!\(\)).*row_number\(\) OVER \(\)|row_number\(\) OVER \(\).* OVER (?!\(\)))"
    ),
    "ALTER INDEX has only the actions for indexes": r"42601 instead of success: .*ALTER INDEX",
    "the key words of PostgreSQL 16 to 18 are not quoted": (
        r"other rows: .*(TABLE|TO|INDEX|EXISTS|TEMP|TEMPORARY|UNLOGGED) (json_\w+|merge_action)"
    ),
    "the signature length of a GiST index is not stored": r"other rows: .*siglen.* FROM pg_index [^;]*;$",
    "PostgreSQL asks for a column definition list only when it calls the function": (
        r"42601 instead of success: a column definition list is required"
    ),
    "an index cannot have the same column twice": r"0A000 instead of success: a column appears twice in the index",
    "all fields of compared rows must have comparable types": (
        r"42804 instead of success: cannot compare (dissimilar column types|record types with .*ARRAY\[\()"
        r"|42883 instead of success: operator does not exist: .*WITHIN GROUP \(ORDER BY \("
    ),
    "a default of SQL/JSON cannot read an outer column or have a subquery": (
        r"42804 instead of success: can only specify a constant.* DEFAULT .*(outside\.|\(SELECT )"
    ),
    "PostgreSQL converts a boolean default of SQL/JSON wrongly": (
        r"(other rows|42846 instead of success): .*json_(value|query|table)\(.* DEFAULT (TRUE|FALSE) ON "
    ),
    "PostgreSQL marks a child's new column as NOT NULL despite NO INHERIT": (
        r"(other rows|success instead of 23502): .*ALTER TABLE .* ADD [^;]*NOT NULL NO INHERIT"
    ),
    "the options of RESET are checked although the table is missing": (
        r"42601 instead of success: RESET must not include values .*IF EXISTS"
    ),
    "PostgreSQL takes some keys of grouping sets for constants": (
        r"other rows: .*GROUP BY [^;]*(ROLLUP|CUBE|GROUPING SETS) [^;]*"
        r"((?P<key>outside\.\w+)\b.* ORDER BY [^;]*(?P=key)\b.* (FETCH|LIMIT|OFFSET) )"
        r"|other rows: .*(?P<subquery>\(SELECT [^()]*\)).* GROUP BY [^;]*(ROLLUP|CUBE|GROUPING SETS) [^;]*(?P=subquery)"
        r"|other rows: .*\([^()]*(?P<operand>outside\.\w+)\b.* "
        r"GROUP BY [^;]*(ROLLUP|CUBE|GROUPING SETS) [^;]*(?P=operand)\b"
    ),
    "* always includes the columns of SEARCH and CYCLE": (
        r"(42601 instead of success: each \w+ query must|other column types:) .* (SEARCH|CYCLE) .*\((TABLE|SELECT \*)"
    ),
    "a NOT NULL constraint that becomes inherited is not validated": (
        r"(other rows|success instead of 23502): .*NOT VALID.* ALTER CONSTRAINT \w+ INHERIT"
    ),
    "ALTER CONSTRAINT without a clause needs a foreign key": (
        r"42809 instead of success: .*is not a foreign key .* ALTER CONSTRAINT \w+[,;]"
    ),
    "a view gives an untyped constant a collation": r"other rows: .*CREATE VIEW .*COLLATION FOR \(('[^']*'|NULL)\)",
    "the order of grouped rows decides which value a repeated key of jsonb gets": (
        r"other rows: .*json_objectagg\(.* RETURNING jsonb\).* GROUP BY [^;]*(ROLLUP|CUBE|GROUPING SETS)"
    ),
    "a foreign key with PERIOD cannot refer to an exclusion constraint": (
        r"42830 instead of success: there is no unique constraint .*EXCLUDE .*, PERIOD "
    ),
    "PostgreSQL does not notice that a partition key with an XML function is constant": (
        r"42P17 instead of success: a partition key cannot be constant.*PARTITION BY .*XML"
    ),
    "an empty slice can be assigned": r"success instead of 2202E: .*\[[^\]]*:[^\]]*\] = ",
    "VARIADIC needs a variadic function": r"42804 instead of success: VARIADIC argument must be an array",
    "a function in FROM runs although another table is empty": (
        r"22023 instead of success: cannot call \w+ on .* FROM [^;]*, jsonb?_\w+\("
    ),
    "DETACH PARTITION … CONCURRENTLY adds no check": (
        r"(other rows|success instead of 23514): .*DETACH PARTITION \S+ CONCURRENTLY"
    ),
}
"""Each pattern is matched against the kind of the difference, txndb's message, and the statements."""


def known_difference(script: Sequence[Statement], verdict: Verdict) -> str:
    """Return the reason why the replies to the last statement of a script may differ, or ""."""
    is_missed = verdict.expected.error.startswith("22") and not verdict.actual.error
    if verdict.expected.error and not verdict.expected.error.startswith(_VIOLATIONS) and not is_missed:
        return REFUSED
    if _has_repeated_key(verdict):
        return "CREATE TABLE keeps keys that repeat each other"
    if is_missed and verdict.actual.tag == "UPDATE 0":
        return "a constant fails only when a row needs it"
    if _has_other_aggregate_order(script[-1], verdict):
        return "the order of an aggregate's input is open"
    if _has_stale_json_behavior(script[-1], verdict):
        return "PostgreSQL applies ON ERROR or ON EMPTY to NULL after another row"
    line = f"{verdict.kind}: {verdict.actual.message} {' '.join(map(str, script))}"
    return next((reason for reason, pattern in _PATTERNS.items() if re.match(pattern, line)), "")


def _has_other_aggregate_order(statement: Statement, verdict: Verdict) -> bool:
    """Whether the results differ only in the order within the values that an aggregate without ORDER BY collects.

    PostgreSQL sorts the input for grouping sets, and for another aggregate with DISTINCT or ORDER BY. Storing the rows
    in another order therefore does not reveal this case.
    """

    def contents(reply: Reply) -> Counter[tuple[str | None, ...]]:
        return Counter(tuple(map(_unordered, row)) for row in reply.rows)

    text = str(statement)
    is_candidate = (
        verdict.kind == "other rows" and _UNORDERED_AGGREGATE.search(text) and _SORTED_INPUT.search(text)
    )
    return bool(is_candidate) and contents(verdict.expected) == contents(verdict.actual)


def _has_stale_json_behavior(statement: Statement, verdict: Verdict) -> bool:
    """Whether a statement with a behavior of SQL/JSON gives the same rows, except for some NULLs of txndb."""
    expected, actual = verdict.expected.rows, verdict.actual.rows
    if (
        verdict.kind != "other rows"
        or len(expected) != len(actual)
        or not _JSON_BEHAVIOR.search(str(statement))
    ):
        return False
    missing = (Counter(expected) - Counter(actual)).keys()
    surplus = (Counter(actual) - Counter(expected)).keys()
    return bool(surplus) and all(
        any(all(own in (None, other) for own, other in zip(row, twin, strict=True)) for twin in missing)
        for row in surplus
    )


def _unordered(value: str | None) -> str | None:
    return "".join(sorted(value)) if value and "," in value else value


def _has_repeated_key(verdict: Verdict) -> bool:
    """Whether txndb lists two keys on the same columns, and PostgreSQL has fewer constraints or indexes."""
    definitions = (row[-1] or "" for row in verdict.actual.rows if row)
    keys = [key[1] for text in definitions if (key := _KEY.match(text))]
    return len(set(keys)) < len(keys) and len(verdict.expected.rows) < len(verdict.actual.rows)
