"""pg_extension, pg_init_privs, and the views of the available extensions."""

from __future__ import annotations

from collections.abc import Iterator

from txndb.sql.catalog.descriptors import PG_CATALOG_OID, PUBLIC, ROOT_ROLE_ID, ExtensionDesc, TableDesc
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.functions.extensions import EXTENSIONS, PLPGSQL
from txndb.sql.system.relations import Row, View, catalog_oid
from txndb.sql.system.roles import acl_texts


def extension_oid(found: ExtensionDesc) -> int:
    """Return an extension's oid. plpgsql has a fixed one, by which pg_dump knows that every database has it."""
    return PLPGSQL.id if found.name == PLPGSQL.name else found.id


def member_namespace(view: View, extension: str) -> int:
    """Return the oid of the schema that holds the built-in objects of `extension`.

    This is pg_catalog if `extension` is empty or is not installed in the current database.
    """
    found = view.catalog.extension(view.info.database_id, extension) if extension else None
    return found.schema_id if found else PG_CATALOG_OID


def pg_extension(view: View) -> Iterator[Row]:
    for found in view.catalog.extensions(view.info.database_id):
        available = EXTENSIONS[found.name]
        members = [view.catalog.by_id(member_id) for member_id in found.member_ids]
        dumped_ids = [member.id for member in members if member and member.name in available.dumped_relations]
        yield {
            "oid": extension_oid(found),
            "extname": found.name,
            "extowner": found.owner_id,
            "extnamespace": found.schema_id,
            "extrelocatable": available.is_relocatable,
            "extversion": found.version,
            "extconfig": dumped_ids or None,
            "extcondition": [""] * len(dumped_ids) or None,
        }


def pg_init_privs(view: View) -> Iterator[Row]:
    for extension in view.catalog.extensions(view.info.database_id):
        for member_id, acl in zip(extension.member_ids, extension.initial_acls, strict=True):
            member = view.catalog.by_id(member_id)
            if member is not None and acl is not None:
                yield {
                    "objoid": member_id,
                    "classoid": catalog_oid(member.KIND.system_catalog),
                    "objsubid": 0,
                    "privtype": "e",
                    "initprivs": acl_texts(
                        view, acl, ROOT_ROLE_ID if isinstance(member, TableDesc) else PUBLIC
                    ),
                }


def available_extensions(context: CatalogContext | View) -> list[tuple[str, str, str]]:
    """Return the rows of pg_available_extensions(): name, default version and comment."""
    return [(one.name, one.versions[-1], one.comment) for one in EXTENSIONS.values()]


def _installed_version(view: View, name: str) -> str | None:
    found = view.catalog.extension(view.info.database_id, name)
    return found.version if found else None


def pg_available_extensions(view: View) -> Iterator[Row]:
    for name, version, comment in available_extensions(view):
        installed = _installed_version(view, name)
        yield {"name": name, "default_version": version, "installed_version": installed, "comment": comment}


def pg_available_extension_versions(view: View) -> Iterator[Row]:
    for one in EXTENSIONS.values():
        for version in one.versions:
            yield {
                "name": one.name,
                "version": version,
                "installed": version == _installed_version(view, one.name),
                "superuser": True,
                "trusted": one.trusted,
                "relocatable": one.is_relocatable,
                "schema": None if one.is_relocatable else "pg_catalog",
                "requires": list(one.requires) or None,
                "comment": one.comment,
            }
