"""The program with which `tests.support.frozen` runs a script. It imports the code of release 0.22, and not today's."""

import base64
import importlib
import json
import sys


async def rows_after(cluster_version, script):
    harness = importlib.import_module("tests.support.sql.harness")
    aging = importlib.import_module("tests.support.sql.aging")
    keys = importlib.import_module("txndb.encoding.keys")
    database = harness.Database(cluster_version)
    session = await database.session()
    for step in script:
        command, *words = step.split()
        if command == "\\connect":
            options = {"txndb.compatibility": words[1]} if words[1:] else {}
            session = await database.kv.new_session("root", words[0], options)
        elif command == "\\next_id":
            await aging.advance_ids(database.kv, int(words[0]))
            database.services.ids = type(database.services.ids)(database.kv)
        else:
            outcome = await harness.outcome(session, step)
            assert not outcome.error, outcome
    await database.kv.drain()
    # The first span has the catalog's version, and the second its counters, descriptors and sequences.
    spans = [
        (keys.CATALOG_VERSION, keys.CATALOG_VERSION + b"\0"),
        (keys.CATALOG + b"\x02", keys.CATALOG + b"\x06"),
        (keys.TABLES, keys.KEY_MAX),
    ]
    return {
        base64.b64encode(key).decode(): base64.b64encode(value).decode()
        for span in spans
        async for page in database.kv.snapshot().scan(*span)
        for key, value in page
    }


if __name__ == "__main__":
    run_async = importlib.import_module("tests.support.sql.harness").run_async
    print(json.dumps(run_async(rows_after(**json.loads(sys.argv[1])))))
