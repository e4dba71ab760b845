"""The former names of moved modules keep working."""

from __future__ import annotations

import importlib
import pickle
import subprocess
import sys

import pytest

import txndb
from txndb.releases.aliases import ALIASES


@pytest.mark.parametrize(("former", "current"), ALIASES.items())
def test_former_name_offers_the_objects_of_the_current_module(former, current):
    alias = importlib.import_module(former)
    module = importlib.import_module(current)
    assert module.__name__ == module.__spec__.name == current
    names = [name for name in vars(module) if not name.startswith("__")]
    assert names
    assert all(getattr(alias, name) is getattr(module, name) for name in names)


def test_every_form_of_import_works_in_a_new_process():
    program = """
import txndb
assert txndb.limits.KEY_BYTES_MAX
import txndb.versions
from txndb import platform, scheduler
from txndb.sqlstate import SqlState
from txndb.keyword_strings import parse_keyword_string
from txndb.memory import *
print(txndb.versions.RELEASE, SqlState.SYNTAX_ERROR, parse_keyword_string("a=1"), MemoryBudget.__name__)
"""
    output = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    ).stdout
    assert output == f"{txndb.__version__} 42601 [('a', '1')] MemoryBudget\n"


def test_class_that_was_pickled_under_its_former_module_is_found():
    assert pickle.loads(b"ctxndb.limits\nNodeLimits\n.") is txndb.resources.limits.NodeLimits


def test_unknown_names_are_still_refused():
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("txndb.no_such_module")
    with pytest.raises(ImportError):
        from txndb.memory import no_such_name  # noqa: F401
