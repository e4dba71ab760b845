"""Counts a backup's memory in the node's budget, and decides whether there is room for another read.

The memory counts as spillable, because it is on its way to a file. So a shortage does not fail a backup, but makes it
read one page at a time.
"""

from __future__ import annotations

from typing import Final

from txndb.memory.budget import MemoryKind, Reservation
from txndb.resources.limits import ROW_BYTES_MAX, SCAN_PAGE_BYTES_MAX

READ_BYTES: Final = SCAN_PAGE_BYTES_MAX + ROW_BYTES_MAX + 128 * 1024
"""What a read counts as until its answer arrives: an almost full page, a row of the largest size, and their keys and
framing.
"""
FILE_COPIES: Final = 3
"""While a file is packed, memory holds its pages, their encoding, and the compressed or encrypted result."""
FILE_DIVISOR: Final = 8
"""A file is ended at this part of the node's working memory, even if `backup_file_bytes` is larger."""
SPARE_DIVISOR: Final = 4


class BackupMemory:
    """The memory of one run of a backup: its reads in flight, the pages that wait, and its unfinished files."""

    def __init__(self, reservation: Reservation) -> None:
        assert reservation.kind is MemoryKind.BACKUP
        self._reservation = reservation
        budget = self._budget = reservation.budget
        self.file_bytes_max = min(budget.limits.backup_file_bytes, budget.working_bytes // FILE_DIVISOR)
        """The size at which a file is ended."""
        self.spare_bytes = budget.working_bytes // SPARE_DIVISOR
        """The most that a merge of increments may hold."""
        self._read_bytes = self._file_bytes = self._upload_bytes = self._reserved_bytes = 0

    def has_room_for_read(self) -> bool:
        """Whether another read fits into a statement's share, beside a full file and the uploads.

        Reads also take at most half of the memory that is free before statements must spill, so that those can grow.
        """
        budget = self._budget
        file_bytes = FILE_COPIES * max(self._file_bytes, self.file_bytes_max) + self._upload_bytes
        others_bytes = budget.bytes - self._reservation.spillable_bytes
        free_bytes = budget.spill_above_bytes - others_bytes - file_bytes
        return self._read_bytes + READ_BYTES <= min(budget.statement_bytes - file_bytes, free_bytes // 2)

    def count_reads(self, growth_bytes: int) -> None:
        """Change the memory of the reads in flight and of the pages that wait for the writer."""
        self._read_bytes += growth_bytes
        self._reserve()

    def count_files(self, file_bytes: int, upload_bytes: int) -> None:
        """Set the size of the pages in the file that is being filled, and that of the files being uploaded."""
        self._file_bytes = file_bytes
        self._upload_bytes = upload_bytes
        self._reserve()

    def close(self) -> None:
        self._read_bytes = self._file_bytes = self._upload_bytes = 0
        self._reserve()

    def _reserve(self) -> None:
        """Change this object's part of the reservation, which the tasks of a continuous backup share."""
        total_bytes = self._read_bytes + FILE_COPIES * self._file_bytes + self._upload_bytes
        self._reservation.resize(self._reservation.spillable_bytes + total_bytes - self._reserved_bytes)
        self._reserved_bytes = total_bytes
