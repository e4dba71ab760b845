"""Validation of COPY options by PostgreSQL's rules: the values that each allows, and the valid combinations."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast

CopySetting = tuple[str, Any, int]
"""An option as it is written: name, value, position."""

_SWITCH: Final = {"true": True, "on": True, "1": True, "false": False, "off": False, "0": False}
_TEXTS: Final = ("delimiter", "null", "quote", "escape", "encoding", "default")
_CHOICES: Final = {"on_error": ("stop", "ignore"), "log_verbosity": ("default", "verbose", "silent")}
_COLUMNS: Final = ("force_quote", "force_not_null", "force_null")


def copy_options(pos: int, direction: str, settings: Sequence[CopySetting]) -> ast.CopyOptions:
    """Validate and combine the options of one COPY statement. The first invalid option raises its error."""
    merged: dict[str, Any] = {}
    for name, value, at in settings:
        if name in merged:
            raise sql_error(SqlState.SYNTAX_ERROR, "conflicting or redundant options", position=at)
        merged[name] = _value(name, value, at, direction)
        if name == "encoding":
            merged["encoding_pos"] = at
    options = ast.CopyOptions(**merged, pos=pos)
    _check(options, direction)
    _check_default(options, direction)
    _check_error_handling(options)
    return options


def _value(name: str, value: Any, at: int, direction: str) -> Any:
    if name in _COLUMNS:
        if not isinstance(value, list):
            message = f'argument to option "{name}" must be a list of column names'
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, message, position=at)
        return tuple(value)
    if name in _CHOICES:
        word = "default" if value is None else str(value).lower()
        if name == "on_error" and direction == "TO":
            raise sql_error(
                SqlState.INVALID_PARAMETER_VALUE, "COPY ON_ERROR cannot be used with COPY TO", position=at
            )
        if word not in _CHOICES[name]:
            raise sql_error(
                SqlState.INVALID_PARAMETER_VALUE, f'COPY {name.upper()} "{word}" not recognized', position=at
            )
        return word
    if name == "reject_limit":
        if not re.fullmatch("0*[1-9][0-9]{0,17}", str(value)):
            raise sql_error(
                SqlState.INVALID_PARAMETER_VALUE, "REJECT_LIMIT must be an integer greater than zero"
            )
        return int(value.lstrip("0"))
    if name == "header" and isinstance(value, str) and value.lower() == "match":
        if direction == "TO":
            raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, f'cannot use "{value}" with HEADER in COPY TO')
        return "match"
    if name in ("header", "freeze"):
        found = True if value is None else _SWITCH.get(value.lower()) if isinstance(value, str) else None
        if found is None:
            allowed = 'a Boolean value or "match"' if name == "header" else "a Boolean value"
            raise sql_error(SqlState.SYNTAX_ERROR, f"{name} requires {allowed}")
        return found
    if name != "format" and name not in _TEXTS:
        raise sql_error(SqlState.SYNTAX_ERROR, f'option "{name}" not recognized', position=at)
    if not isinstance(value, str):
        raise sql_error(SqlState.SYNTAX_ERROR, f"{name} requires a parameter")
    if name == "format" and value not in ("text", "csv", "binary"):
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, f'COPY format "{value}" not recognized', position=at
        )
    return value


def _check(options: ast.CopyOptions, direction: str) -> None:
    """Check the combination of options in the same order as PostgreSQL. These errors have no position."""
    if options.format == "binary":
        for word, given in (("DELIMITER", options.delimiter), ("NULL", options.null)):
            if given is not None:
                raise sql_error(SqlState.SYNTAX_ERROR, f"cannot specify {word} in BINARY mode")
    csv = options.format == "csv"
    delimiter = options.delimiter if options.delimiter is not None else "," if csv else "\t"
    null = options.null if options.null is not None else "" if csv else "\\N"
    quote = options.quote if options.quote is not None else '"'
    if len(delimiter.encode()) != 1:
        raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, "COPY delimiter must be a single one-byte character")
    if delimiter in "\r\n":
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, "COPY delimiter cannot be newline or carriage return"
        )
    if "\r" in null or "\n" in null:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, "COPY null representation cannot use newline or carriage return"
        )
    if not csv and delimiter in "\\.abcdefghijklmnopqrstuvwxyz0123456789":
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'COPY delimiter cannot be "{delimiter}"')
    if options.format == "binary" and options.header:
        raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, "cannot specify HEADER in BINARY mode")
    _only_csv("QUOTE", csv, options.quote is not None)
    if len(quote.encode()) != 1:
        raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, "COPY quote must be a single one-byte character")
    if csv and delimiter == quote:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "COPY delimiter and quote must be different")
    _only_csv("ESCAPE", csv, options.escape is not None)
    if options.escape is not None and len(options.escape.encode()) != 1:
        raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, "COPY escape must be a single one-byte character")
    for word, columns, only in (
        ("FORCE_QUOTE", options.force_quote, "TO"),
        ("FORCE_NOT_NULL", options.force_not_null, "FROM"),
        ("FORCE_NULL", options.force_null, "FROM"),
    ):
        _only_csv(word, csv, bool(columns))
        if columns and direction != only:
            code = SqlState.FEATURE_NOT_SUPPORTED if only == "TO" else SqlState.INVALID_PARAMETER_VALUE
            raise sql_error(code, f"COPY {word} cannot be used with COPY {direction}")
    if delimiter in null:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE,
            "COPY delimiter character must not appear in the NULL specification",
        )
    if csv and quote in null:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, "CSV quote character must not appear in the NULL specification"
        )


def _check_default(options: ast.CopyOptions, direction: str) -> None:
    default = options.default
    if default is None:
        return
    if options.format == "binary":
        raise sql_error(SqlState.SYNTAX_ERROR, "cannot specify DEFAULT in BINARY mode")
    if "\r" in default or "\n" in default:
        message = "COPY default representation cannot use newline or carriage return"
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, message)
    csv = options.format == "csv"
    usual_delimiter, usual_null = (",", "") if csv else ("\t", "\\N")
    for is_wrong, message in (
        (direction == "TO", "COPY DEFAULT cannot be used with COPY TO"),
        ((options.delimiter or usual_delimiter) in default, "COPY delimiter must not appear in DEFAULT"),
        (csv and (options.quote or '"') in default, "CSV quote character must not appear in DEFAULT"),
        (
            default == (usual_null if options.null is None else options.null),
            "NULL and DEFAULT cannot be the same",
        ),
    ):
        if is_wrong:
            raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, message)


def _check_error_handling(options: ast.CopyOptions) -> None:
    if options.format == "binary" and options.on_error != "stop":
        raise sql_error(SqlState.SYNTAX_ERROR, "only ON_ERROR STOP is allowed in BINARY mode")
    if options.reject_limit and options.on_error == "stop":
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, "COPY REJECT_LIMIT requires ON_ERROR to be set to IGNORE"
        )


def _only_csv(word: str, csv: bool, given: bool) -> None:
    if given and not csv:
        raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, f"COPY {word} requires CSV mode")
