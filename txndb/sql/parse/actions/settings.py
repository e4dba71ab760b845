"""Parser actions for SET, RESET and SHOW. A text option is a str; DEFAULT is None."""

from __future__ import annotations

from typing import Any, NoReturn

from txndb.errors import sql_error
from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import ParseContext, unsupported
from txndb.sql.parse.backuptree import BackupStatement
from txndb.sql.parse.tokens import Token
from txndb.sql.types.datetime.interval import fields_typmod, parse_interval


def text_value(ctx: ParseContext, pos: int, token: Token) -> str:
    return token.value


def text_signed(ctx: ParseContext, pos: int, sign: Token, digits: Token) -> str:
    return digits.value if sign.kind == "PLUS" else f"-{digits.value}"


def text_default(ctx: ParseContext, pos: int) -> None:
    return None


def text_on(ctx: ParseContext, pos: int) -> str:
    return "on"


def text_true(ctx: ParseContext, pos: int) -> str:
    return "true"


def text_false(ctx: ParseContext, pos: int) -> str:
    return "false"


def text_none(ctx: ParseContext, pos: int) -> str:
    return "none"


def set_to(ctx: ParseContext, pos: int) -> None:
    return None


def parameter(ctx: ParseContext, pos: int, parts: list[str]) -> str:
    return ".".join(parts).lower()


def set_parameter(
    ctx: ParseContext, pos: int, local: bool | None, name: str, _to: None, values: list[str | None]
) -> ast.SetParameter:
    if None in values and len(values) > 1:
        raise ctx.fail(None)
    return ast.SetParameter(name, tuple(v for v in values if v is not None), bool(local), pos=pos)


def set_time_zone(ctx: ParseContext, pos: int, local: bool | None, zone: str | None) -> ast.SetParameter:
    return ast.SetParameter("timezone", () if zone is None else (zone,), bool(local), pos=pos)


def zone_interval(ctx: ParseContext, pos: int, text: Token, fields: tuple[str, Any] | None) -> str:
    """Return the interval as a number of hours east. Its text would be read as a POSIX zone, which counts west."""
    span = parse_interval(text.value, fields_typmod(fields[0]) if fields else -1)
    if span.months or span.days:
        raise sql_error("22023", f'invalid value for parameter "TimeZone": "{text.value}"')
    return f"{span.microseconds / 3_600_000_000:f}"


def set_names(ctx: ParseContext, pos: int, local: bool | None, encoding: str | None) -> ast.SetParameter:
    return ast.SetParameter("client_encoding", () if encoding is None else (encoding,), bool(local), pos=pos)


def set_schema(ctx: ParseContext, pos: int, local: bool | None, schema: Token) -> ast.SetParameter:
    return ast.SetParameter("search_path", (schema.value,), bool(local), pos=pos)


def reset_parameter(ctx: ParseContext, pos: int, name: str) -> ast.ResetParameter:
    return ast.ResetParameter(name, pos=pos)


def reset_all(ctx: ParseContext, pos: int) -> ast.ResetParameter:
    return ast.ResetParameter(None, pos=pos)


def reset_time_zone(ctx: ParseContext, pos: int) -> ast.ResetParameter:
    return ast.ResetParameter("timezone", pos=pos)


def show_parameter(ctx: ParseContext, pos: int, name: str) -> ast.ShowParameter:
    return ast.ShowParameter(name, pos=pos)


def show_all(ctx: ParseContext, pos: int) -> ast.ShowParameter:
    return ast.ShowParameter("all", pos=pos)


def show_time_zone(ctx: ParseContext, pos: int) -> ast.ShowParameter:
    return ast.ShowParameter("timezone", pos=pos)


def show_isolation(ctx: ParseContext, pos: int) -> ast.ShowParameter:
    return ast.ShowParameter("transaction_isolation", pos=pos)


def show_authorization(ctx: ParseContext, pos: int) -> ast.ShowParameter:
    return ast.ShowParameter("session_authorization", pos=pos)


def show_ranges_table(ctx: ParseContext, pos: int, name: ast.Name, details: bool | None) -> ast.ShowRanges:
    return ast.ShowRanges(name, "TABLE", bool(details), pos=pos)


def show_ranges_index(ctx: ParseContext, pos: int, name: ast.Name, details: bool | None) -> ast.ShowRanges:
    return ast.ShowRanges(name, "INDEX", bool(details), pos=pos)


def backup(
    ctx: ParseContext, pos: int, target: Any, latest: bool | None, location: str, options: Any
) -> BackupStatement:
    return BackupStatement(
        "BACKUP", location, tuple(options or ()), latest=bool(latest), pos=pos, **target or {}
    )


def restore(
    ctx: ParseContext,
    pos: int,
    target: Any,
    _latest: bool | None,
    location: str,
    as_of: ast.Expr | None,
    options: Any,
) -> BackupStatement:
    return BackupStatement("RESTORE", location, tuple(options or ()), as_of=as_of, pos=pos, **target or {})


def show_backups(ctx: ParseContext, pos: int, location: str, options: Any) -> BackupStatement:
    return BackupStatement("SHOW", location, tuple(options or ()), pos=pos)


def backup_target(ctx: ParseContext, pos: int, kind: Token, names: list[ast.Name]) -> dict[str, Any]:
    return {"kind": kind.kind, "names": tuple(names)}


def latest(ctx: ParseContext, pos: int) -> bool:
    return True


def backup_text(ctx: ParseContext, pos: int, text: Token) -> str:
    return str(text.value)


def backup_option(ctx: ParseContext, pos: int, name: Token, value: str | None) -> tuple[str, str | None]:
    return name.value, value


def show_kind(ctx: ParseContext, pos: int, word: Token) -> str:
    return word.kind


def show_objects(ctx: ParseContext, pos: int, kind: Any) -> ast.ShowObjects:
    return ast.ShowObjects(kind, pos=pos)


def show_columns(ctx: ParseContext, pos: int, table: ast.Name) -> ast.ShowObjects:
    return ast.ShowObjects("COLUMNS", table, pos=pos)


def show_indexes(ctx: ParseContext, pos: int, table: ast.Name) -> ast.ShowObjects:
    return ast.ShowObjects("INDEXES", table, pos=pos)


def unsupported_from_current(ctx: ParseContext, pos: int, *_: object) -> NoReturn:
    unsupported("SET … FROM CURRENT is", pos)
