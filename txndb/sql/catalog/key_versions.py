"""Tracks which ICU library generated an index's collation sort keys, and whether this node generates the same keys.

If this node's keys would differ, the index is outdated on this node, which cannot search or change it, only rebuild it.
An index from before cluster version 10 has no library fingerprint until `sql.collation_check` has verified its keys.
"""

from __future__ import annotations

from msgspec.structs import replace

from txndb.sql.catalog.descriptors import IndexDesc, TableDesc
from txndb.sql.types import icu


def _collators(table: TableDesc, index: IndexDesc) -> list[icu.Collator]:
    """Return the ICU collators that an index's keys depend on. They include those of the primary key, which ends each
    key.
    """
    positions = {*index.columns, *table.primary.columns}
    locales = {c.collation.locale for c in table.columns if c.collation and c.position in positions}
    return [icu.collator(locale) for locale in sorted(locales) if locale]


def _local_versions(table: TableDesc, index: IndexDesc) -> tuple[str, ...]:
    return tuple(collator.version for collator in _collators(table, index))


def local_fingerprint(table: TableDesc, index: IndexDesc) -> str:
    """Return a fingerprint of the collation sort keys that this node generates for an index."""
    return ", ".join(collator.fingerprint for collator in _collators(table, index))


def has_collated_keys(table: TableDesc, index: IndexDesc) -> bool:
    """Return whether an index stores ICU sort keys for its own columns.

    Inverted and vector indexes do not: their only sort keys are copies of the primary key's.
    """
    return bool(index.collation_versions) and not index.opclasses and not table.strategy


def has_outdated_keys(table: TableDesc, index: IndexDesc) -> bool:
    """Whether this node's collation sort keys differ from those stored in an index or in its table's primary index."""
    return _differs(table, index) or _differs(table, table.primary)


def _differs(table: TableDesc, index: IndexDesc) -> bool:
    if not has_collated_keys(table, index):
        return False
    if not icu.is_installed():
        return True
    fingerprint = local_fingerprint(table, index)
    return (
        index.collation_versions != _local_versions(table, index)
        or index.collation_fingerprint not in ("", fingerprint)
        or fingerprint in index.rejected_fingerprints
    )


def needs_key_check(table: TableDesc, index: IndexDesc) -> bool:
    """Whether an index's stored keys must be scanned to find out if they match this node's ICU library."""
    is_unknown = has_collated_keys(table, index) and not index.collation_fingerprint
    return is_unknown and not has_outdated_keys(table, index)


def without_key_version(index: IndexDesc) -> IndexDesc:
    """Return an index's descriptor without its record of the ICU library, because its keys are about to be rebuilt."""
    return replace(index, collation_versions=(), collation_fingerprint="", rejected_fingerprints=())


def with_local_key_version(table: TableDesc, index: IndexDesc) -> IndexDesc:
    """Return the descriptor with a record that the index's sort keys match this node's ICU library."""
    return replace(
        without_key_version(index),
        collation_versions=_local_versions(table, index),
        collation_fingerprint=local_fingerprint(table, index),
    )


def with_local_keys_rejected(table: TableDesc, index: IndexDesc) -> IndexDesc:
    """Return an index's descriptor with a record that its stored sort keys do not match this node's ICU library."""
    rejected = {*index.rejected_fingerprints, local_fingerprint(table, index)}
    return replace(index, rejected_fingerprints=tuple(sorted(rejected)))
