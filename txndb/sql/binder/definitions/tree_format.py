"""Defines how syntax tree nodes are encoded in the views, defaults and other definitions that the catalog stores.

`_KINDS` maps each kind of stored node to its syntax class and the fields that are stored. The kind names and the order
of the fields are the on-disk format (see `catalog.definitions`). A field may be added at the end, if the class has a
default for it. Classes and fields of the syntax tree may be renamed freely.
"""

from __future__ import annotations

from typing import Final

from txndb.sql.parse import ast

_KINDS: Final[dict[str, tuple[type[ast.Node], str]]] = {
    "name": (ast.Name, "parts only"),
    "parameter": (ast.Param, "index"),
    "default": (ast.Default, ""),
    "unary": (ast.Unary, "op arg"),
    "binary": (ast.Binary, "op left right"),
    "boolean": (ast.BoolOp, "op args"),
    "not": (ast.Not, "arg"),
    "is": (ast.IsTest, "arg test negated"),
    "distinct": (ast.IsDistinct, "left right negated"),
    "like": (ast.Like, "kind arg pattern escape negated"),
    "between": (ast.Between, "arg low high symmetric negated"),
    "in": (ast.InList, "arg items negated"),
    "in query": (ast.InSubquery, "arg query negated"),
    "any": (ast.QuantifiedArray, "op quantifier left array"),
    "any query": (ast.QuantifiedSubquery, "op quantifier left query"),
    "exists": (ast.Exists, "query"),
    "scalar query": (ast.ScalarSubquery, "query"),
    "array query": (ast.ArraySubquery, "query"),
    "make array": (ast.ArrayExpr, "items"),
    "make row": (ast.RowExpr, "items names"),
    "subscript": (ast.Subscript, "base index enclosed"),
    "slice": (ast.Slice, "base lower upper enclosed"),
    "record field": (ast.FieldSelect, "base field"),
    "when": (ast.When, "condition result"),
    "case": (ast.Case, "operand whens otherwise"),
    "cast": (ast.Cast, "arg type"),
    "collate": (ast.Collate, "arg collation"),
    "named": (ast.NamedArg, "name value"),
    "call": (ast.FunctionCall, "name args distinct star variadic order_by filter over within"),
    "is json": (ast.IsJson, "arg kind unique negated"),
    "json pair": (ast.JsonPair, "key value"),
    "json formatted": (ast.JsonFormatted, "arg format"),
    "json clause": (ast.JsonClause, "kind word args"),
    "json column": (ast.JsonColumn, "name type clauses"),
    "row alias": (ast.RowAlias, "row alias"),
    "value function": (ast.SqlValueFunction, "name precision"),
    "bound": (ast.FrameBound, "kind preceding offset"),
    "frame": (ast.Frame, "mode start end exclude"),
    "window": (ast.WindowSpec, "base partition_by order_by frame named"),
    "named window": (ast.NamedWindow, "name spec"),
    "grouping set": (ast.GroupingSet, "kind items"),
    "pattern sort key": (ast.PatternSortKey, "expr descending nulls"),
    "sort key": (ast.SortKey, "expr descending nulls"),
    "target": (ast.Target, "expr alias"),
    "from table": (ast.TableRef, "name alias"),
    "from sample": (ast.SampledTable, "table method args seed"),
    "from query": (ast.SubqueryRef, "query alias lateral"),
    "from function": (ast.FunctionRef, "call alias lateral ordinality more_calls definitions"),
    "column type": (ast.ColumnType, "name type"),
    "join": (ast.Join, "kind left right on"),
    "locking": (ast.Locking, "strength of wait"),
    "search": (ast.Search, "depth_first by column"),
    "cycle": (ast.Cycle, "by mark marked unmarked path"),
    "cte": (ast.CommonTable, "name columns query materialized recursive search cycle"),
    "select": (ast.Select, "targets from_ where group_by having distinct distinct_on windows"),
    "values": (ast.Values, "rows"),
    "set operation": (ast.SetOperation, "op all operands"),
    "query": (ast.Query, "body with_ order_by limit offset with_ties locking"),
    "assignment": (ast.Assignment, "columns value multiple target parts"),
    "index element": (ast.IndexElement, "expr descending nulls opclass"),
    "on conflict": (ast.OnConflict, "action elements target_where constraint assignments where"),
    "insert": (
        ast.Insert,
        "table alias columns source on_conflict returning with_ overriding parts row_aliases",
    ),
    "update": (ast.Update, "table alias assignments from_ where returning with_ row_aliases"),
    "delete": (ast.Delete, "table alias using where returning with_ row_aliases"),
    "merge when": (ast.MergeWhen, "matched condition action by_source"),
    "merge": (ast.Merge, "table alias source on whens with_ returning row_aliases"),
}
SYNTAX_OF: Final = {kind: (syntax, fields.split()) for kind, (syntax, fields) in _KINDS.items()}
KIND_OF: Final = {syntax: kind for kind, (syntax, _) in _KINDS.items()}
