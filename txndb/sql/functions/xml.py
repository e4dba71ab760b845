"""The functions of the type xml."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from sys import getsizeof
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.functions.definition import Builtin, Function
from txndb.sql.large_values import Progress, paced
from txndb.sql.types.core import BOOL, INT4, TEXT, TEXT_ARRAY, XML, array_of
from txndb.sql.types.numeric.floats import format_float
from txndb.sql.types.xmltext import checked, is_well_formed
from txndb.sql.types.xpath import path, pathtext, tree


def _evaluate(expression: str, document: str, pairs: Sequence[Datum]) -> tuple[tree.Tree, path.Value]:
    namespaces = {}
    for pair in paced(pairs):
        if not isinstance(pair, list) or len(pair) != 2 or isinstance(pair[0], list):
            detail = "It must consist of pairs of a prefix and a URI."
            raise sql_error(SqlState.DATA_EXCEPTION, "invalid array for XML namespace mapping", detail=detail)
        if None in pair:
            raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "a namespace's prefix and URI must not be null")
        if not pair[0]:
            raise pathtext.invalid("A namespace's prefix must not be empty.")
        namespaces[pair[0]] = pair[1]
    parsed = tree.tree_of(document)
    return parsed, path.Evaluator(parsed, namespaces).value(pathtext.parse_path(expression), path.Focus())


def _xpath(expression: str, document: str, namespaces: Sequence[Datum] = ()) -> list[str]:
    parsed, value = _evaluate(expression, document, namespaces)
    if isinstance(value, bool):
        return ["true" if value else "false"]
    if not isinstance(value, list):
        return [tree.escaped(value) if isinstance(value, str) else format_float(value)]
    progress = Progress()
    results = []
    for node in value:
        results.append(parsed.markup(node))
        progress.add(getsizeof(results[-1]))
    return progress.finish(results)


def _xpath_exists(expression: str, document: str, namespaces: Sequence[Datum] = ()) -> bool:
    return _evaluate(expression, document, namespaces)[1] != []


def _serialize(value: str, is_document: bool, length_max: int = 0) -> str:
    if is_document and not is_well_formed(value, is_document=True):
        raise sql_error(SqlState.NOT_AN_XML_DOCUMENT, "not an XML document")
    if 0 < length_max < len(value.rstrip(" ")):
        raise sql_error(SqlState.STRING_DATA_RIGHT_TRUNCATION, f"value too long for {length_max} characters")
    return value


_function: Final = partial(Function, since_postgres=15, always_yields=True)
_is_document: Final = partial(is_well_formed, is_document=True)
BUILTINS: Final[tuple[Builtin, ...]] = (
    _function("xpath", (TEXT, XML, TEXT_ARRAY), array_of(XML), _xpath, optional=1),
    _function("xpath_exists", (TEXT, XML, TEXT_ARRAY), BOOL, _xpath_exists, optional=1),
    _function(
        "xml_is_well_formed",
        (TEXT,),
        BOOL,
        lambda ctx, text: is_well_formed(text, ctx.wants_xml_documents),
        needs="session",
    ),
    _function("xml_is_well_formed_document", (TEXT,), BOOL, _is_document),
    _function("xml_is_well_formed_content", (TEXT,), BOOL, partial(is_well_formed, is_document=False)),
    # The parser turns XMLPARSE, XMLSERIALIZE and IS DOCUMENT into calls of these.
    _function("xmlparse", (TEXT, BOOL), XML, checked),
    _function("xmlserialize", (XML, BOOL, INT4), TEXT, _serialize, optional=1),
    _function("xml_is_document", (XML,), BOOL, _is_document),
)
