"""The console of a real cluster and the timeline of a simulated run, in Chromium."""

import json
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import psycopg
import pytest
import yaml
from click.testing import CliRunner
from selenium import webdriver
from selenium.webdriver import ActionChains, Keys
from selenium.webdriver.support.wait import WebDriverWait

from txndb.sim.cli import command as sim
from txndb.tools.localcluster import LocalCluster, wait_replicated

pytestmark = pytest.mark.process
POINTED_TIME = "return document.querySelector('.chart time').innerText"
HOSTILE = "<img src=x onerror=alert(1)>"
FILES = Path(__file__).parents[2] / "cluster"


@pytest.fixture(scope="module")
def browser():
    if not shutil.which("chromedriver"):
        pytest.skip("Chromium is not installed (Debian: chromium-driver)")
    options = webdriver.ChromeOptions()
    for option in ("--headless", "--no-sandbox", "--disable-dev-shm-usage", "--window-size=1100,900"):
        options.add_argument(option)
    options.add_argument("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")
    with webdriver.Chrome(options, webdriver.ChromeService(shutil.which("chromedriver"))) as driver:
        yield driver


def shows(browser, *texts):
    """Without a reload: the page keeps itself fresh."""
    text = "return document.body?.innerText ?? ''"
    WebDriverWait(browser, 60, 0.05).until(
        lambda _: all(one in browser.execute_script(text) for one in texts), texts
    )
    assert not browser.find_elements("css selector", "img")


def press(browser, *keys):
    ActionChains(browser).send_keys(*keys).perform()


def look_at_work(browser, cluster, home):
    with psycopg.connect(cluster.nodes[0].url, autocommit=True) as conn, ThreadPoolExecutor() as pool:
        conn.execute(f'CREATE TABLE "{HOSTILE}" (k text PRIMARY KEY)')
        conn.execute(f"ALTER TABLE \"{HOSTILE}\" SPLIT AT VALUES ('{HOSTILE}')")
        conn.execute(f"EXPLAIN (ANALYZE, TRACE) INSERT INTO \"{HOSTILE}\" VALUES (''), ('z')")
        press(browser, Keys.TAB, Keys.TAB, Keys.ENTER)
        shows(browser, f"{HOSTILE}\tdefaultdb.public")
        browser.execute_script("document.querySelector('td a').click()")
        shows(browser, f"Ranges of {HOSTILE} (2)", f"_pkey/{HOSTILE}", "1, 2, 3")
        with psycopg.connect(cluster.nodes[1].url, application_name=HOSTILE) as holder:
            holder.execute(f'DELETE FROM "{HOSTILE}"')
            pool.submit(conn.execute, f"DELETE FROM \"{HOSTILE}\" WHERE k = 'z'")
            browser.get(home + "sessions")
            shows(browser, f"{holder.info.backend_pid}\tidle in transaction", HOSTILE)
    browser.get(home + "statements")
    browser.execute_script(
        "[...document.querySelectorAll('summary')].find(one => one.innerText.startsWith('DELETE')).focus()"
    )
    press(browser, Keys.ENTER)
    shows(browser, "Scan")
    browser.execute_script("return refresh()")
    assert browser.execute_script("return document.activeElement.parentElement.open")
    for page, text in (
        ("traces", "Prepare log round"),
        ("jobs", "No job has ended"),
        ("logs", "elections won"),
        ("copies", "No query has asked for one"),
    ):
        browser.get(home + page)
        shows(browser, text)
    with psycopg.connect(cluster.nodes[1].url, autocommit=True, options="-c txndb.columnar=on") as conn:
        conn.execute(f'SELECT count(*) FROM "{HOSTILE}"')
    shows(browser, f"{HOSTILE}\t{cluster.nodes[1].info.node}\tready", "100%")


def test_an_operator_looks_around_and_loses_two_nodes(browser, tmp_path):
    with LocalCluster(tmp_path, 3) as cluster:
        wait_replicated(cluster.nodes)
        home = f"http://{cluster.nodes[0].info.http}/"
        browser.get(home)
        browser.find_element("id", "live").click()  # A refresh would replace the chart under the pointer.
        shows(browser, "3 of 3", cluster.nodes[2].info.rpc)
        colours = set()
        for scheme in ("dark", "light"):
            browser.execute_cdp_cmd(
                "Emulation.setEmulatedMedia",
                {"features": [{"name": "prefers-color-scheme", "value": scheme}]},
            )
            colours.add(browser.execute_script("return getComputedStyle(document.body).backgroundColor"))
        assert len(colours) == 2
        ActionChains(browser).move_to_element(browser.find_element("css selector", ".plot")).perform()
        assert re.fullmatch(r"\d\d:\d\d:\d\d", browser.execute_script(POINTED_TIME))
        browser.get(home)
        look_at_work(browser, cluster, home)
        assert browser.get_log("browser") == []
        with pytest.raises(HTTPError, match="403") as refused:
            urlopen(Request(home, headers={"Host": "elsewhere.example"}))
        refused.value.close()
        browser.get(home + "ranges")
        for node in cluster.nodes[1:]:
            node.kill()
        shows(browser, "not serving", "1, 2 (down), 3 (down)")
        with pytest.raises(HTTPError, match="503") as refused:
            urlopen(home + "healthz")
        refused.value.close()


def test_a_simulated_run_is_drawn_and_stays_the_same_run(browser, tmp_path):
    asked = [
        "--seed",
        "3",
        "--seconds",
        "3",
        "--nodes",
        "3",
        "--workload",
        "bank",
        "--faults",
        "crash",
        "--json",
    ]
    runs = [
        CliRunner().invoke(sim, [*asked, *more]) for more in ((), ("--trace", str(tmp_path / "run.html")))
    ]
    assert len({json.loads(run.output)["trace_hash"] for run in runs}) == 1
    browser.get((tmp_path / "run.html").as_uri())
    shows(browser, "election", "Story")
    assert [one.text for one in browser.find_elements("css selector", "#lanes .name")] == [
        "run",
        "n1",
        "n2",
        "n3",
    ]
    assert browser.find_elements("css selector", "#lanes .fault.down")
    browser.find_element("id", "only").click()
    write = (
        "return run.statements.find(one => one.text == 'COMMIT' && one.steps.some(s => s[1] == 'log round'))"
    )
    number = browser.execute_script(write)["number"]
    browser.find_element("css selector", f"#listed [data-number='{number}']").click()
    shows(browser, "Sent to n", "Steps")
    assert browser.find_elements("css selector", "#lanes .round")
    assert [line for line in browser.get_log("browser") if line["source"] == "javascript"] == []


def test_alerts_and_dashboard_name_metrics_that_there_are(tmp_path):
    (group,) = yaml.safe_load((FILES / "monitoring/alerts.yaml").read_text())["groups"]
    panels = json.loads((FILES / "monitoring/dashboard.json").read_text())["panels"]
    asked = " ".join(one["expr"] for one in (*group["rules"], *(panel["targets"][0] for panel in panels)))
    with (
        LocalCluster(tmp_path, 1) as cluster,
        urlopen(f"http://{cluster.nodes[0].info.http}/metrics") as page,
    ):
        assert set(re.findall(r"(?:txndb|process)_\w+", asked)) <= set(page.read().decode().split())
