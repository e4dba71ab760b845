"""Runs each node in its own network namespace, on a bridge, and drops packets with nftables. Needs root on Linux.

    root namespace --veth-- hub namespace [ bridge ] --veth-- node 1's namespace (10.213.N.1)
      (10.213.N.254)                        |
                                            +------veth------ node 2's namespace (10.213.N.2)  …

Each node drops what arrives from the peers it is cut off from, so links break one way or both, inside the kernel, and
TCP reacts as on a real network. Clients live in the root namespace and reach every node.

Invariants
1. Everything belongs to namespaces that are named `txnjep-PID-STARTED-…` after the process that made them. `close`
   deletes them, and with them veths, bridge and rules.
2. `remove_leftovers` removes only the namespaces (and mounts, see `disk`) whose process is gone. It kills the orphaned
   nodes that still run in them.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import threading
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from txndb.testing.jepsen.links import NETNS, NodeNetwork
from txndb.tools.proxy import Link

PREFIX: Final = "txnjep"
_RPC_PORT: Final = 7433
_SQL_PORT: Final = 7432
_HTTP_PORT: Final = 7480
_ROOT_HOST: Final = 254
_COMMAND_TIMEOUT_S: Final = 20.0


class ToolError(Exception):
    """A system command failed. The message holds its output."""


def run(command: Sequence[str], text: str = "") -> str:
    """Run a command and return its output, or raise `ToolError`."""
    try:
        done = subprocess.run(
            command, input=text, capture_output=True, text=True, timeout=_COMMAND_TIMEOUT_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise ToolError(f"{' '.join(command)}: {error}") from error
    if done.returncode:
        raise ToolError(f"{' '.join(command)}: {(done.stderr or done.stdout).strip()}")
    return done.stdout


def owner_tag() -> str:
    """Return the prefix of the names of this process's namespaces and mounts."""
    pid = os.getpid()
    return f"{PREFIX}-{pid}-{_started(pid)}"


def _started(pid: int) -> int:
    """When a process started, in the kernel's ticks; 0 if there is none."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return 0
    return int(stat.rpartition(")")[2].split()[19])


def owner_lives(name: str) -> bool:
    """Whether the process that a namespace or mount is named after still runs."""
    _, pid, started, *_ = [*name.split("-"), "", ""]
    return pid.isdecimal() and started.isdecimal() and _started(int(pid)) == int(started) != 0


def namespaces() -> list[str]:
    """Return the namespaces of all runs, including other processes'."""
    try:
        lines = run(["ip", "netns", "list"]).splitlines()
    except ToolError:
        return []
    return [line.split()[0] for line in lines if line.startswith(f"{PREFIX}-")]


def delete_namespace(name: str) -> None:
    """Kill what runs in a namespace, and remove it."""
    with suppress(ToolError):  # it is already gone
        for pid in run(["ip", "netns", "pids", name]).split():
            with suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGKILL)
        run(["ip", "netns", "delete", name])


def remove_leftovers() -> list[str]:
    """Remove the namespaces of killed runs, if running as root, and return their names."""
    gone = [name for name in namespaces() if not owner_lives(name)] if os.geteuid() == 0 else []
    for name in gone:
        delete_namespace(name)
    return gone


def why_not() -> str:
    """Return why network namespaces are unavailable here, or "" if they are available."""
    if os.geteuid() != 0:
        return "network namespaces need root"
    missing = [tool for tool in ("ip", "nft") if shutil.which(tool) is None]
    if missing:
        return f"{' and '.join(missing)} not installed (Debian: iproute2, nftables)"
    name = f"{owner_tag()}-probe"
    try:
        run(["ip", "netns", "add", name])
        run(["ip", "netns", "exec", name, "nft", "-f", "-"], _TABLE)
    except ToolError as error:
        return f"cannot create network namespaces on this machine: {error}"
    finally:
        delete_namespace(name)
    return ""


def why_no_netem() -> str:
    """Return why the kernel cannot delay packets, or "" if it can. This needs network namespaces."""
    name = f"{owner_tag()}-netem"
    try:
        run(["ip", "netns", "add", name])
        run(["ip", "netns", "exec", name, "tc", "-batch", "-"], delays("lo", {"127.0.0.2": 0.001}))
    except ToolError as error:
        return f"the kernel cannot delay packets (netem, htb, u32): {error}"
    finally:
        delete_namespace(name)
    return ""


def delays(device: str, late_s: Mapping[str, float]) -> str:
    """Return the tc commands that delay a device's packets to these addresses only. The device must have no root qdisc.

    netem delays every packet that it gets, so it is attached to htb classes that only the chosen packets pass. Their
    rate is higher than any node reaches.
    """
    lines = [f"qdisc add dev {device} root handle 1: htb"]
    for number, (address, seconds) in enumerate(late_s.items(), 1):
        lines += [
            f"class add dev {device} parent 1: classid 1:{number:x} htb rate 10gbit burst 1mb cburst 1mb quantum 60000",
            f"qdisc add dev {device} parent 1:{number:x} {_DELAY.format(seconds)}",
            f"filter add dev {device} parent 1: protocol ip u32 match ip dst {address}/32 flowid 1:{number:x}",
        ]
    return "\n".join(lines) + "\n"


_DELAY: Final = "netem delay {}s"
_TABLE: Final = """table inet faults {
  chain arriving { type filter hook input priority 0; }
}
"""


class NamespaceLinks:
    """`Links` through network namespaces. If the setup fails, it cleans up and raises `ToolError`."""

    kind = NETNS
    can_lose = True

    def __init__(self) -> None:
        self.tag = owner_tag()
        self.can_delay = not why_no_netem()
        self._hub = f"{self.tag}-hub"
        self._port = f"txj{os.getpid():x}"
        self._net = ""
        self._blocked: Counter[Link] = Counter()
        self._lost: dict[Link, int] = {}
        self._late_s: dict[Link, float] = {}
        self._nodes: list[int] = []
        self._lock = threading.RLock()
        try:
            self._make_hub()
        except BaseException:
            self.close()
            raise

    def _make_hub(self) -> None:
        routes = run(["ip", "-4", "route", "show", "table", "all"])
        first = os.getpid() % 250
        free = (f"10.213.{(first + n) % 250}" for n in range(250))
        self._net = next(net for net in free if f"{net}." not in routes)
        port = self._port
        run(["ip", "netns", "add", self._hub])
        self._in(self._hub, "ip", "link", "add", "bridge", "type", "bridge")
        self._in(self._hub, "ip", "link", "set", "bridge", "up")
        run(["ip", "link", "add", port, "type", "veth", "peer", "name", "root", "netns", self._hub])
        self._in(self._hub, "ip", "link", "set", "root", "master", "bridge", "up")
        run(["ip", "addr", "add", f"{self._net}.{_ROOT_HOST}/24", "dev", port])
        run(["ip", "link", "set", port, "up"])

    def place(self, node: int) -> NodeNetwork:
        with self._lock:
            return self._place(node)

    def _place(self, node: int) -> NodeNetwork:
        name = self._name(node)
        run(["ip", "netns", "add", name])
        self._in(
            name, "ip", "link", "add", "eth0", "type", "veth", "peer", "name", f"n{node}", "netns", self._hub
        )
        self._in(self._hub, "ip", "link", "set", f"n{node}", "master", "bridge", "up")
        self._in(name, "ip", "addr", "add", f"{self._address(node)}/24", "dev", "eth0")
        self._in(name, "ip", "link", "set", "eth0", "up")
        self._in(name, "ip", "link", "set", "lo", "up")
        run(["ip", "netns", "exec", name, "nft", "-f", "-"], _TABLE)
        self._nodes.append(node)
        own = self._address(node)
        return NodeNetwork(
            rpc=f"{own}:{_RPC_PORT}",
            advertise=f"{own}:{_RPC_PORT}",
            sql=f"{own}:{_SQL_PORT}",
            http=f"{own}:{_HTTP_PORT}",
            options=("--insecure",),
            prefix=("ip", "netns", "exec", name),
        )

    def block(self, links: Iterable[Link]) -> None:
        self._change(links, 1)

    def unblock(self, links: Iterable[Link]) -> None:
        self._change(links, -1)

    def delay(self, links: Iterable[Link], seconds: float) -> None:
        changed = list(links)
        with self._lock:
            for link in changed:
                if seconds:
                    self._late_s[link] = seconds
                else:
                    self._late_s.pop(link, None)
            for node in sorted({sender for sender, _ in changed}):
                self._delay(node)

    def lose(self, links: Iterable[Link], percent: int) -> None:
        changed = list(links)
        with self._lock:
            for link in changed:
                if percent:
                    self._lost[link] = percent
                else:
                    self._lost.pop(link, None)
            self._apply({receiver for _, receiver in changed})

    def heal(self) -> None:
        with self._lock:
            self._blocked.clear()
            self._lost.clear()
            self._apply(self._nodes)
        self.delay(list(self._late_s), 0)

    def close(self) -> None:
        with suppress(ToolError):  # It may not exist yet. Left to the kernel, it would linger for a moment.
            run(["ip", "link", "delete", self._port])
        for name in namespaces():
            if name.startswith(f"{self.tag}-"):
                delete_namespace(name)

    def rules(self, node: int) -> str:
        """Return the nftables commands for one node."""
        lines = ["flush chain inet faults arriving"]
        for (sender, receiver), count in sorted(self._blocked.items()):
            if receiver == node and count > 0:
                lines.append(f"add rule inet faults arriving ip saddr {self._address(sender)} counter drop")
        for (sender, receiver), percent in sorted(self._lost.items()):
            if receiver == node:
                probability = f"numgen random mod 100 < {percent}"
                lines.append(
                    f"add rule inet faults arriving ip saddr {self._address(sender)} {probability} counter drop"
                )
        return "\n".join(lines) + "\n"

    def _delay(self, node: int) -> None:
        name = self._name(node)
        late_s = {
            self._address(to): seconds for (sender, to), seconds in self._late_s.items() if sender == node
        }
        with suppress(ToolError):  # there was no delay
            self._in(name, "tc", "qdisc", "del", "dev", "eth0", "root")
        if late_s:
            run(["ip", "netns", "exec", name, "tc", "-batch", "-"], delays("eth0", late_s))

    def _change(self, links: Iterable[Link], step: int) -> None:
        changed = list(links)
        with self._lock:
            for link in changed:
                self._blocked[link] += step
            self._apply({receiver for _, receiver in changed})

    def _apply(self, nodes: Iterable[int]) -> None:
        for node in sorted(set(nodes) & set(self._nodes)):
            run(["ip", "netns", "exec", self._name(node), "nft", "-f", "-"], self.rules(node))

    def _address(self, node: int) -> str:
        return f"{self._net}.{node}"

    def _name(self, node: int) -> str:
        return f"{self.tag}-n{node}"

    def _in(self, name: str, *command: str) -> None:
        run(
            ["ip", "-n", name, *command[1:]]
            if command[0] == "ip"
            else ["ip", "netns", "exec", name, *command]
        )
