"""Helpers for the tests that replicate between PostgreSQL and a real node."""

import locale

import psycopg
import pytest
from click.testing import CliRunner

from tests.support.postgres.server import REFERENCE_VERSION
from txndb.migrate.cli import command

LEFTOVERS = """SELECT pubname FROM pg_publication
    UNION ALL SELECT slot_name FROM pg_replication_slots WHERE database = current_database()
    UNION ALL SELECT subname FROM pg_subscription, pg_database d WHERE d.oid = subdbid AND datname = current_database()
    UNION ALL SELECT relname FROM pg_class WHERE relreplident = 'f'"""

on_newest_postgres = pytest.mark.parametrize("peer_version", [REFERENCE_VERSION])
"""Runs a test that uses the fixture `peer_url` with one version instead of two."""


def sql(url, text):
    with psycopg.connect(url, autocommit=True) as conn:
        cursor = conn.execute(text)
        return cursor.fetchall() if cursor.description else None


def migrate(*arguments, exit_code=0):
    result = CliRunner().invoke(command, arguments, catch_exceptions=False)
    assert result.exit_code == exit_code, result.output
    return result.output


def require_locale(name):
    """Skip the running test if the machine lacks a locale."""
    previous = locale.setlocale(locale.LC_MONETARY)
    try:
        locale.setlocale(locale.LC_MONETARY, name)
    except locale.Error:
        pytest.skip(f"the locale {name} is not installed")
    locale.setlocale(locale.LC_MONETARY, previous)
