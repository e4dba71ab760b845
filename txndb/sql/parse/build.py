"""The generator of the parse tables: `python -m txndb.sql.parse.build` writes `grammar.tables`.

It converts Lark's LALR tables to `tables.Tables`: states become numbers, and each rule records which of its children
are passed to its action. Run it after every change of the grammar. A test checks that the stored tables carry the hash
of the current grammar.

Lark resolves shift/reduce conflicts by shifting, and rejects reduce/reduce conflicts. The tests list the shift/reduce
conflicts that this grammar relies on.
"""

from __future__ import annotations

import re
from typing import Any

from lark import Lark
from lark.lexer import Lexer

from txndb.exceptions import InternalError
from txndb.sql.parse.tables import GRAMMAR, TABLES, Rule, Tables, encode


class _NoLexer(Lexer):
    """A placeholder lexer, because tokens never come from Lark."""

    def __init__(self, _conf: Any) -> None:
        pass

    def lex(self, lexer_state: Any, parser_state: Any) -> Any:
        raise InternalError("the placeholder lexer was called: use txndb.sql.parse.tokens to tokenize")


def compute(grammar: str) -> Tables:
    lark = Lark(_with_terminals(grammar), parser="lalr", lexer=_NoLexer, maybe_placeholders=True)
    table = lark.parser.parser._parse_table
    rules: list[Rule] = []
    numbers: dict[Any, int] = {}
    actions: list[dict[str, int]] = []
    gotos: list[dict[str, int]] = []
    for state in range(len(table.states)):
        shifts: dict[str, int] = {}
        goto: dict[str, int] = {}
        for symbol, (action, argument) in table.states[state].items():
            if str(action) == "Reduce":
                if argument not in numbers:
                    numbers[argument] = len(rules)
                    rules.append(_rule(argument))
                shifts[_terminal(symbol)] = ~numbers[argument]
            elif symbol.isupper() or symbol == "$END":
                shifts[_terminal(symbol)] = argument
            else:
                goto[symbol] = argument
        actions.append(shifts)
        gotos.append(goto)
    return Tables(
        table.start_states["start"], table.end_states["start"], tuple(rules), tuple(actions), tuple(gotos)
    )


def _terminal(symbol: str) -> str:
    return "EOF" if symbol == "$END" else symbol.removeprefix("KW_")


def _with_terminals(grammar: str) -> str:
    """Return the grammar with a terminal definition appended for each upper-case name that it uses without defining.

    This saves the grammar file from listing every keyword.
    """
    rules = re.sub(r"//.*", "", grammar)
    declared = set(re.findall(r"^([A-Z_]+):", rules, re.MULTILINE))
    for line in re.findall(r"^%declare (.*)$", rules, re.MULTILINE):
        declared.update(line.split())
    used = set(re.findall(r"\b[A-Z][A-Z_]+\b", re.sub(r'"[^"]*"', "", rules)))
    return grammar + "".join(f'{word}: "{word}"\n' for word in sorted(used - declared))


def _rule(rule: Any) -> Rule:
    """Convert a Lark rule to a `Rule`, which records the rule's action and which children the action receives.

    The children are chosen as Lark's tree builder would choose them: filtered tokens are dropped, and an absent
    optional part is passed as None.
    """
    options = rule.options
    empties = options.empty_indices or ()
    gaps = [len(run) for run in "".join(str(int(e)) for e in empties).split("0")] if empties else []
    keep: list[int] = []
    for index, symbol in enumerate(rule.expansion):
        keep += [-1] * (gaps[index] if gaps else 0)
        if not (symbol.is_term and symbol.filter_out):
            keep.append(index)
    keep += [-1] * (gaps[len(rule.expansion)] if gaps else 0)
    size = len(rule.expansion)
    action = rule.alias or str(options.template_source or rule.origin.name)
    if options.expand1 and not rule.alias and len(keep) == 1:
        action = ""
    return Rule(rule.origin.name, size, action, None if keep == list(range(size)) else tuple(keep))


def main() -> None:
    """Write `grammar.tables`."""
    grammar = GRAMMAR.read_text(encoding="utf-8")
    TABLES.write_bytes(encode(grammar, compute(grammar)))


if __name__ == "__main__":
    main()
