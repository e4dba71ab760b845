"""Everything that a simulated cluster sets up for an application that knows only its URL."""

from __future__ import annotations

from contextlib import ExitStack

from txndb.testing.sockets import drivers
from txndb.testing.sockets.pools import Pools
from txndb.testing.sockets.port import Port
from txndb.testing.virtual import locks
from txndb.testing.virtual.scheduler import outside_the_simulation
from txndb.testing.virtual.stdlib import virtual_stdlib


class Application:
    """The port, the patches and the care for pools, from the first use of a URL until the cluster is closed."""

    def __init__(self) -> None:
        self._cleanups = ExitStack()
        self._closed_pools: Pools | None = None
        self._has_renewed_pools = False
        with outside_the_simulation():
            self.port = Port()
            self._cleanups.callback(self.port.close)
            drivers.adapt_drivers(self._cleanups.enter_context(virtual_stdlib()))
        drivers.open_ports.append(self.port)
        self._cleanups.callback(drivers.open_ports.remove, self.port)
        locks.clusters_with_urls.add(self)
        self._cleanups.callback(locks.clusters_with_urls.remove, self)

    def renew_pools(self) -> None:
        """Renew the pools that the test itself may have created or used, so that they can work inside a run."""
        if self.port.has_connected or not self._has_renewed_pools:
            pools = Pools(self.port.numbers)
            pools.close()
            pools.renew()
            self._has_renewed_pools = True
            self.port.exchange()
            self.port.has_connected = False

    async def close_pools(self) -> None:
        """Close the pools as the last step of a run."""
        self._closed_pools = Pools(self.port.numbers)
        await self._closed_pools.close_in_run()

    def on_end_of_run(self) -> None:
        if self._closed_pools is not None:
            self._closed_pools.renew()
            self._closed_pools = None
            self._has_renewed_pools = True
            self.port.has_connected = False

    def close(self) -> None:
        with self._cleanups:
            self.renew_pools()
