"""Where the entries of an index are stored (rule N3).

An index is a list of key spans. Code that reads, locks or deletes a whole index must cover all of them.
"""

from __future__ import annotations

from functools import cached_property

import msgspec

from txndb.encoding.keys import encode_int, prefix_end, table_prefix


class IndexLocation(msgspec.Struct, frozen=True, order=True, array_like=True, omit_defaults=True, dict=True):
    """Identifies the keys of one index. Backups, jobs and messages store it."""

    table_id: int
    index_id: int

    @cached_property
    def prefixes(self) -> tuple[bytes, ...]:
        """The prefixes with which the index's keys begin, in key order."""
        return (table_prefix(self.table_id) + encode_int(self.index_id),)

    @cached_property
    def spans(self) -> tuple[tuple[bytes, bytes], ...]:
        """The key span of each prefix."""
        return tuple((prefix, prefix_end(prefix)) for prefix in self.prefixes)

    def relative(self, key: bytes) -> bytes:
        """Return a key of the index without the ids in it."""
        return key[len(self.prefixes[0]) :]

    def absolute(self, relative_key: bytes) -> bytes:
        """The inverse of `relative`."""
        return self.prefixes[0] + relative_key
