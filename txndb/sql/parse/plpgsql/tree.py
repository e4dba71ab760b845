"""The syntax tree of PL/pgSQL.

The tree refers to a variable by its *slot*, which is its index in `Routine.variables`. Embedded SQL is parsed, but its
names and types are not resolved.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import msgspec

from txndb.sql.bridge import popped
from txndb.sql.parse import ast
from txndb.sql.parse.ast.routines import TypeOfColumn


class Sql(msgspec.Struct, frozen=True, eq=False):
    """An embedded SQL statement, or an expression wrapped in a SELECT."""

    node: ast.Statement
    text: str
    slots: Mapping[tuple[str, ...], int]
    """The variables that the SQL may refer to: each one's name, and its index in `Routine.variables`."""


class Variable(msgspec.Struct, frozen=True):
    """A variable declaration.

    If the type is written as `x%TYPE` or `x.field%TYPE` for another variable x, `like` is the index of x in
    `Routine.variables`, and `type` holds only the field name, if there is one.
    """

    name: str
    type: ast.TypeName | TypeOfColumn | None = None
    like: int | None = None
    constant: bool = False
    not_null: bool = False
    default: Sql | None = None
    is_array: bool = False
    """Whether the variable is an array of what %TYPE or %ROWTYPE names."""
    query: Sql | None = None
    """The query, if the variable is declared as `CURSOR FOR query`. `parameters` holds the cursor's parameters."""
    parameters: tuple[int, ...] = ()
    scroll: bool = True
    collation: ast.Name | None = None


class Place(msgspec.Struct, frozen=True):
    """An assignment target: a variable or one of its fields."""

    slot: int
    field: str = ""


class Dynamic(msgspec.Struct, frozen=True):
    """A dynamic query, `EXECUTE text USING …`, whose SQL text is computed at run time."""

    text: Sql
    using: tuple[Sql, ...] = ()


class Step(msgspec.Struct, kw_only=True):
    """A PL/pgSQL statement. `line` and `title` appear in the context of an error."""

    line: int = 0
    title: str = ""


Steps = tuple[Step, ...]


class Handler(msgspec.Struct, frozen=True):
    """WHEN … THEN of an EXCEPTION clause. `codes` are SQLSTATEs or prefixes of them; OTHERS is the empty prefix."""

    codes: tuple[str, ...]
    body: Steps


class Block(Step):
    """A `DECLARE … BEGIN … EXCEPTION … END` block.

    If it has exception handlers, `sqlstate` is the index of its SQLSTATE variable in `Routine.variables`, and SQLERRM
    has the next index.
    """

    label: str
    declared: tuple[int, ...]
    body: Steps
    handlers: tuple[Handler, ...] = ()
    sqlstate: int = 0


class Assign(Step):
    place: Place
    value: Sql


class If(Step):
    """An IF or CASE statement. Each branch is a condition and the statements to run if it holds.

    For a CASE without ELSE, `otherwise` is None. For `CASE operand WHEN …`, the operand's value is stored as a
    one-field row in the hidden variable `slot`, which the conditions read.
    """

    branches: tuple[tuple[Sql, Steps], ...]
    otherwise: Steps | None
    operand: Sql | None = None
    slot: int = 0


class Open(Step):
    slot: int
    query: Sql | Dynamic
    scroll: bool
    arguments: tuple[tuple[int, Sql], ...] = ()


class Counting(msgspec.Struct, frozen=True):
    first: Sql
    last: Sql
    by: Sql | None
    reverse: bool


class Elements(msgspec.Struct, frozen=True):
    array: Sql
    dimensions: int


class While(Step):
    """A WHILE loop, or a plain LOOP if `condition` is None."""

    label: str
    condition: Sql | None
    body: Steps


class For(Step):
    """A FOR loop over integers, a cursor or a query, or a FOREACH loop over an array."""

    label: str
    places: tuple[Place, ...]
    over: Counting | Elements | Open | Sql | Dynamic
    body: Steps


class Jump(Step):
    """An EXIT statement if `leaves` is true, and otherwise CONTINUE."""

    leaves: bool
    label: str
    condition: Sql | None


class Return(Step):
    value: Sql | None


class ReturnNext(Step):
    value: Sql | None


class ReturnQuery(Step):
    query: Sql | Dynamic


class Raise(Step):
    """RAISE. `pieces` is the message split at its placeholders. An empty `level` re-raises the current exception."""

    level: str
    condition: str = ""
    pieces: tuple[str, ...] = ()
    values: tuple[Sql, ...] = ()
    options: tuple[tuple[str, Sql], ...] = ()


class Assert(Step):
    condition: Sql
    message: Sql | None


class Run(Step):
    """An SQL statement, PERFORM or EXECUTE."""

    query: Sql | Dynamic
    into: tuple[Place, ...] = ()
    strict: bool = False
    discards: bool = False


class Diagnostics(Step):
    stacked: bool
    items: tuple[tuple[Place, str], ...]


class Fetch(Step):
    """FETCH, or MOVE if `into` is empty. A `count` of None means ALL."""

    slot: int
    direction: str
    count: Sql | int | None
    into: tuple[Place, ...]


class Close(Step):
    slot: int


class EndTransaction(Step):
    commits: bool
    chains: bool
    next_isolation: str | None = None
    """The level in a SET TRANSACTION that follows. A procedure's next transaction starts at once, so it needs it."""


class Routine(msgspec.Struct, frozen=True):
    """The parsed body of a PL/pgSQL routine.

    Statements refer to a variable by its index in `variables`. The predeclared variables, such as the parameters, come
    first.
    """

    block: Block
    variables: tuple[Variable, ...]
    conflict: str


def parts_of(tree: Routine | Steps) -> Iterator[object]:
    """Yield all that a tree contains, down to its embedded SQL."""
    stack: list[object] = [tree]
    for part in popped(stack):
        yield part
        if isinstance(part, tuple):
            stack.extend(part)
        elif isinstance(part, msgspec.Struct) and not isinstance(part, Sql):
            stack.extend(msgspec.structs.astuple(part))
