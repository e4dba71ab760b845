"""The syntax tree of PL/pgSQL. Variables are numbered: a *slot* each. The SQL inside is parsed, and not bound."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from txndb.sql.parse import ast
from txndb.sql.parse.routinetree import TypeOfColumn


class Sql(msgspec.Struct, frozen=True, eq=False):
    """A statement, or an expression as the query of it."""

    node: ast.Statement
    text: str
    slots: Mapping[tuple[str, ...], int]
    """The variables that it may name."""


class Variable(msgspec.Struct, frozen=True):
    """A declaration. `like`: the variable of `x%TYPE`, or of `x.field%TYPE` with the field in `type`."""

    name: str
    type: ast.TypeName | TypeOfColumn | None = None
    like: int | None = None
    constant: bool = False
    not_null: bool = False
    default: Sql | None = None
    query: Sql | None = None
    """Of a bound cursor, which has `parameters`."""
    parameters: tuple[int, ...] = ()
    scroll: bool = True


class Place(msgspec.Struct, frozen=True):
    """What is assigned to: a variable, or a field of it."""

    slot: int
    field: str = ""


class Dynamic(msgspec.Struct, frozen=True):
    """EXECUTE `text` USING …"""

    text: Sql
    using: tuple[Sql, ...] = ()


class Step(msgspec.Struct, kw_only=True):
    """A statement. `line` and `title` say where an error is."""

    line: int = 0
    title: str = ""


Steps = tuple[Step, ...]


class Handler(msgspec.Struct, frozen=True):
    """WHEN … THEN of an EXCEPTION clause. `codes` are SQLSTATEs, or their beginnings: "" for OTHERS."""

    codes: tuple[str, ...]
    body: Steps


class Block(Step):
    """`sqlstate` is the slot of that variable, and the next one SQLERRM's."""

    label: str
    declared: tuple[int, ...]
    body: Steps
    handlers: tuple[Handler, ...] = ()
    sqlstate: int = 0


class Assign(Step):
    place: Place
    value: Sql


class If(Step):
    """IF, and CASE, whose `otherwise` is None without ELSE. Its operand is put into `slot`, as a row of one field."""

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
    """LOOP, and WHILE."""

    label: str
    condition: Sql | None
    body: Steps


class For(Step):
    """FOR of every kind, and FOREACH."""

    label: str
    places: tuple[Place, ...]
    over: Counting | Elements | Open | Sql | Dynamic
    body: Steps


class Jump(Step):
    """EXIT, or CONTINUE."""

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
    """`pieces`: the message between its placeholders. `level` "" raises again what is being handled."""

    level: str
    condition: str = ""
    pieces: tuple[str, ...] = ()
    values: tuple[Sql, ...] = ()
    options: tuple[tuple[str, Sql], ...] = ()


class Assert(Step):
    condition: Sql
    message: Sql | None


class Run(Step):
    """A statement of SQL, PERFORM, EXECUTE."""

    query: Sql | Dynamic
    into: tuple[Place, ...] = ()
    strict: bool = False
    discards: bool = False


class Diagnostics(Step):
    stacked: bool
    items: tuple[tuple[Place, str], ...]


class Fetch(Step):
    """MOVE has no `into`. `count` None: ALL."""

    slot: int
    direction: str
    count: Sql | int | None
    into: tuple[Place, ...]


class Close(Step):
    slot: int


class EndTransaction(Step):
    commits: bool


class Routine(msgspec.Struct, frozen=True):
    """A whole body; `variables` by slot, those that it was given first."""

    block: Block
    variables: tuple[Variable, ...]
    conflict: str
