"""The part of the syntax tree that defines functions, procedures and triggers, and changes types and views."""

from __future__ import annotations

from typing import Any
from typing import Literal as Lit

from txndb.sql.parse import ast


class TypeOfColumn(ast.Node, frozen=True, eq=False):
    """`table.column%TYPE`; in PL/pgSQL of a variable too."""

    parts: tuple[str, ...]


class Formal(ast.Node, frozen=True, eq=False):
    """A parameter as it is declared. `mode` is a letter of pg_proc.proargmodes."""

    name: str
    type: ast.TypeName | TypeOfColumn
    mode: str = "i"
    default: ast.Expr | None = None


class RoutineOption(ast.Node, frozen=True, eq=False):
    """LANGUAGE, STRICT, SET and their like. The value of "set" is (name, values): () resets, None is FROM CURRENT."""

    name: str
    value: Any


class Body(ast.Node, frozen=True, eq=False):
    """The text of a routine; `pos` is that of its first character, 0 where quoting hides it."""

    text: str
    form: Lit["", "RETURN", "ATOMIC"] = ""


class CreateRoutine(ast.Statement, frozen=True, eq=False):
    kind: str
    name: ast.Name
    formals: tuple[Formal, ...]
    returns: ast.TypeName | TypeOfColumn | None
    returns_set: bool
    options: tuple[RoutineOption, ...]
    or_replace: bool = False


class Signature(ast.Node, frozen=True, eq=False):
    """A routine as ALTER and DROP name it; `formals` None: the only one of its name."""

    name: ast.Name
    formals: tuple[Formal, ...] | None


class CreateAggregate(ast.Statement, frozen=True, eq=False):
    """In an option the name of a function is a `TypeName` too."""

    signature: Signature
    options: tuple[RoutineOption, ...]
    or_replace: bool = False


class AlterRoutine(ast.Statement, frozen=True, eq=False):
    """Beside the options of CREATE there are "name", "schema", "owner" and "comment"."""

    kind: str
    signature: Signature
    options: tuple[RoutineOption, ...]


class DropRoutine(ast.Statement, frozen=True, eq=False):
    kind: str
    signatures: tuple[Signature, ...]
    if_exists: bool = False
    cascade: bool = False


class CallProcedure(ast.Statement, frozen=True, eq=False):
    call: ast.FunctionCall


class Do(ast.Statement, frozen=True, eq=False):
    body: Body
    language: str


class CreateTrigger(ast.Statement, frozen=True, eq=False, kw_only=True):
    """`timing`: BEFORE, AFTER or INSTEAD. `transitions`: ("old" or "new", the table's name) each."""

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
    """RENAME TO `new`, or else COMMENT ON."""

    name: str
    table: ast.Name
    new: str | None = None
    comment: str = ""


class EnableTrigger(ast.AlterAction, frozen=True, eq=False):
    """`state` is a letter of pg_trigger.tgenabled; `name` None: all."""

    name: str | None
    state: str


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


class SetViewOptions(ast.AlterAction, frozen=True, eq=False):
    """SET (…), or RESET (…)."""

    options: tuple[tuple[str, str], ...]
    reset: bool


class AlterView(ast.Statement, frozen=True, eq=False):
    kind: str
    name: ast.Name
    action: ast.AlterAction
    if_exists: bool = False


class WithPart(ast.Expr, frozen=True, eq=False):
    """What a variable is after `target := value`, where the target is an element or a field of it."""

    target: ast.Expr
    value: ast.Expr
