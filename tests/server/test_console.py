"""Browser tests of a real cluster's web console and of the simulator's timeline page, using Chromium."""

import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import psycopg
import pytest
from click.testing import CliRunner
from selenium import webdriver
from selenium.webdriver import ActionChains, Keys
from selenium.webdriver.support.wait import WebDriverWait

from txndb.sim.cli import command as sim
from txndb.tools.localcluster import LocalCluster, wait_replicated

pytestmark = [pytest.mark.process, pytest.mark.slow]
POINTED_TIME = "return document.querySelector('.chart time').innerText"
HTML_INJECTION = "<img src=x onerror=alert(1)>"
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


def wait_for_text(browser, *texts):
    """Wait until the page shows all `texts` without being reloaded, and check that no HTML was injected."""
    text = "return document.body?.innerText ?? ''"
    WebDriverWait(browser, 60, 0.05).until(
        lambda _: all(one in browser.execute_script(text) for one in texts), texts
    )
    assert not browser.find_elements("css selector", "img")


def press(browser, *keys):
    ActionChains(browser).send_keys(*keys).perform()


def check_activity_pages(browser, cluster, home):
    with psycopg.connect(cluster.nodes[0].url, autocommit=True) as conn, ThreadPoolExecutor() as pool:
        conn.execute(f'CREATE TABLE "{HTML_INJECTION}" (k text PRIMARY KEY)')
        conn.execute(f"ALTER TABLE \"{HTML_INJECTION}\" SPLIT AT VALUES ('{HTML_INJECTION}')")
        conn.execute(f"EXPLAIN (ANALYZE, TRACE) INSERT INTO \"{HTML_INJECTION}\" VALUES (''), ('z')")
        press(browser, Keys.TAB, Keys.TAB, Keys.ENTER)
        wait_for_text(browser, f"{HTML_INJECTION}\tdefaultdb.public")
        browser.execute_script("document.querySelector('td a').click()")
        wait_for_text(
            browser, f"Ranges of defaultdb.public.{HTML_INJECTION} (2)", f"_pkey/{HTML_INJECTION}", "1, 2, 3"
        )
        with psycopg.connect(cluster.nodes[1].url, application_name=HTML_INJECTION) as holder:
            holder.execute(f'DELETE FROM "{HTML_INJECTION}"')
            pool.submit(conn.execute, f"DELETE FROM \"{HTML_INJECTION}\" WHERE k = 'z'")
            browser.get(home + "sessions")
            wait_for_text(browser, f"{holder.info.backend_pid}\tidle in transaction", HTML_INJECTION)
    browser.get(home + "statements")
    browser.execute_script(
        "[...document.querySelectorAll('summary')].find(one => one.innerText.startsWith('DELETE')).focus()"
    )
    press(browser, Keys.ENTER)
    wait_for_text(browser, "Scan")
    browser.execute_script("return refresh()")
    assert browser.execute_script("return document.activeElement.parentElement.open")
    for page, text in (
        ("traces", "Prepare log round"),
        ("jobs", "No job has ended"),
        ("logs", "elections won"),
        ("memory", "Largest consumers"),
        ("contention", "Recent lock waits and aborts"),
        ("copies", "No query has asked for one"),
    ):
        browser.get(home + page)
        wait_for_text(browser, text)
    with psycopg.connect(cluster.nodes[1].url, autocommit=True, options="-c txndb.columnar=on") as conn:
        conn.execute(f'SELECT count(*) FROM "{HTML_INJECTION}"')
    wait_for_text(browser, f"{HTML_INJECTION} defaultdb.public\t{cluster.nodes[1].info.node}\tready", "100%")


def test_console_shows_cluster_activity_and_the_loss_of_two_nodes(browser, tmp_path):
    with LocalCluster(tmp_path, 3) as cluster:
        wait_replicated(cluster.nodes)
        home = f"http://{cluster.nodes[0].info.http}/"
        browser.get(home)
        browser.find_element("id", "live").click()  # A refresh would replace the chart under the pointer.
        wait_for_text(browser, "3 of 3", cluster.nodes[2].info.rpc)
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
        browser.find_element("id", "live").click()
        browser.get(home)
        check_activity_pages(browser, cluster, home)
        assert browser.get_log("browser") == []
        with pytest.raises(HTTPError, match="403") as refused:
            urlopen(Request(home, headers={"Host": "elsewhere.example"}))
        refused.value.close()
        browser.get(home + "ranges")
        for node in cluster.nodes[1:]:
            node.kill()
        wait_for_text(browser, "not serving", "1, 2 (down), 3 (down)")
        with pytest.raises(HTTPError, match="503") as refused:
            urlopen(home + "healthz")
        refused.value.close()


def test_statements_are_found_after_a_restart_and_typing_survives_the_refresh(browser, tmp_path):
    with LocalCluster(tmp_path, 1) as cluster:
        (node,) = cluster.nodes
        with psycopg.connect(node.url, autocommit=True) as conn:
            conn.execute(f'SELECT 1 AS "{HTML_INJECTION}"')
            conn.execute("SELECT 1 AS unrelated")
        node.stop()
        Path(node.info.data, "history", "charts-3600s.0").write_bytes(b"damaged")
        cluster.restart(node)
        browser.get(f"http://{node.info.http}/statements?window=7d")
        wait_for_text(browser, "unrelated")
        browser.execute_script("document.getElementById('search').focus()")
        press(browser, HTML_INJECTION.upper()[1:], Keys.HOME)
        browser.execute_script("return refresh()")
        press(browser, "<", Keys.ENTER)
        wait_for_text(browser, "Statements of all nodes (1)", HTML_INJECTION)
        assert "window=7d" in browser.current_url and "search=%3CIMG" in browser.current_url
        assert "unreadable page charts-3600s.0" in node.log_path.read_text()
        browser.get(
            "about:blank"
        )  # The page would go on refreshing, and leave errors in the shared browser's log.


@pytest.fixture(scope="module")
def node_with_long_names(tmp_path_factory):
    with LocalCluster(tmp_path_factory.mktemp("names"), 1) as cluster:
        (node,) = cluster.nodes
        role, schema, table = (letter * 63 for letter in "omw")
        with psycopg.connect(node.url, autocommit=True) as conn:
            conn.execute(f"CREATE ROLE {role} SUPERUSER LOGIN; CREATE SCHEMA {schema}")
            conn.execute(f"CREATE TABLE {schema}.{table} (k int PRIMARY KEY)")
            conn.execute(f"ALTER TABLE {schema}.{table} SPLIT AT VALUES (1)")
        with psycopg.connect(node.url, user=role, application_name="a" * 63):
            yield node


@pytest.fixture
def open_page(browser, node_with_long_names):
    """Return a function that opens a page of the console."""
    yield lambda page: browser.get(f"http://{node_with_long_names.info.http}/{page}")
    browser.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})
    browser.get("about:blank")


@pytest.mark.parametrize(
    ("width", "page", "column"),
    [
        (1280, "ranges", "applied"),
        (1280, "tables", "size"),
        (1280, "sessions", "last statement"),
        (420, "ranges", "state"),
        (420, "tables", "state"),
    ],
)
def test_long_names_leave_the_other_columns_in_view(browser, open_page, width, page, column):
    metrics = {"width": width, "height": 900, "deviceScaleFactor": 1, "mobile": False}
    browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)
    open_page(page)
    wait_for_text(browser, "o" * 63 if page == "sessions" else "w" * 63)
    right_edge = """
        const head = [...document.querySelectorAll("th")].findLast((one) => one.textContent === arguments[0]);
        const text = new Range();
        text.selectNodeContents(head);
        return text.getBoundingClientRect().right;
    """
    assert browser.execute_script(right_edge, column) < width - 24


def test_page_says_when_it_is_paused_and_keeps_the_focus_when_it_is_not(browser, open_page):
    def is_refreshed():
        return browser.execute_script(
            "const old = document.querySelector('h1'); return refresh().then(() => !old.isConnected)"
        )

    open_page("tables")
    browser.execute_script("document.querySelector('td a').focus()")
    assert is_refreshed() and browser.switch_to.active_element.text == "w" * 63
    browser.execute_script("getSelection().selectAllChildren(document.querySelector('h1'))")
    wait_for_text(browser, "Paused, because text is selected")
    assert not is_refreshed()
    browser.execute_script("getSelection().empty()")
    browser.find_element("id", "live").click()
    browser.find_element("id", "sort-rows").click()
    wait_for_text(browser, "Paused, because auto-refresh is off")
    assert "sort=rows" in browser.current_url and not is_refreshed()
    browser.find_element("id", "live").click()
    assert not browser.find_element("id", "paused").is_displayed()
    open_page("statements")
    browser.execute_script("document.getElementById('search').focus()")
    assert is_refreshed() and browser.switch_to.active_element.get_attribute("id") == "search"


def test_simulator_timeline_renders(browser, tmp_path):
    arguments = ["--seed=3", "--seconds=3", "--nodes=3", "--workload=bank", "--faults=crash"]
    assert CliRunner().invoke(sim, [*arguments, "--trace", str(tmp_path / "run.html")]).exit_code == 0
    browser.get((tmp_path / "run.html").as_uri())
    wait_for_text(browser, "election", "Story")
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
    wait_for_text(browser, "Sent to n", "Steps")
    assert browser.find_elements("css selector", "#lanes .round")
    assert [line for line in browser.get_log("browser") if line["source"] == "javascript"] == []
