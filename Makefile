# Every command of the project. A fresh machine needs Python 3.14 or newer and make, nothing else.

VENV := .venv
BIN  := $(VENV)/bin

# Candidates for the interpreter of .venv; `make setup PYTHON=/path/to/python` names one.
PYTHON ?= python$(shell cat .python-version) python3 python3.15 python

# One scenario for each failure in docs/explain/guarantees.md that needs no server.
DEMO_SCENARIOS := commit-fails crash-before-publish broker-hung crash-before-settle \
  consumer-before-commit consumer-after-commit twice-in-parallel poison ten-relays \
  ends-connection frozen-relay frozen-with-lock slow-consumer sigterm

# `make setup PINS=` installs the latest releases instead.
PINS ?= requirements/pins.txt
PINNED = $(PINS:%=--constraint %)
PIP    = $(BIN)/python -m pip --disable-pip-version-check --quiet install --no-compile $(PINNED)
# uv does not read pip's configuration, so pip takes over where only a mirror is reachable.
install = $(BIN)/uv pip install --quiet --python $(BIN)/python $(PINNED) $(PINS:%=--build-constraint %) $1 || $(PIP) $1
CREATED := $(VENV)/.created
UV   := $(VENV)/.installed-uv
DEMO := $(VENV)/.installed-demo
DEV  := $(VENV)/.installed-dev
BUILT := $(VENV)/.installed-source
PARSER := $(VENV)/.installed-parser
SITE := $(VENV)/.installed-docs
HOOKS := $(VENV)/.installed-hooks
PEERS := $(VENV)/.installed-peers
PLACES := $(VENV)/.installed-places
FUZZ := $(VENV)/fuzz/.installed

FUZZ_SECONDS ?= 20

# Many images set it. The tests start hundreds of processes, and each would compile the package anew.
unexport PYTHONDONTWRITEBYTECODE

# Most tests wait for a server, so there are more workers than cores.
WORKERS ?= 4
CRASH_WORKERS ?= $(WORKERS)
SERVERS  = $(BIN)/python tests/support/servers.py
PYTEST   = $(SERVERS) $(BIN)/pytest
PARALLEL = -n $(WORKERS) --dist worksteal
# A test that freezes while it holds the GIL gets no signal, and would keep the whole run waiting.
FROZEN   = -o faulthandler_timeout=600 -o faulthandler_exit_on_timeout=true

# `make core` records what it passes, and `make rest` runs all else, so no test is in neither.
CORE_TESTS = $$(grep '^tests/' tests/core.txt)
PASSED    := build/check
SKIP_CORE  = $(if $(AFTER_CORE),--progress=$(PASSED)/$@)

# ONLY names a part. For `make soak`, any other value selects tests by name (pytest -k).
SOAK_PARTS   := static sweep tests lab month
SQLITES      := sqlite-oldest sqlite-newest
MATRIX_PARTS := cases latest $(SQLITES) lowest rabbitmq3 windows fuzz
SOAK   := $(if $(ONLY),$(or $(filter $(SOAK_PARTS),$(ONLY)),matching),static lab-sweep month tests)
MATRIX := $(or $(patsubst sqlite,$(SQLITES),$(ONLY)),$(MATRIX_PARTS))

# What has passed in the last run with this ONLY; RESUME=1 does not run it again.
PROGRESS = build/$(TIER)/$(or $(subst $() $(),-,$(ONLY)),all)
RECORD   = --progress="$(PROGRESS)/$@"
RESTART  = $(if $(filter 1,$(RESUME)),,rm -rf "$(PROGRESS)";) mkdir -p "$(PROGRESS)"
RERUN    = RERUN="make $(TIER)$(if $(ONLY), ONLY='$(ONLY)') RESUME=1"
TIER     = $(firstword $(subst -, ,$@))

.DEFAULT_GOAL := help
.PHONY: help demo example setup pins fmt lint mypy types imports servers core-servers example-servers collect core newest unit crash docs site test check rest soak matrix coverage dist workflows hooks bench clean

help: ## Show this list
	@awk 'BEGIN {FS = ":.*## "} /^[a-z]+:.*## / {printf "  make %-10s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

demo: $(DEMO) ## Kill and freeze the processes of a small shop, with and without Postroom
	@$(BIN)/postroom lab --seconds 5 $(addprefix --only=,$(DEMO_SCENARIOS) storm naive)

example: ## Run examples/two_services on real servers until Ctrl-C; ARGS='--seconds 60' stops it
	@$(MAKE) --no-print-directory --jobs 2 $(DEV) example-servers
	@exec $(BIN)/python -m tests.deployment $(ARGS)

setup: $(DEV) $(BUILT) $(PARSER) ## Set up .venv with everything that working on Postroom needs

# One resolution for all groups, platforms and Pythons; `.` keeps the extras from being looked up on PyPI.
GROUPS := installer dev source places peers docs hooks fuzz windows
pins: $(UV) ## Pin the latest release of every library in requirements/pins.txt
	echo . | $(BIN)/uv pip compile - --quiet --upgrade --universal $(GROUPS:%=--group %) --no-annotate \
	  --no-emit-package postroom --custom-compile-command "make pins" --output-file requirements/pins.txt

fmt: $(DEV) ## Format the code and fix what can be fixed
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

lint: $(DEV) ## Check style and format
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .

mypy: $(DEV) ## Check the types of the source
	$(BIN)/mypy

types: mypy ## Check types: mypy on the source, and mypy and pyright on the public API
	$(BIN)/pyright

imports: $(DEV) ## Check who imports whom
	$(BIN)/lint-imports --no-cache

servers: ## Install the servers that the tests start (Debian, as root)
	@.ci/servers

core-servers:
	@.ci/servers core

example-servers:
	@.ci/servers example

# Compiles the tests and what they import once; otherwise all workers do that at the same time.
# Importing the modules is enough, so the options match no test.
collect: $(DEV)
	@[ -d tests/web/__pycache__ ] || $(BIN)/pytest --collect-only -o python_functions=none -o python_classes=None >/dev/null || true

core: $(DEV) core-servers ## Run the tests that tests/core.txt lists
	@rm -rf $(PASSED)
	@POSTROOM_TEST_CORE=true $(PYTEST) $(PARALLEL) $(FROZEN) --progress=$(PASSED)/core \
	  -m "not soak and not other_server" $(CORE_TESTS)

# In one process, because it runs beside `unit`, and each worker would compile and collect the tests.
newest: ## Run the core's and the contracts' tests that need no server on the newest Python
	@POSTROOM_TEST_CORE=true .ci/variant newest-python -m "not soak and not server" \
	  $(CORE_TESTS) tests/operations/contracts

unit: $(DEV) servers $(BUILT) $(PARSER) ## Run the tests of `make check` that kill no processes
	$(PYTEST) $(PARALLEL) $(FROZEN) $(SKIP_CORE) -m "not soak and not crash"

# Each worker collects every file that it is given, so `crash` names only those with its marker.
crash: $(DEV) servers $(BUILT) ## Run the tests of `make check` that kill processes at exact points
	$(PYTEST) -n $(CRASH_WORKERS) --dist loadgroup $(SKIP_CORE) -m "not soak and crash" $$(grep -rl --include='test_*.py' 'mark\.crash' tests | sort)

docs: $(DEV) servers $(BUILT) site ## Build and check the pages, and run their programs and commands
	$(PYTEST) $(PARALLEL) -m "" $(patsubst %,tests/docs/test_%.py,pages_and_links performance_tables docs guides examples saga_shop web_guides) \
	  tests/observe/test_incident.py \
	  $(addprefix tests/integrations/test_django.py::,test_guide_from_an_empty_folder test_example)

site: $(SITE) ## Build the manual into build/site; a broken link or reference is an error
	$(BIN)/zensical build --strict --clean

test: ## Run the static checks, the core's tests and a crash run on PostgreSQL and RabbitMQ
	@$(MAKE) --no-print-directory --jobs 2 $(DEV) core-servers
	@BESIDE="lint mypy imports" .ci/steps core

check: test ## Run `make test`, and then all other deterministic tests: what CI runs
	@$(MAKE) --no-print-directory rest

# The crash tests mostly wait, so they run beside the others, in one process.
rest: ## Run the tests of `make check` that the last `make test` has not passed
	@$(MAKE) --no-print-directory --jobs 2 $(DEV) servers
	@$(MAKE) --no-print-directory --jobs 2 $(BUILT) $(PARSER)
	@mkdir -p $(PASSED) && cd $(PASSED) && touch core && cp core unit && cp core crash
	@AFTER_CORE=1 CRASH_WORKERS=0 BESIDE="crash newest" $(SERVERS) .ci/steps collect unit

soak: $(DEV) servers $(BUILT) $(PARSER) $(PLACES) ## Run the long and random tests; ONLY=kafka selects, RESUME=1 continues
	@if [ -n "$(filter $(MATRIX_PARTS),$(ONLY))" ]; then echo "Run: make matrix ONLY=$(ONLY)" >&2; exit 2; fi
	@$(RESTART)
	@$(RERUN) $(SERVERS) .ci/steps $(addprefix soak-,$(SOAK))

soak-static: types site

# The lab checks recovery times, so its tests run one at a time.
SOAK_LAB   = $(BIN)/pytest $(RECORD) -m "soak and lab" tests/system
SOAK_TESTS = $(BIN)/pytest $(RECORD) -n $(WORKERS) --dist loadgroup

soak-sweep:
	@$(BIN)/pytest $(RECORD) -m background -n 2 tests/sweep

soak-lab:
	@$(SOAK_LAB) -m "lab and not matrix"

# The low-priority sweep uses the CPU time that the lab leaves; `soak-tests` would leave it none.
soak-lab-sweep:
	@$(RERUN) BESIDE=soak-sweep .ci/steps soak-lab

# A month needs both cores, so one runs at a time.
soak-month:
	@$(BIN)/pytest $(RECORD) --capture=no -m "month and not matrix" tests/deployment

other-programs:
	@.ci/apicurio
	@.ci/debezium
	@.ci/spring-amqp
	@.ci/node-packages tests/interop/nestjs
	@.ci/node-packages tests/operations/contracts/asyncapi-parser

soak-tests: other-programs
	@$(SOAK_TESTS) -m "soak and not matrix and not lab and not month and not background"

# pytest exits with 5 if it selects no test.
soak-matching: other-programs
	@$(SOAK_LAB) -k "$(ONLY)"; codes=$$?; \
	$(SOAK_TESTS) -m "soak and not lab and not month" -k "$(ONLY)"; \
	case $$codes$$? in \
	  55) echo "No soak test matches ONLY=$(ONLY). Name a server, such as kafka, or a part: $(SOAK_PARTS)."; false;; \
	  [05][05]) ;; \
	  *) false;; \
	esac

matrix: $(DEV) servers ## Test the cases that the soak leaves out, other versions of the libraries, SQLite and RabbitMQ, Windows, and fuzz; ONLY=lowest selects
	@if [ -n "$(filter-out $(MATRIX_PARTS),$(MATRIX))" ]; then echo "No part '$(ONLY)'. Name sqlite, or one of: $(MATRIX_PARTS)." >&2; exit 2; fi
	@$(RESTART)
	@$(RERUN) .ci/steps $(addprefix matrix-,$(MATRIX))

matrix-cases: other-programs $(BUILT) $(PARSER) $(PLACES)
	$(SERVERS) $(SOAK_TESTS) -m "matrix and not lab and not month"
	$(SERVERS) $(BIN)/pytest $(RECORD) -m "matrix and (lab or month)"

matrix-latest: matrix-%:
	POSTROOM_TEST_NEWEST=true .ci/variant $* $(RECORD) $(PARALLEL) -m "not soak and not crash"

# Django itself needs SQLite 3.37.
matrix-sqlite-oldest matrix-sqlite-newest: matrix-%:
	POSTROOM_TEST_CORE=true .ci/variant $* $(RECORD) $(PARALLEL) -m "not soak and not server" -k "not django" \
	  $(CORE_TESTS) tests/brokers/sqlite tests/operations tests/tasks tests/compat/test_data.py

matrix-lowest: matrix-%:
	.ci/variant $* $(RECORD) $(PARALLEL) -m "not soak and not crash and not slow"

matrix-rabbitmq3: $(BUILT)
	.ci/variant rabbitmq3 $(RECORD) -n $(WORKERS) --dist loadgroup -m "not lab and not month" -k "rabbitmq and not uvloop"

# The other tests' conftest.py needs POSIX.
matrix-windows:
	$(SERVERS) .ci/wine -m pytest -p tests.support.progress $(RECORD) -m soak --noconftest tests/system/windows

matrix-fuzz: $(FUZZ)
	$(BIN)/python -m tests.fuzz.run $(RECORD) --atheris $(dir $(FUZZ)) --seconds $(FUZZ_SECONDS) $(FUZZ_TARGETS)

# Tests fail the target, but not before the report is printed.
coverage: $(DEV) servers $(BUILT) $(PARSER) ## Measure line and branch coverage per package; TESTS=tests/codecs selects
	@rm -rf build/coverage && mkdir -p build/coverage
	@export COVERAGE_FILE=$(CURDIR)/build/coverage/data; \
	$(PYTEST) $(PARALLEL) -m "not soak and not crash" --cov --cov-report=html --cov-report=json $(TESTS); \
	tests=$$?; $(BIN)/python .ci/coverage_by_package.py build/coverage/report.json && exit $$tests

dist: $(DEMO) ## Build the wheel and the sdist into dist/, and run the README's example from each
	rm -rf dist
	$(BIN)/hatchling build
	$(BIN)/python .ci/dist.py

ACTIONLINT := $(or $(shell command -v actionlint),$(VENV)/actionlint/bin/actionlint)

workflows: $(ACTIONLINT) ## Check the GitHub workflows with actionlint
	$(ACTIONLINT)

hooks: $(HOOKS) ## Install the git hooks of .pre-commit-config.yaml
	$(BIN)/pre-commit install

bench: $(PEERS) ## Race a consumer and a relay against their peers; ARGS='tasks --rounds 5' selects other suites
	@.ci/servers bench
	$(BIN)/python -m bench $(ARGS)

clean: ## Remove .venv, caches and what runs left behind
	rm -rf $(VENV) build dist .cache .pytest_cache .mypy_cache .ruff_cache .import_linter_cache .hypothesis .coverage*
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

$(CREATED): .python-version
	@python=$$(.ci/python $(PYTHON)) && echo "Making $(VENV) with $$python ($$("$$python" --version))" && \
	  "$$python" -m venv --clear $(VENV)
	@touch $@

$(UV): $(CREATED) $(PINS) pyproject.toml
	$(PIP) --group installer
	@touch $@

$(DEMO) $(DEV) $(SITE): $(VENV)/.installed-%: $(UV)
	$(call install,--editable . --group $*)
	@touch $@

$(PEERS) $(HOOKS) $(PLACES): $(VENV)/.installed-%: $(DEV)
	$(call install,--group $*)
	@touch $@

$(PLACES): | servers

# Without headers the rest of the setup is usable, and the next run tries again. Optimizing
# would triple the build time.
$(BUILT): $(DEV)
	@if CFLAGS="-O0 -g0" $(PIP) --group source >$@.log 2>&1; then touch $@; else \
	  echo "Could not build mysqlclient and Qpid Proton (see $@.log), which some tests need." >&2; \
	  echo "They need a compiler, pkg-config and the headers of Python and MariaDB: make servers setup" >&2; \
	  [ "$${CI:-}" != true ] || { tail -n 20 $@.log >&2; exit 1; }; \
	fi

$(PARSER): .ci/tsql_parser.py | $(DEV)
	$(BIN)/python $<
	@touch $@

$(VENV)/actionlint/bin/actionlint: | $(CREATED)
	@command -v micromamba >/dev/null || { echo "Install actionlint, or micromamba, which fetches it." >&2; exit 1; }
	micromamba create --quiet --yes --prefix $(abspath $(VENV))/actionlint --override-channels -c conda-forge actionlint

$(FUZZ): $(UV)
	@$(BIN)/python -c 'import sys; sys.exit(sys.version_info >= (3, 15) and "atheris has no build for this Python: make clean setup PYTHON=python3.14")'
	$(PIP) --upgrade --target $(@D) --group fuzz
	@touch $@
