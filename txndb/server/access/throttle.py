"""Slows down password guessing.

After three failed logins for one role from one address, further logins of that pair are answered one at a time, with a
growing delay, so parallel connections do not help an attacker. A correct password is delayed like a wrong one, because
a quick answer would reveal the result. A milder throttle covers all logins from an address, in case one password is
tried on many roles. Other addresses are never delayed.
"""

from __future__ import annotations

import asyncio
from typing import Final, NamedTuple

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState

PAUSE_FIRST_S: Final = 0.125
WAIT_MAX_S: Final = 20.0
FORGET_S: Final = 600.0
REMEMBERED_MAX: Final = 10_000


class _Record(NamedTuple):
    failures: int = 0
    free_at_s: float = 0.0


class _Failures:
    def __init__(self, free: int, pause_max_s: float) -> None:
        self._free = free
        self._pause_max_s = pause_max_s
        self._records: dict[object, _Record] = {}

    def free_at_s(self, key: object) -> float:
        return self._records.get(key, _Record()).free_at_s

    def forget(self, key: object) -> _Record:
        return self._records.pop(key, _Record())

    def add(self, key: object, now_s: float) -> None:
        last = self.forget(key)
        failures = last.failures + 1 if now_s - last.free_at_s < FORGET_S else 1
        pause_s = PAUSE_FIRST_S * 2 ** min(failures - self._free, 16) if failures >= self._free else 0.0
        self._records[key] = _Record(failures, now_s + min(pause_s, self._pause_max_s))
        if len(self._records) > REMEMBERED_MAX:
            self.forget(next(iter(self._records)))


class LoginThrottle:
    """The login throttle of a node, shared by its ports."""

    def __init__(self) -> None:
        self._roles = _Failures(free=3, pause_max_s=4.0)
        self._hosts = _Failures(free=20, pause_max_s=0.25)

    async def wait_for_turn(self, host: str, user: str, *, correct: bool) -> None:
        """Wait until the result of a login may be sent. Raise 28000 if too many attempts are waiting."""
        now = asyncio.get_running_loop().time
        key = (host, user[:64])
        deadline_s = now() + WAIT_MAX_S
        while (until_s := max(self._roles.free_at_s(key), self._hosts.free_at_s(host))) > now():
            if until_s > deadline_s:
                raise sql_error(
                    SqlState.INVALID_AUTHORIZATION_SPECIFICATION,
                    f'too many failed logins from host "{host}": try again later',
                )
            await asyncio.sleep(until_s - now() + 0.001)  # the loop's clock counts milliseconds
        if correct:
            self._roles.forget(key)
        else:
            self._roles.add(key, now())
            self._hosts.add(host, now())
