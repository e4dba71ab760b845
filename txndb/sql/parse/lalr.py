"""The LALR(1) driver, which turns tokens into a syntax tree using the tables that Lark computes from `grammar.lark`.

Lark (`Lark(grammar, parser="lalr")`) checks the grammar and computes the tables, which takes seconds. The tables are
therefore stored in `grammar.tables` (`python -m txndb.sql.parse.build` writes it), and are recomputed if the hash
stored with them is not that of the grammar. Lark's own driver is not used, because a word is a keyword only where the
grammar can use it: distinguishing PostgreSQL's 400 keywords from identifiers needs the parser's state.

Invariants
 1. A word is read as a keyword if the current state has an action for that keyword. Where an identifier would fit too,
    the next token can decide (`_NEEDS_NEXT`). Otherwise the word is read as IDENT or LABEL, if its keyword category
    allows that. One of the `BARE_LABELS` is an IDENT where it ends an item of a select list.
 2. An action is called as `action(ctx, pos, *children)`, where `pos` is the 1-based position of the rule's first token.
 3. The stacks are lists, so nesting costs no Python recursion.
 4. A rule whose action is `unsupported_…` ends the parse with its error as soon as its tokens are read.
 5. A constant followed by a comma or a closing parenthesis becomes an expression in one step, which skips about ten
    reductions. This matters because long VALUES lists make up most of the parsed text.

Reference: DeRemer & Pennello, "Efficient Computation of LALR(1) Look-Ahead Sets", 1982 (the algorithm that Lark
implements).
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Callable, Mapping
from typing import Any, Final

from txndb.exceptions import InternalError
from txndb.resources.limits import STATEMENT_TURN_STEPS
from txndb.sql.bridge import yield_point
from txndb.sql.parse.actions.context import ParseContext
from txndb.sql.parse.keywords import BARE_LABELS, KEYWORDS, RESERVED, TYPE_OR_FUNCTION, UNRESERVED, words
from txndb.sql.parse.tables import GRAMMAR, TABLES, Tables, decode, grammar_hash
from txndb.sql.parse.tokens import Token, syntax_error

_STRINGS: Final = frozenset(("STRING",))
_PAREN: Final = frozenset(("LPAR",))
_UNITS: Final = frozenset(("YEAR", "MONTH", "DAY", "HOUR", "MINUTE", "SECOND"))

_CONSTANTS: Final = frozenset(("INTEGER", "NUMERIC", "STRING", "PARAM", "NULL", "TRUE", "FALSE"))
_OPERAND_STARTS: Final = words(
    "IDENT LPAR ARRAY CASE CAST COLLATION LEFT RIGHT LOCALTIME LOCALTIMESTAMP SESSION_USER SYSTEM_USER USER"
)
_AFTER_CONSTANT: Final = frozenset(("COMMA", "RPAR"))
_NOTHING: Final[dict[str, Any]] = {}

_NEEDS_NEXT: Final[dict[str, frozenset[str]]] = {
    **dict.fromkeys(
        ("EXISTS", "ROW", "VALUES", "EXTRACT", "SUBSTRING", "POSITION", "TRIM", "OVERLAY", "OPERATOR"), _PAREN
    ),
    **dict.fromkeys(("FILTER", "WITHIN", "ROLLUP", "CUBE"), _PAREN | {"GROUP"}),
    "GROUPING": frozenset(("SETS",)),
    "TABLES": frozenset(("IN", "EOF", "SEMICOLON")),
    "OVER": UNRESERVED | {"LPAR", "IDENT"},
    "UNBOUNDED": frozenset(("PRECEDING", "FOLLOWING")),
    "CURRENT": frozenset(("ROW", "OF")),
    "JOB": frozenset(("INTEGER", "PLUS", "MINUS", "WHEN")),
    "INTERVAL": _STRINGS | _PAREN | _UNITS,
    "TIME": _STRINGS | _PAREN | {"WITH_LA", "WITHOUT_LA", "ZONE"},
    "TIMESTAMP": _STRINGS | _PAREN | {"WITH_LA", "WITHOUT_LA"},
    "DOUBLE": frozenset(("PRECISION",)),
    "CHARACTER": frozenset(("VARYING",)),
    "CHAR": frozenset(("VARYING",)),
    "BIT": frozenset(("VARYING",)),
    "AT": frozenset(("TIME", "LOCAL")),
    "NESTED": _STRINGS | {"PATH"},
    "LARGE": frozenset(("OBJECT", "IDENT")),
    "IF": frozenset(("EXISTS", "NOT")),
    "ISOLATION": frozenset(("LEVEL",)),
    "EXCLUDE": frozenset(("LPAR", "USING", "CURRENT", "GROUP", "TIES", "NO")),
}
"""Where an identifier would fit as well, these words are key words only before one of the listed tokens."""

_OBJECT_KINDS: Final = (
    "DATABASE",
    "DOMAIN",
    "FUNCTION",
    "PROCEDURE",
    "ROUTINE",
    "SCHEMA",
    "SEQUENCE",
    "TYPE",
)
_NAMES_BEFORE: Final = {
    "ADMIN": ("FROM", "COMMA"),
    "PERIOD": ("COMMA", "RPAR"),
    "ROLE": ("DOT",),
    "SESSION": ("DOT",),
    **dict.fromkeys(("JOBS", "SCHEDULES"), ("DOT",)),
    **dict.fromkeys(_OBJECT_KINDS, ("TO", "FROM", "COMMA", "DOT")),
}
"""These words are identifiers before the listed tokens: `REVOKE admin FROM …`, `SET LOCAL session.tenant = …`,
`GRANT SELECT ON domain TO …`."""

_LOOKAHEAD_TOKENS: Final[dict[str, tuple[frozenset[str], str]]] = {
    "NOT": (frozenset(("BETWEEN", "IN", "LIKE", "ILIKE", "SIMILAR")), "NOT_LA"),
    "NULLS": (frozenset(("FIRST", "LAST")), "NULLS_LA"),
    "WITH": (frozenset(("TIME", "ORDINALITY", "UNIQUE")), "WITH_LA"),
    "WITHOUT": (frozenset(("TIME",)), "WITHOUT_LA"),
    "RETURNS": (frozenset(("NULL",)), "RETURNS_LA"),
    "AS": (frozenset(("OF",)), "AS_LA"),
    "ROW": (frozenset(("ONLY", "WITH")), "ROW_LA"),
    "ROWS": (frozenset(("ONLY", "WITH")), "ROWS_LA"),
    "XMLPARSE": (_PAREN, "XMLPARSE_LA"),
    "XMLSERIALIZE": (_PAREN, "XMLSERIALIZE_LA"),
}
"""Keywords that become a different token when certain words follow, as in PostgreSQL's base_yylex.

Each entry gives those words and the new token kind. For example, NOT before BETWEEN becomes NOT_LA. AS OF must also be
followed by SYSTEM, WITH TIME by ZONE, and ROW WITH or ROWS WITH by TIES. WITH before UNIQUE has a token of its own.
"""
_AFTER_TARGET: Final = words(
    """COMMA RPAR SEMICOLON EOF FROM INTO WHERE GROUP HAVING WINDOW ORDER LIMIT OFFSET FETCH FOR UNION INTERSECT EXCEPT
    ON RETURNING WITH"""
)
"""The tokens that can follow an item of a select list."""

Action = Callable[..., Any]


class Parser:
    """A parser for one grammar and its actions. It is immutable and can be shared."""

    def __init__(self, tables: Tables, actions: Mapping[str, Action]) -> None:
        self._tables = tables
        self._rules = [
            (rule.origin, rule.size, actions[rule.action] if rule.action else None, rule.keep)
            for rule in tables.rules
        ]
        self._shortcuts = self._find_shortcuts()

    def _find_shortcuts(self) -> dict[int, dict[str, tuple[Action, bool, int]]]:
        """Precompute the shortcuts that turn a constant into an expression in one step (module invariant 5).

        The result is keyed by a state in which an expression can start, and then by the constant's token kind. Each
        entry holds the action that builds the node, whether that action takes the token, and the state after the
        expression. There is an entry only if a single reduction can follow the constant.
        """
        found: dict[int, dict[str, tuple[Action, bool, int]]] = {}
        for state, goto in enumerate(self._tables.gotos):
            if "expr" not in goto:
                continue
            for kind in _CONSTANTS:
                shift = self._tables.actions[state].get(kind, -1)
                reductions = set(self._tables.actions[shift].values()) if shift >= 0 else set()
                if len(reductions) == 1 and (act := reductions.pop()) < 0:
                    _origin, _size, action, keep = self._rules[~act]
                    if action is not None:
                        found.setdefault(state, {})[kind] = (action, keep is None, goto["expr"])
        return found

    def parse(self, sql: str, tokens: list[Token], ctx: ParseContext) -> Any:
        """Parse one statement's tokens, which end with EOF or SEMICOLON, and return the value built for the
        start rule.
        """
        tables = self._tables
        rules = self._rules
        action_rows = tables.actions
        goto_rows = tables.gotos
        states = [tables.start]
        starts = [0]
        values: list[Any] = [None]
        tokens = resolve_lookaheads(tokens)
        for at, token in enumerate(tokens):
            if at and not at % STATEMENT_TURN_STEPS:
                yield_point(STATEMENT_TURN_STEPS)
            kind = token[0]
            if kind == "SEMICOLON":
                kind = "EOF"
            elif kind in BARE_LABELS and tokens[at + 1][0] in _AFTER_TARGET and self._expects_alias(states):
                kind = "IDENT"
            word = kind in KEYWORDS
            ctx.lookahead = token
            if kind in _CONSTANTS and tokens[at + 1][0] in _AFTER_CONSTANT:
                shortcut = self._shortcuts.get(states[-1], _NOTHING).get(kind)
                if shortcut is not None:
                    action, takes_token, state = shortcut
                    start = token[2] + 1
                    values.append(action(ctx, start, token) if takes_token else action(ctx, start))
                    starts.append(start)
                    states.append(state)
                    continue
            while True:
                state = states[-1]
                row = action_rows[state]
                if word:
                    kind = _kind(tokens, at, row)
                act = row.get(kind)
                if act is None:
                    if kind == "EOF" and state == tables.end:
                        return values[-1]
                    self._raise_if_unsupported(row, starts, ctx, token)
                    raise syntax_error(sql, _blamed_token(tokens, at, kind, row))
                if act >= 0:
                    states.append(act)
                    values.append(token)
                    starts.append(token[2] + 1)
                    break
                origin, size, action, keep = rules[~act]
                if size == 1 and action is None:
                    states[-1] = goto_rows[states[-2]][origin]
                    continue
                if size:
                    children = values[-size:]
                    start = starts[-size]
                    del states[-size:], values[-size:], starts[-size:]
                else:
                    children = []
                    start = token[2] + 1
                if keep is not None:
                    children = [children[i] if i >= 0 else None for i in keep]
                values.append(children[0] if action is None else action(ctx, start, *children))
                starts.append(start)
                states.append(goto_rows[states[-1]][origin])
        raise InternalError("the parser ran out of tokens before the end-of-input token")

    def _expects_alias(self, states: list[int]) -> bool:
        """Whether an identifier would now be read as the alias of an output column."""
        tables = self._tables
        depth = len(states)
        pushed = [states[-1]]  # The reductions are tried on the stack `states[: depth - 1] + pushed`.
        while (act := tables.actions[pushed[-1]].get("IDENT")) is not None and act < 0:
            rule = tables.rules[~act]
            kept = len(pushed) - rule.size
            if kept > 0:
                del pushed[kept:]
            else:
                depth += kept - 1
                pushed = [states[depth - 1]]
            pushed.append(tables.gotos[pushed[-1]][rule.origin])
        after = 0 if act is None else tables.actions[act].get("COMMA", 0)
        return after < 0 and tables.rules[~after].action == "target_alias"

    def _raise_if_unsupported(
        self, row: dict[str, int], starts: list[int], ctx: ParseContext, token: Token
    ) -> None:
        """Raise "not supported" instead of a syntax error, if the tokens read so far complete an `unsupported_…` rule.

        The grammar has such rules for features that txndb lacks, and the rest of the statement does not matter (module
        invariant 4).
        """
        for act in row.values():
            if act < 0 and self._tables.rules[~act].action.startswith("unsupported_"):
                _origin, size, action, _keep = self._rules[~act]
                assert action is not None
                action(ctx, starts[-size] if size else token.start + 1)


def _blamed_token(tokens: list[Token], at: int, kind: str, row: dict[str, int]) -> Token:
    """Return the token of a syntax error. That is the next one if PostgreSQL reads this word as a function's name."""
    return tokens[at + 1] if kind in TYPE_OR_FUNCTION and "INTEGER" in row else tokens[at]


def resolve_lookaheads(tokens: list[Token]) -> list[Token]:
    """Replace the tokens whose meaning depends on the next word (`_LOOKAHEAD_TOKENS`)."""
    for at, token in enumerate(tokens):
        rule = _LOOKAHEAD_TOKENS.get(token[0])
        if rule is None or tokens[at + 1][0] not in rule[0]:
            continue
        if rule[1] == "AS_LA" and tokens[at + 2][0] != "SYSTEM":
            continue
        if (token[0], tokens[at + 1][0]) == ("WITH", "TIME") and tokens[at + 2][0] != "ZONE":
            continue
        if tokens[at + 1][0] == "WITH" and tokens[at + 2][0] != "TIES":
            continue
        if rule[0] is _PAREN and not _begins_xml_operand(tokens, at + 2):
            continue
        kind = "WITH_UNIQUE_LA" if tokens[at + 1][0] == "UNIQUE" else rule[1]
        tokens[at] = Token(kind, token.value, token.start, token.end)
    return tokens


def _begins_xml_operand(tokens: list[Token], at: int) -> bool:
    """Whether DOCUMENT or CONTENT and a value follow, instead of the arguments of a user's function."""
    if tokens[at - 3].kind in ("DOT", "FUNCTION", "PROCEDURE", "ROUTINE", "AGGREGATE", "TABLE", "EXISTS"):
        return False
    if tokens[at].kind != "IDENT" or tokens[at].value not in ("document", "content"):
        return False
    kind = tokens[at + 1].kind
    if kind in UNRESERVED:
        return kind not in ("AT", "BETWEEN", "OPERATOR")
    return kind in _CONSTANTS or kind in _OPERAND_STARTS or kind.startswith("CURRENT_")


def _kind(tokens: list[Token], at: int, row: dict[str, int]) -> str:
    """Decide whether the keyword `tokens[at]` acts as a keyword or as a name, and return its terminal.

    `row` holds the actions of the parser's current state. The result is the keyword itself, IDENT or LABEL (module
    invariant 1).
    """
    kind = tokens[at][0]
    identifier = "IDENT" in row
    if kind in row:
        needs = _NEEDS_NEXT.get(kind)
        if identifier and needs is not None and tokens[at + 1][0] not in needs:
            return "IDENT"
        if kind in _NAMES_BEFORE and identifier and tokens[at + 1][0] in _NAMES_BEFORE[kind]:
            return "IDENT"
        return kind
    if kind in RESERVED or kind in TYPE_OR_FUNCTION:
        if "LABEL" in row:
            return "LABEL"
        if kind in RESERVED or tokens[at + 1][0] not in ("LPAR", "STRING"):
            return kind
    return "IDENT" if identifier else kind


def load() -> Tables:
    """Return the stored parse tables if they match the grammar, and compute them otherwise."""
    grammar = GRAMMAR.read_text(encoding="utf-8")
    try:
        stored = json.loads(zlib.decompress(TABLES.read_bytes()))
    except FileNotFoundError:
        stored = {}
    if stored.get("digest") == grammar_hash(grammar):
        return decode(stored)
    from txndb.sql.parse import build  # a node that has the tables does not import Lark

    return build.compute(grammar)
