"""Creates the domains that belong to an extension, such as `earth`."""

from __future__ import annotations

from msgspec.structs import replace

from txndb.sql.catalog.descriptors import ExtensionDesc
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.derived_types.domains import create_domain
from txndb.sql.ddl.objects.extensions import create_extension
from txndb.sql.ddl.objects.types import find_type_named
from txndb.sql.functions.extensions import EXTENSIONS
from txndb.sql.parse import ast
from txndb.sql.parse.parser import parse_one
from txndb.sql.types.text.strings import quote_ident


async def create_extension_with_domains(c: DdlContext, node: ast.CreateExtension) -> str:
    before = c.catalog
    tag = await create_extension(c, node)
    for _, made in c.changes_since(before):
        assert isinstance(made, ExtensionDesc)
        for statement in EXTENSIONS[made.name].domains:
            domain = parse_one(statement.format(quote_ident(c.catalog.descriptors[made.schema_id].name)))
            assert isinstance(domain, ast.CreateDomain)
            await create_domain(c, domain)
            c.apply([replace(find_type_named(c, domain.name), extension=made.name)])
    return tag
