"""The record that ties a Raft command to its handler, and states how the rest of a node must treat the command.

No trait has a default, so the author of a command must decide each of them.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, Generic, TypeAlias, TypeVar

from txndb.encoding.keys import KEY_MAX, KEY_MIN
from txndb.primitives.ids import Timestamp
from txndb.raft.types import Entry
from txndb.ranges.command import Command
from txndb.ranges.state.core import RangeState
from txndb.ranges.state.effects import Effect
from txndb.storage.engine import WriteBatch

CommandT = TypeVar("CommandT", bound=Command)
Apply: TypeAlias = Callable[[RangeState, WriteBatch, Entry, CommandT], Effect]
KeySpan: TypeAlias = tuple[bytes, bytes]


class Batching(Enum):
    """Where a command needs the engine's write batch to end. Otherwise each replica ends its batches elsewhere."""

    SHARED = auto()
    """The handler does not iterate over the engine."""
    FIRST = auto()
    """The handler iterates over the engine, which must hold what earlier entries wrote."""
    ALONE = auto()
    """In addition, the next entry must not see what the handler deletes."""


@dataclass(frozen=True, slots=True)
class Handler(Generic[CommandT]):
    """The function that applies one kind of command, and the traits of that kind."""

    apply: Apply[CommandT]
    batching: Batching
    is_routine: bool
    """Whether followers may get and apply the command late (B9)."""
    collects_garbage: bool
    """Whether the node's garbage collector is told when the command has been applied."""
    outdates_locks: bool
    """Whether the range may have locks that the next leaseholder could not use after the command (L4)."""
    brings_data: Callable[[CommandT], bool]
    """Whether the command adds new data, and must therefore be refused when the disk is full."""
    highest_timestamp: Callable[[CommandT], Timestamp]
    """The highest timestamp that the command stores. After a restart, database time must lie above it (T9)."""
    awaited_ingests: Callable[[CommandT], KeySpan | None]
    """The keys whose versions the command reads, removes or hands over. It waits for their pending ingests (Z8)."""


class Handlers(dict[type, Handler[Any]]):
    """Handlers by the type of their command."""

    def add(
        self,
        kind: type[CommandT],
        *,
        batching: Batching,
        is_routine: bool,
        collects_garbage: bool,
        outdates_locks: bool,
        brings_data: Callable[[CommandT], bool],
        highest_timestamp: Callable[[CommandT], Timestamp],
        awaited_ingests: Callable[[CommandT], KeySpan | None],
    ) -> Callable[[Apply[CommandT]], Apply[CommandT]]:
        """Return a decorator that adds a function as the `Handler` of a kind of command."""

        def register(apply: Apply[CommandT]) -> Apply[CommandT]:
            self[kind] = Handler(
                apply,
                batching,
                is_routine,
                collects_garbage,
                outdates_locks,
                brings_data,
                highest_timestamp,
                awaited_ingests,
            )
            return apply

        return register


def never(command: Command) -> bool:
    return False


def no_timestamp(command: Command) -> Timestamp:
    return Timestamp(0)


def no_keys(command: Command) -> None:
    return None


def all_keys(command: Command) -> KeySpan:
    return KEY_MIN, KEY_MAX
