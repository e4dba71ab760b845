"""Finds the end and the groups of a match for a regular expression that has a lazy quantifier.

The `regex` module lets each quantifier take what it prefers, from left to right. PostgreSQL first fixes the whole
match, which is the shortest or the longest one according to the pattern's first quantifier. It then divides that text
among the parts of the pattern, in their order and by each part's preference (manual, section 9.7.3.5).

    '^.*?[0-9]+' in 'order 4711'  =>  'order 4', where the `regex` module finds 'order 4711'

Both agree on where a match starts. For the rest, the pattern becomes a finite automaton. Running a part of it forward
shows where that part can end, and running the following parts backward shows where they can begin.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from enum import Enum, auto
from functools import partial
from typing import Final, NamedTuple

from txndb.sql.large_values import CHUNK_PARTS, check_room, pause
from txndb.sql.types.text.match_time import MOMENT_STEPS, timed
from txndb.text import regex

STATES_MAX: Final = 100_000
_CACHED_STATES_MAX: Final = 20_000
_BOUNDS: Final = {"*": (0, None), "+": (1, None), "?": (0, 1)}
_LOOKAROUNDS: Final = ("(?=", "(?!", "(?<=", "(?<!")
_CONSTRAINTS: Final = ("^", "$", r"\m", r"\M", r"\b", r"\B", r"\A", r"\Z")
_NO_SPAN: Final = (-1, -1)

States = tuple[int, ...]


class _Kind(Enum):
    CHARACTER = auto()
    CONSTRAINT = auto()
    SEQUENCE = auto()
    CHOICE = auto()
    GROUP = auto()
    REPETITION = auto()


class _Length(Enum):
    SHORTEST = auto()
    LONGEST = auto()


class _Node(NamedTuple):
    """A part of a pattern."""

    kind: _Kind
    children: tuple[_Node, ...] = ()
    preferences: tuple[_Length, ...] = ()
    """The distinct preferences within the part. The first is its own."""
    captures: bool = False
    source: str = ""
    """A character or a constraint, in the syntax of the `regex` module."""
    group: int = 0
    least: int = 1
    most: int | None = 1

    @property
    def is_lazy(self) -> bool:
        return self.preferences[:1] == (_Length.SHORTEST,)


def _parent(kind: _Kind, children: Sequence[_Node], own: tuple[_Length, ...] = ()) -> _Node:
    preferences = dict.fromkeys([*own, *(one for child in children for one in child.preferences)])
    return _Node(kind, tuple(children), tuple(preferences), any(child.captures for child in children))


class _Parser:
    """Builds the tree of a valid pattern from the tokens of its translation."""

    def __init__(self, tokens: Sequence[str]) -> None:
        self._tokens = [")", *reversed(tokens)]
        self.group_count = 0

    def read_choice(self) -> _Node:
        """Read alternatives and the closing parenthesis."""
        branches = [self._read_branch()]
        while self._tokens.pop() == "|":
            branches.append(self._read_branch())
        return _parent(_Kind.CHOICE, branches, (_Length.LONGEST,)) if branches[1:] else branches[0]

    def _read_branch(self) -> _Node:
        """Read a sequence. Neighbors without groups or conflicting preferences take their text as one part."""
        parts: list[_Node] = []
        plain: list[_Node] = []
        preferences: set[_Length] = set()
        while self._tokens[-1] not in ("|", ")"):
            pause()
            item = self._read_quantifier(self._read_atom())
            preferences.update(item.preferences)
            if item.captures or len(preferences) > 1:
                parts += [_parent(_Kind.SEQUENCE, plain), item] if plain else [item]
                plain = []
                preferences = set()
            else:
                plain.append(item)
        return _parent(_Kind.SEQUENCE, [*parts, _parent(_Kind.SEQUENCE, plain)] if plain else parts)

    def _read_atom(self) -> _Node:
        token = self._tokens.pop()
        if token == "(?:":
            return self.read_choice()
        if token == "(":
            self.group_count += 1
            number = self.group_count
            return _parent(_Kind.GROUP, [self.read_choice()])._replace(captures=True, group=number)
        if token not in _LOOKAROUNDS:
            return _Node(_Kind.CONSTRAINT if token in _CONSTRAINTS else _Kind.CHARACTER, source=token)
        inner = [token]
        depth = 1
        while depth:
            inner.append(self._tokens.pop())
            depth += inner[-1].startswith("(") - (inner[-1] == ")")
        return _Node(_Kind.CONSTRAINT, source="".join(inner))

    def _read_quantifier(self, atom: _Node) -> _Node:
        if self._tokens[-1][0] not in "*+?{":
            return atom
        token = self._tokens.pop()
        own: tuple[_Length, ...] = (_Length.LONGEST,)
        if self._tokens[-1] == "?":
            self._tokens.pop()
            own = (_Length.SHORTEST,)
        if token in _BOUNDS:
            least, most = _BOUNDS[token]
        elif "," in token:
            low, high = token[1:-1].split(",")
            least = int(low)
            most = int(high) if high else None
        else:
            least = most = int(token[1:-1])
            own = ()
        if most == 0:
            return _Node(_Kind.SEQUENCE)
        repetition = _parent(_Kind.REPETITION, [atom], own)._replace(least=least, most=most)
        if not (atom.captures and least):
            return repetition
        # The groups come from the last repetition, which gets what the earlier ones leave.
        earlier = repetition._replace(captures=False, least=least - 1, most=most and most - 1)
        return _parent(_Kind.SEQUENCE, [earlier, atom])


class _Part(NamedTuple):
    """A node with its states in the automaton. A repetition has a child for each copy of what it repeats."""

    node: _Node
    entry: int
    exit: int
    children: tuple[_Part, ...]


class _Automaton:
    """The transitions in one direction. It caches the sets of states that it has met."""

    def __init__(self, step: int) -> None:
        self._step = step
        self.free: dict[int, list[int]] = {}
        self.characters: dict[int, tuple[regex.Pattern[str], int]] = {}
        self.constraints: dict[int, tuple[regex.Pattern[str], int]] = {}
        self._cache: dict[tuple[States, int, str], tuple[States, bool]] = {}
        self._cached_count = 0

    def positions(self, first: int, last: int, text: str, start: int, limit: int) -> Iterator[int]:
        """Yield the positions from `start` to `limit` at which a run from the state `first` can be in `last`."""
        step = self._step
        offset = min(step, 0)
        states: States = (first,)
        character = ""
        for at in range(start, limit + step, step):
            key = (states, last, character)
            states, is_constrained = self._cache.get(key) or self._advance(*key)
            if is_constrained:
                states = self._pass_constraints(states, last, text, at)
            if not states:
                return
            if last in states:
                yield at
            if at % CHUNK_PARTS == CHUNK_PARTS - 1:
                pause(CHUNK_PARTS // 8 + len(states))
            character = text[at + offset : at + offset + 1]

    def _advance(self, states: States, last: int, character: str) -> tuple[States, bool]:
        """Return the states after a character, or after none for "", and whether any of them tests a constraint."""
        pending = list(states)
        if character:
            moves = [self.characters[state] for state in states if state in self.characters]
            pending = [target for test, target in moves if test.match(character)]
        seen = set()
        while pending:
            state = pending.pop()
            if state not in seen and state != last:
                pending += self.free.get(state, ())
            seen.add(state)
        reached = tuple(state for state in sorted(seen) if state == last or state not in self.free)
        result = reached, any(state in self.constraints for state in reached)
        if self._cached_count > _CACHED_STATES_MAX:
            self._cache.clear()
            self._cached_count = 0
        self._cache[states, last, character] = result
        self._cached_count += len(states) + len(reached) + 32
        pause(1 + (len(states) + len(seen)) // 4)
        return result

    def _pass_constraints(self, states: States, last: int, text: str, at: int) -> States:
        reached = dict.fromkeys(states)
        pending = list(states)
        while pending:
            pause()
            constraint = self.constraints.get(pending.pop())
            if constraint is not None and _holds(constraint[0], text, at):
                key = ((constraint[1],), last, "")
                following, _ = self._cache.get(key) or self._advance(*key)
                pending += [state for state in following if state not in reached]
                reached.update(dict.fromkeys(following))
        return tuple(reached)


def _holds(constraint: regex.Pattern[str], text: str, at: int) -> bool:
    if constraint.pattern in _CONSTRAINTS:
        return constraint.match(text, at) is not None
    return timed(partial(constraint.match, text, at)) is not None


class LazyMatch:
    """A match, with the methods of `regex.Match` that the SQL functions use."""

    def __init__(self, pattern: LazyPattern, text: str, start: int, end: int) -> None:
        self.re = pattern
        self.string = text
        self.spans = [(start, end), *[_NO_SPAN] * pattern.groups]

    def start(self, group: int = 0) -> int:
        return self.spans[group][0]

    def end(self, group: int = 0) -> int:
        return self.spans[group][1]

    def __getitem__(self, group: int) -> str | None:
        start, end = self.spans[group]
        return None if start < 0 else self.string[start:end]

    def groups(self) -> tuple[str | None, ...]:
        return tuple(self[group] for group in range(1, len(self.spans)))


class LazyPattern:
    """A pattern without back references. Building one that is too large raises `OverflowError`."""

    def __init__(self, tokens: Sequence[str], module_flags: int) -> None:
        parser = _Parser(tokens)
        tree = parser.read_choice()
        self.groups = parser.group_count
        self._flags = module_flags
        self._tests: dict[str, regex.Pattern[str]] = {}
        self._forward = _Automaton(1)
        self._backward = _Automaton(-1)
        self.state_count = 0
        self._root = self._build(tree)

    def _link(self, source: int, target: int) -> None:
        self._forward.free.setdefault(source, []).append(target)
        self._backward.free.setdefault(target, []).append(source)

    def _build(self, node: _Node) -> _Part:
        pause()
        entry = self.state_count
        exit_ = entry + 1
        self.state_count += 2
        if self.state_count > STATES_MAX:
            raise OverflowError
        copies = max(node.least, 1) if node.most is None else node.most
        children = tuple(map(self._build, node.children * copies))
        if node.source:
            if node.source not in self._tests:
                pause(MOMENT_STEPS)
                self._tests[node.source] = regex.compile(node.source, self._flags, cache_pattern=False)
            for automaton, source, target in ((self._forward, entry, exit_), (self._backward, exit_, entry)):
                moves = automaton.characters if node.kind is _Kind.CHARACTER else automaton.constraints
                moves[source] = self._tests[node.source], target
        elif node.kind is _Kind.CHOICE:
            for child in children:
                self._link(entry, child.entry)
                self._link(child.exit, exit_)
        else:
            previous = entry
            for count, child in enumerate(children):
                if node.kind is _Kind.REPETITION and count >= node.least:
                    self._link(previous, exit_)
                self._link(previous, child.entry)
                previous = child.exit
            self._link(previous, exit_)
            if node.most is None:
                self._link(previous, children[-1].entry)
        return _Part(node, entry, exit_, children)

    def match_at(self, text: str, start: int) -> LazyMatch:
        """Return the match that is known to begin at `start`."""
        ends = self._ends(self._root, text, start, len(text))
        end = next(ends) if self._root.node.is_lazy else max(ends)
        match = LazyMatch(self, text, start, end)
        self._divide(self._root, match, start, end)
        return match

    def _ends(self, part: _Part, text: str, start: int, limit: int) -> Iterator[int]:
        pause(4)
        return self._forward.positions(part.entry, part.exit, text, start, limit)

    def _remainders(self, first: int, last: int, text: str, start: int, end: int) -> bytearray:
        """Return, for each length, whether that much text before `end` leads from the state `first` to `last`."""
        check_room(end - start)
        fits = bytearray(end - start + 1)
        for at in self._backward.positions(last, first, text, end, start):
            fits[end - at] = True
        return fits

    def _divide(self, part: _Part, match: LazyMatch, start: int, end: int) -> None:
        """Record the groups of a part that matches from `start` to `end`."""
        node = part.node
        text = match.string
        if not node.captures:
            return
        if node.kind is _Kind.CHOICE:
            branch = next(child for child in part.children if end in self._ends(child, text, start, end))
            self._divide(branch, match, start, end)
        elif node.kind is _Kind.REPETITION:
            self._divide_repetition(part, match, start, end)
        else:
            if node.group:
                match.spans[node.group] = start, end
            for child in part.children[:-1]:
                middles = self._ends(child, text, start, end)
                if child.node.preferences:  # Otherwise its length is fixed.
                    fits = self._remainders(child.exit, part.exit, text, start, end)
                    middles = (at for at in middles if fits[end - at])
                middle = next(middles) if child.node.is_lazy else max(middles)
                self._divide(child, match, start, middle)
                start = middle
            self._divide(part.children[-1], match, start, end)

    def _divide_repetition(self, part: _Part, match: LazyMatch, start: int, end: int) -> None:
        """Cut the text into repetitions that are not empty, and record the groups of the last."""
        text = match.string
        child = part.children[0]
        if start == end:
            if not child.node.is_lazy and end in self._ends(child, text, start, end):
                self._divide(child, match, start, end)
            return
        copies = iter(part.children)
        fits = bytearray()
        while True:
            if (copy := next(copies, None)) is not None:
                rest = part.entry if part.node.most is None else copy.exit
                fits = self._remainders(rest, part.exit, text, start, end)
            middles = (at for at in self._ends(child, text, start, end) if at > start and fits[end - at])
            middle = next(middles) if child.node.is_lazy else max(middles)
            if middle == end:
                break
            start = middle
        self._divide(child, match, start, end)
