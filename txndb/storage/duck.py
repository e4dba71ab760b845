"""An embedded DuckDB, which holds a node's columnar copies of tables for analytical queries.

Nothing here is durable: the database has no write-ahead log, and its directory is emptied when it is opened. The
database has no threads, so a statement runs on the thread that calls it. For safety, it loads no extension and cannot
access files outside its directory (rule V6), and its optimizer runs only an allow-list of tested passes (rule V7).

Importing this module takes about half a second.
"""

from __future__ import annotations

import atexit
import gc
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import duckdb
import pyarrow as pa

from txndb.exceptions import ColumnarError, ColumnarMemoryError, ColumnarQueryError, ColumnarStoreError

BATCH_ROWS: Final = 65_536
BATCH_STRING_BYTES: Final = 8 * 1024 * 1024
"""A batch has so few rows that its strings cannot take more than this, because it is outside DuckDB's memory limit."""
_NODE_ERRORS: Final = (
    duckdb.IOException,
    duckdb.ConnectionException,
    duckdb.InterruptException,
    duckdb.CatalogException,
)
"""The errors that another node may not have with the same query. The last means that a copy was dropped."""
_RELATIONS_STREAM: Final = not duckdb.__version__.startswith("1.")
"""DuckDB 1 computes a relation with parameters in full. DuckDB 2 copies the rows of any other result once more."""
_INT128: Final = pa.binary(16)
_HUGEINT_EXTENSION: Final = {
    "ARROW:extension:name": "arrow.opaque",
    "ARROW:extension:metadata": '{"type_name": "hugeint", "vendor_name": "DuckDB"}',
}
"""Arrow has no 128-bit integers. DuckDB writes them as decimals, and reads the same bytes with this label."""
OPTIMIZER_PASSES: Final = frozenset(
    (
        "build_side_probe_side",
        "column_lifetime",
        "filter_pushdown",
        "in_clause",
        "join_filter_pushdown",
        "join_order",
        "top_n",
        "unused_columns",
    )
)
"""The allowed optimizer passes. Each speeds up queries, as `bench/queries/duckdb_passes.py` shows, and is tested by
`tests/fuzz/test_duckdb_passes.py`.
"""
DEFAULT_CONNECTION: Final = duckdb.default_connection()
"""The connection that DuckDB opens when it is imported. It is not used here, but it has threads."""
_NO_THREADS: Final = {"threads": 1} | ({} if duckdb.__version__.startswith("1.") else {"async_threads": 0})
"""DuckDB counts the calling thread. Since version 2 it has a second pool, for I/O."""
Statement = tuple[str, Mapping[str, Any]]

# On Python 3.14, DuckDB aborts the process at its exit if `gc.freeze` has kept the module from being finalized.
atexit.register(gc.unfreeze)


def stop_default_threads() -> None:
    """End the threads of the default connection. An embedded node must not, because its program may use them."""
    for name, value in _NO_THREADS.items():
        DEFAULT_CONNECTION.execute(f"SET {name} = {value}")


class DuckDatabase:
    """A DuckDB database in `directory`. With `in_memory`, the directory is optional, and is used only to spill data
    beyond `memory_bytes`.
    """

    def __init__(
        self, directory: Path | None, memory_bytes: int, spill_bytes: int, *, in_memory: bool
    ) -> None:
        self._directory = directory
        config: dict[str, Any] = {
            **_NO_THREADS,
            "memory_limit": f"{memory_bytes}B",
            "temp_directory": "" if directory is None else str(directory / "spill"),
            "max_temp_directory_size": f"{spill_bytes}B",
            "autoinstall_known_extensions": False,
            "autoload_known_extensions": False,
            "python_enable_replacements": False,
        }
        try:
            if directory is not None:
                shutil.rmtree(directory, ignore_errors=True)
                directory.mkdir(0o700)
            self._connection = duckdb.connect(config=config)
            self._attach(None if in_memory else directory)
            self._allow_passes(OPTIMIZER_PASSES)
            self._lock_configuration()
        except (duckdb.Error, OSError) as error:
            raise ColumnarStoreError(f"DuckDB cannot start: {error}") from error
        warm_up = self.connect()  # both libraries import more when they are first used
        warm_up.load({"given": pa.table({"a": [1]}).take([0])})
        warm_up.query(("SELECT $one FROM given", {"one": 1}), 1024)

    def _attach(self, directory: Path | None) -> None:
        execute = self._connection.execute
        if directory is None:
            execute("ATTACH ':memory:' AS copies (COMPRESS)")
        else:
            path = str(directory / "copies.duckdb").replace("'", "''")
            execute(f"ATTACH '{path}' AS copies (RECOVERY_MODE 'no_wal_writes', STORAGE_VERSION 'latest')")
        execute("PRAGMA disable_checkpoint_on_shutdown")

    def _allow_passes(self, allowed: frozenset[str]) -> None:
        """Disable every optimizer pass of this DuckDB version that is not in `allowed`."""
        passes = self._connection.execute("SELECT name FROM duckdb_optimizers()").fetchall()
        disabled = ",".join(name for (name,) in passes if name not in allowed)
        self._connection.execute(f"SET disabled_optimizers = '{disabled}'")

    def _lock_configuration(self) -> None:
        self._connection.execute("SET enable_external_access = false; SET lock_configuration = true")

    def connect(self) -> DuckConnection:
        """Return a new connection for one query or change. This does not block."""
        try:
            return DuckConnection(self._connection.cursor())
        except duckdb.Error as error:
            raise ColumnarStoreError(f"DuckDB has failed: {error}") from error

    def close(self) -> None:
        """Free the memory and delete the files."""
        self._connection.close()
        if self._directory is not None:
            shutil.rmtree(self._directory, ignore_errors=True)


class DuckConnection:
    """A DuckDB connection, which closes after one call of `query`, `write` or `checkpoint`.

    The `inputs` argument of a call maps names to Arrow tables, which SQL can then read under those names.
    """

    def __init__(self, cursor: duckdb.DuckDBPyConnection) -> None:
        self._cursor = cursor
        self._loaded: set[str] = set()
        self._reader: Any = None

    def interrupt(self) -> None:
        """End the running statement, from another thread. This has no effect on one that has not begun."""
        with suppress(duckdb.Error):
            self._cursor.interrupt()

    def write(self, statements: Sequence[Statement], inputs: Mapping[str, Any]) -> list[int]:
        """Run statements, and return how many rows each has changed."""
        try:
            with self._cursor as cursor:
                for name, table in inputs.items():
                    cursor.register(name, _with_hugeints(table))
                return [(cursor.execute(*statement).fetchone() or (0,))[0] for statement in statements]
        except duckdb.Error as error:
            raise ColumnarStoreError(f"DuckDB cannot write: {_first_line(error)}") from error

    def checkpoint(self) -> None:
        """Run DuckDB's CHECKPOINT, which compresses new rows and frees the space of deleted ones.

        It is silently skipped if DuckDB refuses because a running query may still read the old rows.
        """
        try:
            with self._cursor as cursor, suppress(duckdb.TransactionException):
                cursor.execute("CHECKPOINT copies")
        except duckdb.Error as error:
            raise ColumnarStoreError(f"DuckDB cannot write: {_first_line(error)}") from error

    def query(self, statement: Statement, bytes_max: int, string_bytes: int = 0) -> Any:
        """Run a query and return its result as an Arrow table. Raise `ColumnarError` if that exceeds `bytes_max`."""
        with _without_error_text(), self._cursor:
            self.begin(statement, string_bytes)
            result, _ = self.fetch(bytes_max + 1)
            if result.nbytes > bytes_max:
                raise ColumnarQueryError("the result is too large to hold in memory")
            return result

    def load(self, inputs: Mapping[str, Any]) -> None:
        """Append Arrow tables to the temporary tables of those names, which last until `close`.

        Unlike a stream, such a table can be scanned twice, spills, and has statistics for the join order. And DuckDB
        pushes no condition into Arrow, which compares NaN differently.
        """
        with _without_error_text():
            for name, table in inputs.items():
                self._cursor.register("arriving", _with_hugeints(table))
                start = f"INSERT INTO {name}" if name in self._loaded else f"CREATE TEMP TABLE {name} AS"
                self._cursor.execute(f"{start} FROM arriving")
                self._cursor.unregister("arriving")
                self._loaded.add(name)

    def begin(self, statement: Statement, string_bytes: int) -> None:
        """Start a query, whose result `fetch` returns in parts. Its strings are at most `string_bytes` long."""
        with _without_error_text():
            text, parameters = statement
            result = (
                self._cursor.sql(text, params=parameters)
                if _RELATIONS_STREAM
                else self._cursor.execute(text, parameters)
            )
            strings = sum(str(column[1]) in ("VARCHAR", "BLOB") for column in result.description)
            rows = BATCH_STRING_BYTES // max(1, strings * string_bytes)
            self._reader = result.to_arrow_reader(max(1, min(rows, BATCH_ROWS)))

    def fetch(self, size: int) -> tuple[Any, bool]:
        """Return the next `size` bytes or a little more of the result as an Arrow table, and whether it has ended."""
        batches = []
        with _without_error_text():
            for batch in self._reader:
                batches.append(batch)
                if (size := size - batch.nbytes) <= 0:
                    break
            return pa.Table.from_batches(batches, self._reader.schema), size > 0

    def close(self) -> None:
        """Drop the temporary tables, and any unread result."""
        self._reader = None
        with suppress(duckdb.Error):
            self._cursor.close()


def _with_hugeints(table: Any) -> Any:
    """Relabel the decimal columns of an Arrow table as HUGEINT, which is ten times as fast as a cast."""
    for at, field in enumerate(table.schema):
        if pa.types.is_decimal(field.type):
            chunks = [chunk.view(_INT128) for chunk in table.column(at).chunks]
            relabeled = pa.field(field.name, _INT128, metadata=_HUGEINT_EXTENSION)
            table = table.set_column(at, relabeled, pa.chunked_array(chunks, _INT128))
    return table


@contextmanager
def _without_error_text() -> Iterator[None]:
    """Convert the errors of a query. DuckDB's text is left out, because it may quote rows that the user may not see."""
    try:
        yield
    except (duckdb.FatalException, duckdb.InternalException) as error:
        raise ColumnarStoreError(
            f"DuckDB had a fatal error during a columnar query: {type(error).__name__}"
        ) from error
    except (duckdb.Error, pa.ArrowException, OSError) as error:
        # An error that comes after the first rows arrives through Arrow, as an OSError with DuckDB's text.
        if isinstance(error, duckdb.OutOfMemoryException) or str(error).startswith("Out of Memory Error"):
            raise ColumnarMemoryError("DuckDB needs more memory than query_memory_bytes") from error
        is_local = isinstance(error, _NODE_ERRORS) or str(error).startswith(("IO Error", "INTERRUPT Error"))
        kind = ColumnarError if is_local else ColumnarQueryError
        raise kind(f"the columnar query failed in DuckDB with {type(error).__name__}") from error


def _first_line(error: Exception) -> str:
    return str(error).partition("\n")[0]
