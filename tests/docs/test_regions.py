"""The guide on regions runs as written on a simulated cluster, and its statements take the stated round trips."""

import re
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from tests.support.regions import RegionalCluster
from tests.support.waiting import do_nothing
from txndb.resources.limits import CATALOG_LEASE_US
from txndb.sim.machine.network import NetworkOptions

GUIDE = (Path(__file__).parents[2] / "docs/guides/regions.md").read_text("utf-8")
NAMING, MOVE, HOME_SCHEMA = re.findall(r"^```sql\n(.*?)^```", GUIDE, re.MULTILINE | re.DOTALL)
PYTHON_BLOCKS = re.findall(r"^```python\n(.*?)^```", GUIDE, re.MULTILINE | re.DOTALL)
DJANGO_PROGRAM = """
import importlib, pathlib, django
from django.conf import settings
from django.core.management import call_command
from django.db import transaction

database = dict(ENGINE="django.db.backends.postgresql", NAME="defaultdb", USER="root", HOST="127.0.0.1", PORT={port})
settings.configure(INSTALLED_APPS=["shop"], DATABASES=dict(default=database))
django.setup()
from shop.models import Customer, Order

call_command("makemigrations")
importlib.invalidate_caches()
call_command("migrate")
Order.objects.create(customer=Customer.objects.create(email="old@example.com"), cents=1)
pathlib.Path("shop/migrations/0002_homes.py").write_text({migration!r})
importlib.invalidate_caches()
call_command("migrate")
{usage}
"""
REGIONS = ("eu", "us", "ap")
"""Node 1 is in eu, node 2 in us, node 3 in ap, node 4 in eu, and so on."""
ONE_WAY_US = ((0, 35_000, 75_000), (35_000, 0, 55_000), (75_000, 55_000, 0))
L_MS, Q_MS = 150, 70
"""The guide's two round trips, for a client in ap and leaseholders in eu."""
LOCAL_MS = 30
"""An upper bound on the time that a statement or a short transaction spends within a region."""


@pytest.fixture(autouse=True)
def as_in_production(monkeypatch):
    monkeypatch.setattr("tests.support.cluster.lease_world.LEASE_US", CATALOG_LEASE_US)
    monkeypatch.setattr("txndb.cluster.housekeeping.garbage.GarbageCollector._collect_versions", do_nothing)


def start_cluster(nodes):
    world = LeaseWorld(
        started=nodes,
        machines=nodes,
        localities=[f"region={REGIONS[number % 3]}" for number in range(nodes)],
        network=NetworkOptions(regions_us=ONE_WAY_US),
    )
    world.at(1, "ALTER DATABASE defaultdb SET txndb.compatibility = postgres18")
    world.at(1, statements_of(NAMING)[0], *statements_of(HOME_SCHEMA))
    return world


def statements_of(block):
    return block.split(";")[:-1]


def duration_ms(world, session, *statements):
    async def timed():
        began_us = world.loop.now_us
        for sql in statements:
            await session.execute(sql)
        return (world.loop.now_us - began_us) / 1000

    return world.run(timed())


def formula_ms(formula):
    """Return the milliseconds of a formula such as `2 L + Q`."""
    terms = re.findall(r"(\d?) ?([LQ])\b", formula)
    return sum(int(factor or 1) * {"L": L_MS, "Q": Q_MS}[name] for factor, name in terms)


def test_transaction_with_a_foreign_key_takes_the_documented_round_trips():
    steps = dict(
        re.findall(r"^\| `([A-Z].*)` \| (.*) \|$", GUIDE.partition("without a locality\n")[2], re.MULTILINE)
    )
    total = re.search(r"foreign key takes (.*) at READ COMMITTED", GUIDE)[1]
    assert sum(map(formula_ms, steps.values())) == formula_ms(total) > 0
    world = start_cluster(3)
    world.at(1, "INSERT INTO users VALUES (3, 0)", "ALTER TABLE orders SPLIT AT VALUES (0)")
    world.wait(5)
    world.at(1, *steps)  # This makes node 1 the source of the sequence's values.
    session = world.connect(3)
    world.execute(session, *steps)
    world.wait(0.5)
    for sql, formula in steps.items():
        assert 0 <= duration_ms(world, session, sql) - formula_ms(formula) < LOCAL_MS, sql

    world.execute(session, *(sql for sql in steps if sql.startswith(("BEGIN", "INSERT"))))
    validating = re.search(r"validate\sthe\slock,\sand\stakes\s([^.]*)", GUIDE)[1].replace("\n", " ")
    assert 0 <= duration_ms(world, session, "COMMIT") - formula_ms(validating) < LOCAL_MS


@pytest.mark.slow
def test_django_shop_gets_homes_from_one_migration(tmp_path):
    pytest.importorskip("django")
    models, migration, usage = PYTHON_BLOCKS
    shop = tmp_path / "shop"
    (shop / "migrations").mkdir(parents=True)
    for name, text in {"__init__": "", "models": models, "migrations/__init__": ""}.items():
        (shop / f"{name}.py").write_text(text)
    with RegionalCluster(9, compatibility="postgres18") as cluster:
        admin = cluster.connect_in("eu")
        for sql in statements_of(NAMING):
            admin.execute(sql)
        program = DJANGO_PROGRAM.format(
            port=urlsplit(cluster.node_url(2)).port, migration=migration, usage=usage
        )
        done = subprocess.run([sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        homes = """SELECT email, order_count, c.txndb_region, o.txndb_region
            FROM shop_customer c JOIN shop_order o ON customer_id = c.id ORDER BY 1"""
        old = ("old@example.com", 0, "eu", "eu")
        assert admin.execute(homes).fetchall() == [("ada@example.com", 1, "us", "us"), old]
        admin.execute(MOVE)
        assert admin.execute(homes).fetchall() == [("ada@example.com", 1, "ap", "ap"), old]
