"""The rights that a statement needs: gathered where its names are resolved, and tested before there is a plan.

So whoever has a plan may run it. Plans are kept by role and catalogue version, and use what their rights rest on (D9).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from txndb.errors import sql_error
from txndb.sql.catalog.acl.checker import AclChecker, denied
from txndb.sql.catalog.acl.lists import EXECUTE
from txndb.sql.catalog.descriptors import FunctionDesc, SequenceDesc, TableDesc, ViewDesc
from txndb.sql.catalog.snapshot import Relation
from txndb.sql.catalog.virtual import VirtualTable


class Demand:
    """On a relation where it is named once, of the role whose rights count there. `via`: the view that names it."""

    __slots__ = ("authority", "columns", "relation", "via")

    def __init__(self, relation: Relation, authority: AclChecker, via: Demand | None) -> None:
        self.relation = relation
        self.authority = authority
        self.via = via
        self.columns: dict[str, set[int]] = {}
        """Positions by right; without any, one column will do."""

    def add(self, right: str, positions: Iterable[int] = ()) -> None:
        self.columns.setdefault(right, set()).update(positions)

    def check_all(self) -> None:
        for right, positions in self.columns.items():
            if isinstance(self.relation, SequenceDesc):
                self.authority.must_have(self.relation, right)
            elif not self.authority.has_columns(self.relation, right, positions):
                raise denied(self.relation)


class RequiredPrivileges:
    """One statement's."""

    def __init__(self, user: AclChecker) -> None:
        self.user = user
        self.via: Demand | None = None
        self.authority = user
        """Whose rights on relations count for what is being bound."""
        self.functions: list[FunctionDesc] = []
        self.of_scans: dict[int, Demand] = {}
        """By the id of a scan's first column."""
        self.filled = 0
        """The table that the statement's own DDL fills with a query's rows: that takes no right on it."""
        self.with_policies = True
        """False while a query is bound for its names and types alone."""
        self.in_policies: list[int] = []
        """The tables whose policies are being bound."""
        self._relations: list[Demand] = []
        self._refused: list[VirtualTable] = []

    def on(self, relation: Relation) -> Demand:
        self._relations.append(Demand(relation, self.authority, self.via))
        return self._relations[-1]

    def on_system(self, table: VirtualTable) -> None:
        if not table.is_public and not self.authority.superuser:
            self._refused.append(table)

    def is_restricted(self, demand: Demand, table: TableDesc) -> bool:
        return self.with_policies and demand.authority.is_under_policies(table)

    def inside(self, view: ViewDesc) -> AclChecker:
        return self.user if view.is_set("security_invoker") else self.user.of(view.owner_id)

    @contextmanager
    def through(self, view: Demand) -> Iterator[None]:
        outer, self.via = self.via, view
        try:
            yield
        finally:
            self.via = outer

    def check_all(self) -> None:
        """42501."""
        for table in self._refused:
            raise sql_error("42501", f"permission denied for table {table.name}")
        for demand in self._relations:
            if demand.relation.id != self.filled:
                demand.check_all()
        for function in self.functions:
            self.user.must_have(function, EXECUTE)
