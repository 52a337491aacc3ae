# Everything a developer runs. `make help` lists it.
SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DELETE_ON_ERROR:
MAKEFLAGS += --no-builtin-rules
.DEFAULT_GOAL := help

PYTHON ?= python3
PYTHON312 ?= python3.12
BIN := .venv/bin
# Most tests wait for others more than they compute: three processes for two cores, and one file's tests in one of them.
TEST_PROCESSES ?= $(shell echo $$(( ($$(nproc) * 3 + 1) / 2 )))
# Of wall clock, in the long part.
SIMULATED_MINUTES ?= 6
ROOMS := proto raftlog service sdk txn
OURS := $(ROOMS) tests examples benchmarks
# Without it `python -m` would put this folder first on the path, and each room would be importable under two names.
export PYTHONSAFEPATH := 1
export PIP_DISABLE_PIP_VERSION_CHECK := 1
# The tests start hundreds of programs: without it each would compile all of TallyMQ anew, which takes longer than it.
export PYTHONDONTWRITEBYTECODE :=

.PHONY: help setup constraints demo demo-cluster bank test check format lint imports types stubs verify-stubs long simulate \
	mutants chaos fuzz bench bench-compare hot-path mysqlclient python312 clean FORCE

help: ## This list
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | while IFS=$$'\t' read -r name what; do \
		printf '  make %-14s %s\n' "$$name" "$$what"; done

# The development install is a farm of links, one for each file: made anew when a file comes or goes, and only then.
build/rooms.txt: FORCE
	@mkdir -p build
	@new=$@.$$$$; find $(ROOMS) -type f -not -path '*/__pycache__/*' | LC_ALL=C sort > $$new; \
	cmp -s $$new $@ && rm $$new || mv $$new $@

.venv/bin/pip:
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null \
		|| { echo "TallyMQ needs Python 3.11 or newer; say which: make PYTHON=python3.11 ..." >&2; exit 1; }
	@$(PYTHON) -c 'import ensurepip, venv' 2>/dev/null || { echo "$(PYTHON) comes without its module venv here:" \
		"install it (Debian, Ubuntu: apt-get install python3-venv), then run make again." >&2; exit 1; }
	@$(PYTHON) -m venv .venv
	@$(BIN)/pip install --quiet --upgrade pip  # The one that comes with Python 3.11 takes twice as long over the rest.

# A dependency that comes as source is built as it expects: with its own folder on the path, and alike by every pip.
# Twice quiet: the build has a warning about build/ for whoever installs by hand. Errors are shown.
INSTALL := PYTHONSAFEPATH= $(BIN)/pip install -qq --use-pep517 --constraint constraints.txt \
	--config-settings editable_mode=strict --editable

.venv/installed: pyproject.toml constraints.txt build/rooms.txt | .venv/bin/pip
	@echo "Installing TallyMQ and its development tools into .venv: a minute or two, once"
	@$(INSTALL) '.[dev]' --no-compile  # Compiled when used: most of the tools' files never are.
	@touch $@

# Without the development tools, which take most of the time.
.venv/runs: pyproject.toml constraints.txt build/rooms.txt | .venv/bin/pip
	@echo "Installing TallyMQ into .venv: a minute, once"
	@$(INSTALL) '.[server]'
	@touch $@

constraints: .venv/installed ## Take the newest development tools, and write down which
	@$(BIN)/pip install --quiet --use-pep517 --upgrade --upgrade-strategy eager --editable '.[dev]' \
		--config-settings editable_mode=strict
	@{ sed -n '/^#/p' constraints.txt; $(BIN)/pip freeze --exclude-editable; } > build/constraints.txt
	@mv build/constraints.txt constraints.txt

setup: .venv/installed ## Make .venv with TallyMQ and the development tools

mysqlclient: .venv/installed ## Add mysqlclient to .venv for its tests (needs a C compiler and libmariadb-dev)
	@PYTHONSAFEPATH= $(BIN)/pip install -qq --constraint constraints.txt mysqlclient

# The environment imports TallyMQ from the development install's links, so it never goes stale.
python312: .venv/installed ## Create build/python312 for the tests that need Python 3.12 or newer (PYTHON312=path)
	@$(PYTHON312) -m venv --without-pip build/python312
	@PYTHONPATH='$(CURDIR)' $(BIN)/python -m tests.support.environments build/python312 --constraint constraints.txt \
		--extras aiosqlite,django,memory,sqlalchemy

demo: $(or $(wildcard .venv/installed),.venv/runs) ## The main job on one node: two SQLite banks, kill -9, the sum to the yuan
	@PYTHONPATH='$(CURDIR)/examples/bank' $(BIN)/python examples/bank/demo.py

# LONG=1: 20,000 transfers and at least 100 kills.
demo-cluster: .venv/installed ## The main job on three nodes, PostgreSQL and MariaDB (LONG=1: the long run)
	@PYTHONPATH='$(CURDIR)' $(BIN)/python -m tests.workloads.transfers $(if $(LONG),--long)

bank: .venv/installed ## Two banks that send each other money while all is killed (LONG=1: 100,000 transfers, 504 kills)
	@PYTHONPATH='$(CURDIR)' $(BIN)/python -m tests.workloads.two_banks $(if $(LONG),--long)

test: .venv/installed ## The tests, without the long ones (ARGS="-k name" chooses)
	@$(BIN)/python -m pytest -m 'not long' --dist loadfile --maxprocesses 4 -n $(TEST_PROCESSES) $(ARGS)

# With what each of them found, figures too, also when all is well. Clusters under faults want the machine for themselves;
# of the others two files run at a time. All three parts run, whatever the first ones found.
LONG_TESTS := $(BIN)/python -m pytest -m long -rA --durations 12
long: .venv/installed ## The long tests: real clusters, real databases, real faults (ARGS="-k name" chooses)
ifdef ARGS
	@$(LONG_TESTS) $(ARGS)
else
	@trap 'exit 130' INT; failed=; \
	$(LONG_TESTS) tests/cluster || failed+=' the clusters'; \
	$(LONG_TESTS) --ignore tests/cluster -n 2 --dist loadfile || failed+=' the other long tests'; \
	PYTHONPATH='$(CURDIR)' PYTHONHASHSEED=0 $(BIN)/python -m tests.simulator --first 0 \
		--minutes $(SIMULATED_MINUTES) --judge 4 || failed+=' the simulator'; \
	[ -z "$$failed" ] || { echo "Red:$$failed" >&2; exit 1; }
endif

# SEED=n replays one run exactly; MINUTES=m runs many seeds by wall clock, one process a core. JUDGE=n: the models of
# tests/linearizability judge each n-th history, too.
simulate: .venv/installed ## The cluster under virtual time (SEED=n or MINUTES=m); traces go to build/simulator/
	@PYTHONPATH='$(CURDIR)' PYTHONHASHSEED=0 $(BIN)/python -m tests.simulator \
		$(if $(SEED),--seed $(SEED),--minutes $(or $(MINUTES),1)) $(if $(JUDGE),--judge $(JUDGE)) $(ARGS)

# NEMESIS=kill,half or all; NODES=3 or 5; ARGS="--seed 7 --rate 300". Results in build/chaos.
chaos: .venv/installed ## Real nodes under real faults, as root (MINUTES=10 NEMESIS=all NODES=3)
	@PYTHONPATH='$(CURDIR)' $(BIN)/python -m tests.cluster.chaos --minutes $(or $(MINUTES),10) \
		--nemesis $(or $(NEMESIS),all) --nodes $(or $(NODES),3) $(ARGS)

# TARGETS="message entry" chooses; what is found lies in build/fuzz.
fuzz: .venv/installed ## Fuzz every decoder of what a peer, a client or a disk sends (EXECUTIONS=100000)
	@$(BIN)/python -c 'import atheris' 2>/dev/null \
		|| $(BIN)/pip install --quiet --editable '.[dev,fuzz]' --constraint constraints.txt \
			--config-settings editable_mode=strict
	@PYTHONPATH='$(CURDIR)' $(BIN)/python -m tests.fuzz $(TARGETS) --executions $(or $(EXECUTIONS),100000)

format: .venv/installed ## Format the code
	@$(BIN)/ruff format $(OURS)
	@$(BIN)/ruff check --fix $(OURS)

lint: .venv/installed
	@$(BIN)/ruff format --check $(OURS)
	@$(BIN)/ruff check $(OURS)

imports: .venv/installed
	@$(BIN)/lint-imports --no-cache

types: .venv/installed
	@$(BIN)/mypy

check: lint imports types verify-stubs test ## Format, lint, import contracts, types, stubs fresh, tests

# Generated code needs a runtime at least as new as its generator, so the stubs come from the protoc that matches the
# client's lower bounds of protobuf and grpcio. It lives outside .venv because it pins protobuf below 5.
PROTOC_VERSION := 1.62.3
PROTOC := build/protoc-$(PROTOC_VERSION)
$(PROTOC): | .venv/installed
	@PYTHONSAFEPATH= $(BIN)/pip install -qq --no-deps --target $@ grpcio-tools==$(PROTOC_VERSION)

# The virtual path tallymq/proto makes the stubs import each other as tallymq.proto.*; a file without a service has no
# use for the second pair of stubs.
define generate
	rm -rf build/stubs && mkdir -p build/stubs
	PATH="$(CURDIR)/$(BIN):$$PATH" PYTHONPATH=$(PROTOC) $(BIN)/python -m grpc_tools.protoc -Itallymq/proto=proto \
		--python_out=build/stubs --pyi_out=build/stubs --grpc_python_out=build/stubs \
		--mypy_grpc_out=quiet:build/stubs proto/*.proto
	for proto in proto/*.proto; do name=$$(basename "$$proto" .proto); \
		grep -q '^service ' "$$proto" || rm build/stubs/tallymq/proto/"$$name"_pb2_grpc.py*; done
endef

stubs: .venv/installed $(PROTOC) ## Make the stubs of proto/ anew
	@$(generate)
	@rm -f proto/*_pb2.py proto/*_pb2.pyi proto/*_pb2_grpc.py proto/*_pb2_grpc.pyi
	@cp build/stubs/tallymq/proto/* proto/

verify-stubs: .venv/installed $(PROTOC)
	@$(generate)
	@mkdir build/stubs/committed && cp proto/*_pb2* build/stubs/committed/
	@diff -r build/stubs/tallymq/proto build/stubs/committed >/dev/null \
		|| { echo "The stubs in proto/ are not what proto/*.proto says: run make stubs" >&2; exit 1; }

mutants: .venv/installed ## Let each deliberate bug in, one at a time: the tests must notice (ARGS="--only raft")
	@PYTHONPATH='$(CURDIR)' $(BIN)/python -m tests.mutants $(ARGS)

bench: .venv/installed ## The figures of this machine (ARGS="--seconds 10"); writes build/bench/
	@PYTHONPATH='$(CURDIR)' $(BIN)/python -m benchmarks $(ARGS)

# Calls, or instructions, however busy the machine is; ARGS="--functions 40" says whose, --profile where the time goes.
hot-path: .venv/installed ## What a frame costs on the hot path, beside what is saved (ARGS=--instructions, --save)
	@PYTHONPATH='$(CURDIR)' PYTHONHASHSEED=0 $(BIN)/python -m tests.hotpath $(ARGS)

bench-compare: .venv/installed ## Compare two runs: make bench-compare A=old.json B=new.json
	@PYTHONPATH='$(CURDIR)' $(BIN)/python -m benchmarks.compare '$(A)' '$(B)'

clean: ## Remove what make made
	rm -rf .venv build dist tallymq.egg-info .mypy_cache .pytest_cache .ruff_cache .hypothesis .import_linter_cache
	find $(OURS) -name __pycache__ -type d -prune -exec rm -rf {} +

FORCE:
