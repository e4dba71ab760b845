"""The part of the syntax tree that defines functions, procedures and triggers, and changes types and views."""

from __future__ import annotations

from typing import Any
from typing import Literal as Lit

from txndb.sql.parse import ast
from txndb.sql.parse.ast.kinds import ObjectKind


class TypeOfColumn(ast.Node, frozen=True, eq=False):
    """`table.column%TYPE`, or in PL/pgSQL also `variable%TYPE`."""

    parts: tuple[str, ...]


class Formal(ast.Node, frozen=True, eq=False):
    """A parameter in the declaration of a function or procedure. `mode` is a letter of pg_proc.proargmodes."""

    name: str
    type: ast.TypeName | TypeOfColumn
    mode: str = "i"
    default: ast.Expr | None = None


class RoutineOption(ast.Node, frozen=True, eq=False):
    """An option of a function, procedure or aggregate, such as LANGUAGE or STRICT.

    A SET or RESET clause has the name "set" and the value (parameter name, values). The values are () for RESET, and
    None for SET … FROM CURRENT.
    """

    name: str
    value: Any


class Body(ast.Node, frozen=True, eq=False):
    """The source text of a function, procedure or DO block.

    `pos` is the position of the text's first character in the statement. It is 0 if the text does not appear there
    verbatim, for example because its quotes are doubled.
    """

    text: str
    form: Lit["", "RETURN", "ATOMIC"] = ""


class CreateRoutine(ast.Statement, frozen=True, eq=False):
    kind: ObjectKind
    name: ast.Name
    formals: tuple[Formal, ...]
    returns: ast.TypeName | TypeOfColumn | None
    returns_set: bool
    options: tuple[RoutineOption, ...]
    or_replace: bool = False


class Signature(ast.Node, frozen=True, eq=False):
    """The name and parameter list that identify a function or procedure, for example in ALTER and DROP.

    `formals` is None if the list is omitted. Only one routine may then have that name.
    """

    name: ast.Name
    formals: tuple[Formal, ...] | None


class CreateAggregate(ast.Statement, frozen=True, eq=False):
    """CREATE AGGREGATE. A function name in an option is parsed as a `TypeName`."""

    signature: Signature
    options: tuple[RoutineOption, ...]
    or_replace: bool = False


class AlterRoutine(ast.Statement, frozen=True, eq=False):
    """ALTER of a routine. It has the options of CREATE, and also "name", "schema", "owner" and "comment"."""

    kind: ObjectKind
    signature: Signature
    options: tuple[RoutineOption, ...]


class DropRoutine(ast.Statement, frozen=True, eq=False):
    kind: ObjectKind
    signatures: tuple[Signature, ...]
    if_exists: bool = False
    cascade: bool = False


class CallProcedure(ast.Statement, frozen=True, eq=False):
    call: ast.FunctionCall


class Do(ast.Statement, frozen=True, eq=False):
    body: Body
    language: str


class CreateTrigger(ast.Statement, frozen=True, eq=False, kw_only=True):
    """CREATE TRIGGER. `timing` is BEFORE, AFTER or INSTEAD.

    `transitions` holds the transition tables of the REFERENCING clause, each as ("old" or "new", its name).
    """

    name: str
    table: ast.Name
    timing: str
    events: tuple[str, ...]
    columns: tuple[str, ...]
    or_replace: bool
    constraint: bool
    deferral: ast.Deferral
    transitions: tuple[tuple[str, str], ...]
    for_each_row: bool
    when: ast.Check | None
    function: ast.Name
    arguments: tuple[str, ...]


class DropTrigger(ast.Statement, frozen=True, eq=False):
    name: str
    table: ast.Name
    if_exists: bool = False


class AlterTrigger(ast.Statement, frozen=True, eq=False):
    """ALTER TRIGGER … RENAME TO `new`, or COMMENT ON TRIGGER if `new` is None."""

    name: str
    table: ast.Name
    new: str | None = None
    comment: str = ""


class EnableTrigger(ast.AlterAction, frozen=True, eq=False):
    """ENABLE or DISABLE TRIGGER. `state` is a letter of pg_trigger.tgenabled. A `name` of None means all triggers."""

    name: str | None
    state: str
    foreign_keys: bool = False
    """Whether the table's foreign key checks are enabled or disabled too, as ENABLE or DISABLE TRIGGER ALL does."""


class CreateComposite(ast.Statement, frozen=True, eq=False):
    name: ast.Name
    attributes: tuple[ast.ColumnDef, ...]


class AlterComposite(ast.Statement, frozen=True, eq=False):
    name: ast.Name
    actions: tuple[ast.AlterAction, ...]


class CommentConstraint(ast.AlterAction, frozen=True, eq=False):
    name: str
    text: str


class AlterDomain(ast.Statement, frozen=True, eq=False):
    name: ast.Name
    action: ast.AlterAction


class AlterView(ast.Statement, frozen=True, eq=False):
    kind: ObjectKind
    name: ast.Name
    action: ast.AlterAction
    if_exists: bool = False


class WithPart(ast.Expr, frozen=True, eq=False):
    """An expression for a copy of a variable in which one element or field, `target`, is replaced by `value`.

    It represents a PL/pgSQL assignment such as `a[1] := 5`.
    """

    target: ast.Expr
    value: ast.Expr
