"""A pytest plugin that keeps pytest from rewriting the assertions in txndb itself.

pytest would rewrite them because txndb provides a plugin. Each worker would then compile the product a second time, and
the invariant checks would run more slowly than in a node.
"""

from __future__ import annotations

import sys
from importlib.machinery import PathFinder


class _PlainFinder:
    @staticmethod
    def find_spec(name, path=None, target=None):
        return PathFinder.find_spec(name, path) if name.startswith("txndb.") else None


sys.meta_path.insert(0, _PlainFinder)
