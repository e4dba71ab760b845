"""The examples in the README, the tutorial and a guide run as written, and print the documented output.

`sh` blocks run in one shell, and `sql` blocks in `txndb sql`. A `python` block is executed, or saved if its first
line names a file. A `text` block is the expected output of the previous block, with … as a wildcard. Only the ports
are changed, because the default ports may be in use. Like a reader who pastes a block, the test waits for the nodes
that it has started only after the block's last command, unless the page says to wait for each.
"""

import os
import re
import shlex
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from txndb.tools.localcluster import free_port

ROOT = Path(__file__).parents[2]
BLOCK = re.compile(r"^```(\w+)\n(.*?)^```", re.MULTILINE | re.DOTALL)
IS_REPLICATED = "SELECT 'yes' FROM txndb_internal.ranges HAVING min(cardinality(replicas)) = 3"
DONE = "the command has ended with"
READY = " ready in "


class Terminal:
    def __init__(self, directory, ports, *, waits_for_each_node):
        self.directory, self.ports = directory, ports
        self.waits_for_each_node = waits_for_each_node
        programs = Path(sys.executable).parent
        (directory / ".venv").symlink_to(programs.parent)
        variables = {"PATH": f"{programs}:{os.environ['PATH']}", "TXNDB_URL": f"127.0.0.1:{ports['7432']}"}
        self.shell = subprocess.Popen(
            ["bash"],
            cwd=directory,
            env=os.environ | variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )

    def read_until(self, mark):
        output = ""
        while mark not in output:
            line = self.shell.stdout.readline()
            assert line and not line.startswith("txndb: "), output + line
            output += line
        return output

    def run(self, command):
        # Wait for replication, which finishes before a human reader gets to this step.
        if command.startswith("kill -9"):
            self.run(f"until txndb sql -e {shlex.quote(IS_REPLICATED)} | grep -q yes; do :; done")
        if command.endswith("&"):
            first = f"--sql {self.ports['7432']} --rpc {self.ports['7433']} --http {self.ports['7480']}"
            command = (
                command[:-1]
                + (first if re.search("--data (n1|bank.db)", command) else "--rpc 0 --http 0")
                + " &"
            )
            command = command if "--sql" in command else command[:-1] + "--sql 0 &"
        print(f"{command}\necho {DONE} $?", file=self.shell.stdin, flush=True)
        output = self.read_until(DONE)
        assert f"{DONE} 0" in output, output
        return output

    def paste(self, commands):
        output = "".join(map(self.run, commands))
        while output.count(READY) < sum(command.endswith("&") for command in commands):
            output += self.read_until(READY)
        return output

    def run_block(self, language, text):
        if language == "sql":
            return self.run(f"txndb sql -e {shlex.quote(text)}")
        if language == "sh":
            commands = text.replace("\\\n", "").splitlines()
            if self.waits_for_each_node:
                return "".join(self.paste([command]) for command in commands)
            return self.paste(commands)
        if named := re.match(r"# (\w+\.py)\n", text):
            (self.directory / named[1]).write_text(text)
            return ""
        return self.run(f"python -c {shlex.quote(text)}")

    def close(self):
        with suppress(ProcessLookupError), self.shell:
            os.killpg(self.shell.pid, signal.SIGKILL)


@pytest.mark.process
@pytest.mark.parametrize(
    "page", ["README.md", "docs/tutorial/getting-started.md", "docs/guides/from-a-file-to-a-cluster.md"]
)
def test_readme_and_tutorial_examples_run_and_print_the_documented_output(page, tmp_path):
    ports = {port: str(free_port()) for port in ("7432", "7433", "7480", "7532", "7632")}
    text = re.sub("|".join(ports), lambda found: ports[found[0]], (ROOT / page).read_text("utf-8"))
    terminal = Terminal(tmp_path, ports, waits_for_each_node="each after the previous one" in text)
    output, compared = "", 0
    try:
        for language, block in BLOCK.findall(text):
            if language == "text":
                assert re.search(".*".join(map(re.escape, block.split("…"))), output), output
                compared += 1
            elif not block.startswith("make "):  # `make test` is this suite, which also runs the demo.
                output = terminal.run_block(language, block)
    finally:
        terminal.close()
    assert compared
