"""A shell into which a test pastes the examples of the manual."""

import os
import re
import shlex
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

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
