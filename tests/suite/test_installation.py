"""Tests the environment that `make` creates."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.support.skips import ROOT


@pytest.mark.slow
def test_script_beside_a_clone_imports_the_installed_package(tmp_path):
    (tmp_path / "txndb").mkdir()
    (tmp_path / "script.py").write_text("from txndb import connect")
    subprocess.run([sys.executable, "-E", tmp_path / "script.py"], check=True)


@pytest.mark.parametrize(("minors", "chosen"), [((15, 10, 14), 14), ((10, 15), 15)])
def test_make_chooses_python_3_15_only_as_a_last_resort(tmp_path, minors, chosen):
    (tmp_path / "ensurepip.py").touch()
    for minor in minors:
        python = tmp_path / f"python3.{minor}"
        python.write_text(
            f'#!/bin/sh\nexec "{sys.executable}" -S -c "import sys; sys.version_info = (3, {minor}, 1); $2"\n'
        )
        python.chmod(0o755)
    shutil.copy(ROOT / "Makefile", tmp_path)
    pythons = " ".join(f"./python3.{minor}" for minor in minors)
    command = ["make", "-n", ".venv/bin/pip", f"PYTHONS=./missing {pythons}"]
    output = subprocess.check_output(command, cwd=tmp_path, env={"PATH": os.environ["PATH"]}, text=True)
    assert output == f"./python3.{chosen} -m venv .venv\n"
