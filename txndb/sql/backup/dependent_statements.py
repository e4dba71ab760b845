"""Writes the SQL statements that create the dependents of a dropped table again, such as its views."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from txndb.sql.binder.printing import definition_sql, view_sql
from txndb.sql.catalog.acl.checker import role_name
from txndb.sql.catalog.dependencies import Address
from txndb.sql.catalog.descriptors import (
    PUBLIC,
    ArgumentDesc,
    CheckDesc,
    ColumnDesc,
    ForeignKeyDesc,
    FunctionDesc,
    IndexDesc,
    PartitionBound,
    PolicyDesc,
    PublicationDesc,
    PublishedTable,
    StatisticsDesc,
    TableDesc,
    TriggerDesc,
    TypeDesc,
    ViewDesc,
)
from txndb.sql.catalog.inheritance import table_of
from txndb.sql.catalog.signatures import qualified, qualified_type
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.ddl.dependents import part_at
from txndb.sql.system.objects import check_definition, constraint_definition, index_definition
from txndb.sql.system.partitions import bound_sql
from txndb.sql.system.routines import function_definition
from txndb.sql.system.statistics import statistics_definition
from txndb.sql.system.triggers import trigger_definition
from txndb.sql.types.context import EvalContext
from txndb.sql.types.text.strings import quote_ident, quote_literal

_TRIGGER_STATES: Final = {"D": "DISABLE", "R": "ENABLE REPLICA", "A": "ENABLE ALWAYS"}


def statement_to_join(
    catalog: Catalog, env: EvalContext, table_id: int, parent_id: int, bound: PartitionBound | None
) -> str:
    """Return the statement that makes a table a partition of its parent, or without a bound a child."""
    parent = table_of(catalog, parent_id)
    parent_name = qualified(catalog, parent)
    name = qualified(catalog, table_of(catalog, table_id))
    if bound is None:
        return f"ALTER TABLE {name} INHERIT {parent_name}"
    return f"ALTER TABLE {parent_name} ATTACH PARTITION {name} {bound_sql(env, parent, bound)}"


class DependentStatements:
    """Writes statements for the objects of an earlier catalog. `time` is that catalog's, for AS OF SYSTEM TIME."""

    def __init__(self, context: CatalogContext, time: str) -> None:
        self._context = context
        self._catalog = context.catalog
        self._time = time

    def to_create(self, address: Address) -> list[str]:
        """Return the statement that creates an object or a part of one, followed by those that complete it."""
        owner = self._catalog.descriptors[address.object_id]
        if address.part == "default":
            return [self._default(owner, part_at(self._catalog, address))]
        if address.part:
            return list(self._part(owner, part_at(self._catalog, address)))
        if isinstance(owner, FunctionDesc) and not owner.aggregate:
            return [function_definition(self._context, owner).replace(" OR REPLACE", "", 1).rstrip()]
        if isinstance(owner, ViewDesc):
            return list(self._view(owner))
        if isinstance(owner, TableDesc) and owner.query:
            return list(self._materialized_view(owner))
        if isinstance(owner, TableDesc):
            return [f"RESTORE TABLE {self._name(owner.id)} AS OF SYSTEM TIME '{self._time}'"]
        if isinstance(owner, TypeDesc) and owner.base_oid:
            return list(self._domain(owner))
        return [f"BEGIN AS OF SYSTEM TIME '{self._time}' /* shows the earlier definition */"]

    def _name(self, object_id: int) -> str:
        named: Any = self._catalog.descriptors[object_id]
        return qualified(self._catalog, named)

    def _view(self, view: ViewDesc) -> Iterator[str]:
        options = ", ".join(f"{name} = {quote_literal(value)}" for name, value in view.options)
        clause = f" WITH ({options})" if options else ""
        yield f"CREATE VIEW {self._name(view.id)}{clause} AS {view_sql(self._context, view)}"
        yield from (self._default(view, column) for column in view.columns if column.default)
        for trigger in view.triggers:
            yield from self._part(view, trigger)

    def _materialized_view(self, view: TableDesc) -> Iterator[str]:
        name = self._name(view.id)
        yield f"CREATE MATERIALIZED VIEW {name} AS {view_sql(self._context, view)} WITH NO DATA"
        for index in view.indexes:
            yield from self._part(view, index)
        if view.populated:
            yield f"REFRESH MATERIALIZED VIEW {name}"

    def _domain(self, domain: TypeDesc) -> Iterator[str]:
        base = qualified_type(self._catalog, ArgumentDesc("", domain.base_oid, domain.domain_id))
        default = f" DEFAULT {definition_sql(self._context, domain.default)}" if domain.default else ""
        yield f"CREATE DOMAIN {self._name(domain.id)} AS {base}{default}{' NOT NULL' * domain.not_null}"
        for check in domain.checks:
            yield from self._part(domain, check)

    def _default(self, owner: Any, column: ColumnDesc) -> str:
        assert column.default is not None
        value = definition_sql(self._context, column.default)
        return f"ALTER TABLE ONLY {self._name(owner.id)} ALTER {quote_ident(column.name)} SET DEFAULT {value}"

    def _part(self, owner: Any, part: Any) -> Iterator[str]:
        if isinstance(owner, PublicationDesc):
            yield self._publication_member(owner, part)
            return
        name = self._name(owner.id)
        kind = "CONSTRAINT"
        match part:
            case CheckDesc():
                check = check_definition(self._context, owner, part, pretty=False)
                word = "DOMAIN" if isinstance(owner, TypeDesc) else "TABLE"
                yield f"ALTER {word} {name} ADD CONSTRAINT {quote_ident(part.name)} {check}"
            case ForeignKeyDesc() | IndexDesc(constraint=True):
                oid = part.oid if isinstance(part, IndexDesc) else part.id
                definition = constraint_definition(self._context, owner, oid, self._name, pretty=False)
                yield f"ALTER TABLE {name} ADD CONSTRAINT {quote_ident(part.name)} {definition}"
            case IndexDesc():
                schema = self._catalog.descriptors[owner.schema_id].name
                yield index_definition(self._context, owner, part, schema).replace(" ON ONLY ", " ON ", 1)
                if part.comment:
                    index_name = f"{quote_ident(schema)}.{quote_ident(part.name)}"
                    yield f"COMMENT ON INDEX {index_name} IS {quote_literal(part.comment)}"
                return
            case TriggerDesc():
                kind = "TRIGGER"
                yield trigger_definition(self._context, owner, part)
                if part.state in _TRIGGER_STATES:
                    yield f"ALTER TABLE {name} {_TRIGGER_STATES[part.state]} TRIGGER {quote_ident(part.name)}"
            case PolicyDesc():
                kind = "POLICY"
                yield self._policy(owner, part)
            case StatisticsDesc():
                yield statistics_definition(self._context, owner, part)
                return
            case _:
                yield self._column(owner, part)
                return
        if part.comment and not isinstance(owner, TypeDesc):
            yield f"COMMENT ON {kind} {quote_ident(part.name)} ON {name} IS {quote_literal(part.comment)}"

    def _column(self, owner: TableDesc | TypeDesc, column: ColumnDesc) -> str:
        type_name = qualified_type(self._catalog, ArgumentDesc("", column.type_oid, column.domain_id))
        definition = f"{quote_ident(column.name)} {type_name}"
        if isinstance(owner, TypeDesc):
            return f"ALTER TYPE {self._name(owner.id)} ADD ATTRIBUTE {definition}"
        if column.generated:
            definition += (
                f" GENERATED ALWAYS AS ({definition_sql(self._context, column.generated, owner)}) STORED"
            )
        return f"ALTER TABLE {self._name(owner.id)} ADD COLUMN {definition}"

    def _policy(self, table: TableDesc, policy: PolicyDesc) -> str:
        roles = [
            "PUBLIC" if role_id == PUBLIC else quote_ident(role_name(self._catalog, role_id))
            for role_id in policy.role_ids
        ]
        kind = "PERMISSIVE" if policy.permissive else "RESTRICTIVE"
        sql = f"CREATE POLICY {quote_ident(policy.name)} ON {self._name(table.id)} AS {kind}"
        sql += f" FOR {policy.command} TO {', '.join(roles)}"
        for clause, condition in (("USING", policy.using), ("WITH CHECK", policy.check)):
            if condition is not None:
                sql += f" {clause} ({definition_sql(self._context, condition, table)})"
        return sql

    def _publication_member(self, publication: PublicationDesc, member: PublishedTable) -> str:
        table = table_of(self._catalog, member.table_id)
        sql = f"ALTER PUBLICATION {quote_ident(publication.name)} ADD TABLE ONLY {self._name(table.id)}"
        if member.columns:
            sql += (
                f" ({', '.join(quote_ident(table.column_at(position).name) for position in member.columns)})"
            )
        if member.row_filter is not None:
            sql += f" WHERE ({definition_sql(self._context, member.row_filter, table)})"
        return sql
