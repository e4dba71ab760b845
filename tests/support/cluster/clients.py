"""Sessions of a simulated cluster, for tests in which statements wait for each other."""

from txndb.exceptions import TxndbError
from txndb.sim.clients import SimConnection

WAITS = "waits"
OK = "ok"
TIMEOUT_US = 300_000_000
NO_YIELD_DELAY = "SET txndb.reader_yield_after = 0"
"""With this setting, a transaction that has only read does not yield to younger ones."""
POSTGRES_18 = "ALTER ROLE root SET txndb.compatibility = postgres18"


class Client:
    """A session. An outcome is `OK`, `WAITS` or a SQLSTATE."""

    def __init__(self, world, node, *statements):
        self._world = world
        self.connection = SimConnection(world.hosts[node - 1], TIMEOUT_US)
        world.run(self.connection.open())
        [(self.pid,)] = self.do("SELECT pg_backend_pid()")
        self.do(*statements)

    def do(self, *statements):
        """Run statements that must succeed without a noticeable wait, and return the rows of the last."""
        assert self.send(*statements) == OK, (statements, self.error)
        return self.rows

    def send(self, *statements, within_s=0.6):
        """Start statements, and return their outcome so far."""
        self.rows = self.error = None
        self._task = self._world.start(self._run(statements))
        return self.outcome(within_s)

    def outcome(self, within_s=0.6):
        for _ in range(round(within_s / 0.01)):
            if self._task.done():
                break
            self._world.wait(0.009)
        return self._task.result() if self._task.done() else WAITS

    async def _run(self, statements):
        try:
            for sql in statements:
                self.rows = (await self.connection.execute(sql)).rows
        except TxndbError as error:
            self.error = error
            return error.code
        return OK
