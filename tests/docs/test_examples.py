"""The examples in the README, the tutorial and a guide run as written, and print the documented output.

`sh` blocks run in one shell, and `sql` blocks in `txndb sql`. A `python` block is executed, or saved if its first
line names a file. A `text` block is the expected output of the previous block, with … as a wildcard. Only the ports
are changed, because the default ports may be in use. Like a reader who pastes a block, the test waits for the nodes
that it has started only after the block's last command, unless the page says to wait for each.
"""

import re
from pathlib import Path

import pytest

from tests.support.terminal import Terminal
from txndb.tools.localcluster import free_port

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
BLOCK = re.compile(r"^```(\w+)\n(.*?)^```", re.MULTILINE | re.DOTALL)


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
