"""Unchanged web applications are explored through their frameworks' test clients, and get only a URL."""

import importlib
import re
import sys
from functools import partial

import httpx2
import pytest
from fastapi.testclient import TestClient

from tests.support.client.exploring import failure_of
from tests.support.client.pytest_run import run_pytest
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.slow

SCHEMA = "CREATE TABLE posts (id int PRIMARY KEY, likes int); INSERT INTO posts VALUES (1, 0)"


def with_flask(app, path):
    return SCHEMA, lambda: app.test_client().post(path)


def with_a_test_client_each(app, path):
    return SCHEMA, lambda: TestClient(app).post(path)


def with_one_test_client(app, path):
    def setup(conn):
        conn.execute(SCHEMA)
        with TestClient(app) as client:
            yield client

    return setup, lambda state: state.post(path)


def with_an_async_client(app, path):
    async def setup(conn):
        await conn.execute(SCHEMA)
        client = httpx2.AsyncClient(transport=httpx2.ASGITransport(app), base_url="http://test")
        async with app.router.lifespan_context(app), client:
            yield client

    async def visit(state):
        await state.post(path)

    return setup, visit


APPLICATIONS = {
    "flask, psycopg pool": ("flask_with_pool", "", with_flask),
    "flask, psycopg2 pool": ("flask_with_psycopg2", "", with_flask),
    "fastapi, sqlalchemy, psycopg": ("fastapi_with_sqlalchemy", "+psycopg", with_a_test_client_each),
    "fastapi, sqlalchemy, psycopg2": ("fastapi_with_sqlalchemy", "+psycopg2", with_one_test_client),
    "fastapi, sqlalchemy, asyncpg": ("fastapi_with_async_sqlalchemy", "+asyncpg", with_one_test_client),
    "fastapi, sqlalchemy, async psycopg": ("fastapi_with_async_sqlalchemy", "+psycopg", with_an_async_client),
    "fastapi, asyncpg pool": ("fastapi_with_asyncpg", "", with_an_async_client),
    "fastapi, async psycopg pool": ("fastapi_with_async_pool", "", with_one_test_client),
}


def every_like_counts(conn, outcomes):
    (likes,) = conn.execute("SELECT likes FROM posts").fetchone()
    assert len(outcomes.ok) <= likes <= len(outcomes.ok) + len(outcomes.unknown)


@pytest.fixture
def explorer_of(monkeypatch):
    """A function that imports an application with the cluster's URL, and returns a function that explores it."""

    def explore(app, use, locks, **options):
        setup, client = use(app, f"/like/{locks}")
        return world.explore(setup, [client] * 3, every_like_counts, **options)

    def prepare(name):
        module_name, driver, use = APPLICATIONS[name]
        monkeypatch.setenv("DATABASE_URL", world.postgres_url.replace("postgresql", f"postgresql{driver}"))
        module_name = f"tests.testing.applications.{module_name}"
        sys.modules.pop(module_name, None)
        return partial(explore, importlib.import_module(module_name).app, use)

    with SimulatedCluster(compatibility="postgres18") as world:
        yield prepare


@pytest.mark.parametrize(
    "name",
    APPLICATIONS,
)
def test_lost_update_is_found_with_its_lines_and_repeats_from_its_seed(explorer_of, name):
    explore = explorer_of(name)
    first = failure_of(explore, locks=0, operations=1, faults=[], shrink_runs=1)
    again = failure_of(explore, locks=0, operations=1, faults=[], shrink_runs=1, seeds=[first.seed])
    report = str(first)
    assert report.splitlines()[1:] == str(again).splitlines()[1:]
    assert "same seed" not in report
    assert re.search(r"ms( +\| client \d){2,3}\n", report)
    assert re.search(r"UPDATE posts SET likes ?= ?1\b", report) and "::" not in report
    assert re.search(rf"\n{APPLICATIONS[name][0]}.py:\d+: .*(execute|commit)\(", report)


@pytest.mark.long(reason="Other tests explore these applications, and corrected programs.")
@pytest.mark.parametrize("name", APPLICATIONS)
def test_corrected_application_passes_under_all_faults(explorer_of, name):
    passed = explorer_of(name)(locks=1, seeds=25)
    assert passed.ok and passed.failed and passed.unknown


DJANGO_WITH_ASYNC_CLIENTS = f"""
import django
import pytest
from django.conf import settings
from django.db import connection
from django.http import HttpResponse
from django.test import AsyncClient
from django.urls import path

from txndb.testing.errors import ExplorationError


def like(request):
    with connection.cursor() as cursor:
        cursor.execute("SELECT likes FROM posts")
        cursor.execute("UPDATE posts SET likes = %s + 1", cursor.fetchone())
    return HttpResponse()


urlpatterns = [path("like", like)]


async def visit():
    await AsyncClient().post("/like")


def test_it(txndb_world):
    settings.configure(DATABASES=dict(default=txndb_world.django_database), ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"])
    django.setup()

    def every_like_counts(conn):
        return conn.execute("SELECT likes FROM posts").fetchone() == (6,)

    with pytest.raises(ExplorationError, match="the invariant failed"):
        txndb_world.explore({SCHEMA!r}, [visit] * 2, every_like_counts, faults=[], seeds=5, shrink_runs=0)
"""


def test_lost_update_in_a_blocking_django_view_is_found_by_async_clients(tmp_path):
    output = run_pytest(tmp_path, "--txndb-seed=1", tests=DJANGO_WITH_ASYNC_CLIENTS)
    assert "1 passed" in output, output
