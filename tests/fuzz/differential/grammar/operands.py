"""The operands that the tester puts where the grammar takes an expression, for each of a few types."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from functools import cache
from typing import Final

from tests.fuzz.differential.grammar.derivations import Derivation, derive

OUTER_TABLE: Final = "outside"
VARIABLE_PREFIX: Final = "variable_"


class Kind(Enum):
    """The kinds of operands that each place gets."""

    NULL = "NULL"
    CONSTANT = "a constant"
    PARAMETER = "a parameter"
    VARIABLE = "a variable"
    SUBQUERY = "a subquery"
    OUTER_COLUMN = "an outer column"


@dataclass(frozen=True, slots=True)
class Type:
    """A type with the column that has it in the tables, and a few values as text.

    No two of the values are equal, because SQL leaves open which of them DISTINCT or `min` would return.
    """

    name: str
    column: str
    values: tuple[str, ...]

    def constant(self, value: str | None) -> str:
        if value is None:
            return f"CAST(NULL AS {self.name})"
        if self.name in ("int", "numeric(6,2)", "boolean"):
            return value.upper()
        return f"'{value}'" if self.name == "text" else f"CAST('{value}' AS {self.name})"

    @property
    def variables(self) -> dict[str, str | None]:
        """The names and values of the PL/pgSQL variables of this type."""
        values = (*self.values[:2], None)
        return {f"{VARIABLE_PREFIX}{self.column}{number}": value for number, value in enumerate(values)}

    def operands(self, kind: Kind) -> list[str]:
        """Return the texts of the operands of a kind. Parameters are numbered by their place in `PARAMETERS`."""
        constants = [self.constant(value) for value in self.values]
        parameters = [f"${PARAMETERS.index(value) + 1}" for value in (*self.values, None)]
        return {
            Kind.NULL: ["NULL", self.constant(None)],
            Kind.CONSTANT: constants,
            Kind.PARAMETER: [*parameters, *(f"CAST({name} AS {self.name})" for name in parameters)],
            Kind.VARIABLE: list(self.variables),
            Kind.SUBQUERY: [
                f"(SELECT {constants[0]})",
                f"(SELECT {self.column} FROM t WHERE id = 2)",
                f"(SELECT {self.column} FROM t WHERE id = 0)",
            ],
            Kind.OUTER_COLUMN: [f"{OUTER_TABLE}.outer_{self.column}"],
        }[kind]


INTEGER: Final = Type("int", "a", ("2", "1", "0", "3"))
TEXT: Final = Type("text", "s", ("ab", "a", "B", "a%", ""))
TYPES: Final = (
    INTEGER,
    Type("bigint", "b", ("1", "2", "3")),
    TEXT,
    Type("varchar(8)", "v", ("a", "ab", "UTC", "$.x")),
    Type("numeric(6,2)", "n", ("1.25", "0.50", "2.75")),
    Type("boolean", "f", ("true", "false")),
    Type("date", "d", ("2024-02-29", "2023-12-31", "2024-03-01")),
    Type("timestamp", "m", ("2024-02-29 12:30:00", "2024-03-01 00:00:00")),
    Type("int[]", "r", ("{1,2}", "{2,NULL,3}", "{}")),
    Type("jsonb", "j", ('{"x": 1, "y": [1, 2]}', '[1, "a", null]', '{"x": "a"}')),
    Type("pair", "c", ("(1,a)", "(2,)", "(,)")),
    Type("int4range", "p", ("[1,3)", "[2,5)", "[5,7)")),
    Type("xml", "e", ("<a>b</a>", "<c/>")),
)
TYPE_OF_COLUMN: Final = {type_.column: type_ for type_ in TYPES}
PARAMETERS: Final = (*dict.fromkeys(value for type_ in TYPES for value in type_.values), None)
"""The values of $1, $2 and so on, in examples too. A statement's parameters are renumbered before it is sent."""
KIND_OF_OPERAND: Final = {
    text.replace(" ", ""): kind for kind in Kind for type_ in TYPES for text in type_.operands(kind)
}
"""The kinds of all operands, by their text without spaces."""


@cache
def derive_operand(text: str, symbol: str) -> Derivation:
    """Return the derivation of an operand from a symbol that takes an expression."""
    statement = f"SELECT POSITION({text} IN s)" if symbol.startswith("b_") else f"SELECT {text}"
    return next(derive(statement).find(symbol))[1]
