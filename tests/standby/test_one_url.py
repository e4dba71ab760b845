"""One URL names both sites, and `target_session_attrs` tells them apart, in libpq and in our drivers."""

import asyncio

import psycopg
import pytest

import txndb.client as driver
from tests.support.standby import DEMOTE, PROMOTE
from txndb import aio
from txndb.tools.localcluster import LocalCluster

pytestmark = pytest.mark.slow

PORT = "SELECT inet_server_port()"


def port_through(module, url):
    async def ask():
        async with await aio.connect(url) as connection:
            return (await (await connection.execute(PORT)).fetchone())[0]

    if module is aio:
        return asyncio.run(ask())
    with module.connect(url) as connection:
        return connection.execute(PORT).fetchone()[0]


@pytest.mark.process
def test_clients_find_the_wanted_site_before_and_after_a_switch(tmp_path):
    first_site, second_site = (LocalCluster(tmp_path / name, 1, ["--store=memory"]) for name in ("a", "b"))
    with first_site, second_site:
        first, second = (
            psycopg.connect(site.nodes[0].url, autocommit=True) for site in (first_site, second_site)
        )
        with first, second:
            ports = first.info.port, second.info.port

            def url_for(wanted, order=ports):
                hosts = ",".join(f"127.0.0.1:{port}" for port in order)
                return f"postgresql://root@{hosts}/defaultdb?target_session_attrs={wanted}"

            assert port_through(driver, url_for("prefer-standby")) == ports[0]
            second.execute(DEMOTE)
            assert second.info.parameter_status("in_hot_standby") == "on"
            sites = {"read-write": 0, "primary": 0, "read-only": 1, "standby": 1, "prefer-standby": 1}
            for module in (psycopg, driver, aio):
                for order in (ports, ports[::-1]):
                    assert port_through(module, url_for("any", order)) == order[0]
                    for wanted, site in sites.items():
                        assert port_through(module, url_for(wanted, order)) == ports[site], (module, wanted)

            with driver.connect(url_for("read-write"), autocommit=True) as writer:
                first.execute(DEMOTE)
                second.execute(PROMOTE)
                with pytest.raises(driver.DatabaseError) as raised:
                    writer.execute("CREATE TABLE t (k int)")
                assert raised.value.sqlstate == "25006"
                writer.execute("CREATE TABLE t (k int)")
            assert second.execute("TABLE t").fetchall() == []
            assert second.info.parameter_status("in_hot_standby") == "off"
