"""The leaseholder of a range."""

from txndb.ranges.leaseholder.core import Leaseholder
from txndb.ranges.outputs import Handle, Handover
from txndb.ranges.reading import Matcher

__all__ = ["Handle", "Handover", "Leaseholder", "Matcher"]
