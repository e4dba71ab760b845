"""Where the entries of an index are stored (rules N1 and N3).

    outside a group   TABLES, table id, index id, columns
    in a group        TABLES, group id, GROUP_INDEX_ID, bucket, table id, index id, columns

An index is therefore a list of key spans. Code that reads, locks or deletes a whole index must cover all of them.
"""

from __future__ import annotations

from functools import cached_property

import msgspec

from txndb.encoding.keys import (
    TABLES,
    bucket_length,
    bucket_prefixes,
    encode_int,
    group_prefix,
    prefix_end,
)


class IndexLocation(msgspec.Struct, frozen=True, order=True, array_like=True, omit_defaults=True, dict=True):
    """Identifies the keys of one index. Backups, jobs and messages store it, outside a group as a pair of ids."""

    table_id: int
    index_id: int
    group_id: int = 0
    bucket_count: int = 0

    @cached_property
    def _ids(self) -> bytes:
        return encode_int(self.table_id) + encode_int(self.index_id)

    @cached_property
    def _head(self) -> bytes:
        """The prefix that all keys of the index share."""
        return group_prefix(self.group_id) if self.group_id else TABLES + self._ids

    @cached_property
    def prefixes(self) -> tuple[bytes, ...]:
        """The prefixes with which the index's keys begin, in key order. In a group, each bucket has one."""
        if not self.group_id:
            return (self._head,)
        return tuple(bucket + self._ids for bucket in bucket_prefixes(self._head, self.bucket_count))

    @cached_property
    def spans(self) -> tuple[tuple[bytes, bytes], ...]:
        """The key span of each prefix."""
        return tuple((prefix, prefix_end(prefix)) for prefix in self.prefixes)

    def prefix_beside(self, row_key: bytes) -> bytes:
        """Return this index's prefix for a row of its table. In a group, that is the prefix in the row's bucket."""
        if not self.group_id:
            return self._head
        bucket_at = len(self._head)
        return row_key[: bucket_at + bucket_length(row_key, bucket_at)] + self._ids

    def relative(self, key: bytes) -> bytes:
        """Return a key of the index without the ids in it. In a group, the result begins with the bucket."""
        rest = key[len(self._head) :]
        if not self.group_id:
            return rest
        length = bucket_length(rest, 0)
        return rest[:length] + rest[length + len(self._ids) :]

    def absolute(self, relative_key: bytes) -> bytes:
        """The inverse of `relative`."""
        if not self.group_id:
            return self._head + relative_key
        length = bucket_length(relative_key, 0)
        return self._head + relative_key[:length] + self._ids + relative_key[length:]
