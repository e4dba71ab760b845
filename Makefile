# Two commands do everything on a machine that has Python >= 3.11 and make:
#   make demo    a three-node cluster that loses its leader under load
#   make test    the quick tests, which take under three minutes on two idle cores
SHELL := /bin/bash
# The system's Python is preferred if it can serve. Distributions build it with profile-guided optimization, and it then
# runs txndb faster than a default build from source, such as pyenv's.
PYTHONS := /usr/bin/python3 python3 python3.14 python3.13 python3.12 python3.11 python3.15
first_python_before = $(shell for python in $(PYTHONS); do \
	$$python -c 'import ensurepip, sys; sys.exit(not (3, 11) <= sys.version_info < ($(1), $(2)))' 2>/dev/null \
	&& echo $$python && break; done)
# Python 3.15 is the last resort, because it has only the SQLite engine, and cannot run the tests of RocksDB.
PYTHON ?= $(or $(call first_python_before,3,15),$(call first_python_before,4,0),python3)
VENV := .venv
BIN := $(VENV)/bin
STAMP := $(VENV)/.installed
INSTALL := $(BIN)/python -m pip install --quiet --disable-pip-version-check -c constraints.txt
SEED ?= 1
MINUTES ?= 10
EXAMPLES ?= 2000
ROWS ?= 100000
DEMO_ARGS ?=
SIM_ARGS ?=
SOAK_ARGS ?=
CANARY_ARGS ?=
FUZZ_ARGS ?=
LEDGER_ARGS ?=
# These paths narrow `make test-slow` and `make frozen`, and this number chooses a share for `make test-long`.
TESTS ?=
SHARE ?=
# A third worker pays off on two cores only for tests that mostly wait for real processes.
WORKERS ?= 2
PYTEST_ARGS ?=
RUN_ARGS = -n $(WORKERS) --dist worksteal --durations=10 $(PYTEST_ARGS)
# With STRICT_SKIPS=1, as in the gate, an unexpected skip fails the run.
# With RECORDS=changed, as in the gate, the tests also compare PostgreSQL's changed records with a server.
PYTEST := $(BIN)/python -m pytest $(if $(STRICT_SKIPS),--strict-skips) $(if $(RECORDS),--postgres=$(RECORDS))
# Collecting the whole suite takes each worker ten seconds, so a target with few tests names their files.
files_marked = $(shell grep -rlE --include='test_*.py' 'mark\.$(1)\b' tests | sort)
# The suite starts many processes: without bytecode each spends a second of processor time on compiling what it imports.
export PYTHONDONTWRITEBYTECODE :=

.PHONY: demo docs test test-slow test-long test-aged test-alone test-all test-records release-check records frozen sqlalchemy-2.0 duckdb-1.5.6 duckdb-2.0.1 lowest-versions check lint golden sim soak canaries fuzz busy bench ledger clean venv
venv: $(STAMP)

$(BIN)/pip:
	$(PYTHON) -m venv $(VENV)

# Compiling all development tools would take most of the time, and Python compiles a module when it is first used.
$(STAMP): pyproject.toml constraints.txt txndb/releases/versions.py | $(BIN)/pip
	$(INSTALL) --no-compile -e '.[dev]'
	touch $@ $(BIN)/txndb

# The demo needs txndb and its dependencies, but none of the tools for development.
$(BIN)/txndb: pyproject.toml constraints.txt txndb/releases/versions.py | $(BIN)/pip
	$(INSTALL) -e .

demo: $(BIN)/txndb
	$(BIN)/txndb demo $(DEMO_ARGS)

docs: $(STAMP)
	$(BIN)/mkdocs build --strict

test: $(STAMP)
	$(PYTEST) --tier quick $(RUN_ARGS)

test-slow: $(STAMP)
	$(PYTEST) --tier slow -m 'not alone' $(RUN_ARGS) $(TESTS)

# These tests load the machine, so no other worker runs beside them.
test-alone: $(STAMP)
	$(PYTEST) -m alone $(RUN_ARGS) -n 0 $(call files_marked,alone)

# The longest of these tests takes a minute on a fast machine.
test-long: $(STAMP)
	$(PYTEST) --tier long $(if $(SHARE),--share $(SHARE)) --timeout 600 -o faulthandler_timeout=630 \
		$(RUN_ARGS) $(call files_marked,long)

test-all: test test-slow test-alone

# `--aged` does not reach the nodes that run in processes of their own.
test-aged: $(STAMP)
	$(PYTEST) --aged tests/sql --tier quick -m 'not process' $(RUN_ARGS)

test-records: $(STAMP)
	$(PYTEST) -m recorded --postgres=check $(RUN_ARGS)

# This runs what `.ci/run` leaves out.
release-check: $(STAMP)
	$(MAKE) -k test-long test-records fuzz sim EXAMPLES=30 FUZZ_ARGS="--hypothesis-seed=1 -n 2 --dist worksteal" \
		SIM_ARGS="--seeds 31-100 --seconds 4 --jobs 2"

# Records that the run has not rewritten belong to no test any more.
records: $(STAMP)
	touch $(VENV)/.recording
	$(PYTEST) -q -p no:randomly -m recorded --postgres=record
	find tests/recorded -type f ! -newer $(VENV)/.recording -delete

frozen: $(STAMP)
	$(PYTEST) -q --freeze $(TESTS)

check: lint
	$(PYTEST) -q -p no:randomly tests/tidy

lint: docs
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy
	PYTHONPATH=. $(BIN)/lint-imports --config importlinter.toml

sqlalchemy-2.0: $(STAMP)
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --upgrade --no-deps --target $(VENV)/$@ SQLAlchemy==2.0.30
	PYTHONPATH=$(VENV)/$@ $(PYTEST) -q tests/client/test_sqlalchemy.py

duckdb-1.5.6 duckdb-2.0.1: $(STAMP)
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --upgrade --no-deps --target $(VENV)/$@ $(subst -,==,$@)
	PYTHONPATH=$(VENV)/$@ $(PYTEST) -q tests/fuzz/test_duckdb_passes.py tests/fuzz/test_columnar.py \
		tests/cluster/columnar/test_duckdb.py

# Each dependency gets the lowest version that pyproject.toml allows. Those versions need Python 3.11.
LOWEST := $(VENV)/lowest-versions
UV := $(VENV)/uv/bin/uv --quiet
LOWEST_TESTS := tests/client/test_arrow_results.py tests/client/test_dataframes.py tests/client/test_numpy.py \
	tests/client/test_sqlalchemy.py tests/cron/test_schedule_syntax.py tests/security/test_certificates_and_hba.py \
	tests/server/test_transport.py tests/shell/test_commands.py tests/shell/test_screen.py tests/storage/test_engine.py \
	tests/security/test_tokens.py tests/server/test_traces.py tests/test_dependencies.py tests/testing/test_example.py \
	tests/sql/types/test_ciphers.py::test_changed_message_is_refused_or_has_the_same_text \
	tests/client/test_dask.py::test_frames_show_the_tables_as_they_were_at_the_call \
	tests/sql/parse/test_grammar.py::test_grammar_has_only_the_expected_shift_reduce_conflicts \
	tests/backup/test_cloud.py::test_each_store_lists_reads_and_deletes_files_and_reports_a_refused_one
lowest-versions: $(STAMP)
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --upgrade --target $(VENV)/uv uv
	$(UV) venv --clear --python 3.11 $(LOWEST)
	$(UV) pip install --python $(LOWEST) --resolution lowest-direct --only-binary :all: -r pyproject.toml \
		$(addprefix --extra ,columns dask opentelemetry psycopg s3 sqlalchemy sqlite)
	$(UV) pip install --python $(LOWEST) --no-deps -e .
	$(UV) pip install --python $(LOWEST) hypothesis pytest pytest-timeout
	$(LOWEST)/bin/python -m pytest -q -W ignore::DeprecationWarning $(LOWEST_TESTS)

golden: $(STAMP)
	TXNDB_REWRITE_GOLDEN=1 $(PYTEST) -q -p no:randomly tests -m golden

sim: $(STAMP)
	$(BIN)/txndb sim --seed $(SEED) $(SIM_ARGS)

soak: $(STAMP)
	$(BIN)/python -m txndb.sim.soak --minutes $(MINUTES) $(SOAK_ARGS)

canaries: $(STAMP)
	$(BIN)/python -m txndb.sim.canaries $(CANARY_ARGS)

fuzz: $(STAMP)
	TXNDB_FUZZ_EXAMPLES=$(EXAMPLES) $(PYTEST) -q --timeout $$((600 + 10 * $(EXAMPLES))) \
		-o faulthandler_timeout=$$((630 + 10 * $(EXAMPLES))) -m fuzz $(FUZZ_ARGS) $(call files_marked,fuzz)

busy: $(STAMP)
	TXNDB_BUSY_ROWS=$(ROWS) $(PYTEST) -q -p no:randomly --timeout $$((600 + $(ROWS) / 50)) \
		-o faulthandler_timeout=$$((630 + $(ROWS) / 50)) --durations=0 tests/server/test_busy_machine.py

# The packages generate TPC-H's data and the sentence embeddings.
bench: $(STAMP)
	$(INSTALL) duckdb-extension-tpch==1.5.5 huggingface_hub onnxruntime 'tokenizers<1'
	$(BIN)/python bench/report.py

ledger: $(STAMP)
	$(BIN)/python bench/ledger.py $(LEDGER_ARGS)

clean:
	rm -rf $(VENV) .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis build site *.egg-info
