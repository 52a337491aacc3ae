# Everything a developer runs. `make help` lists it.
# `make demo` and `make test` must work with the tools of macOS: bash 3.2, and make 3.81, which ignores .SHELLFLAGS.
SHELL := bash -euo pipefail
.DELETE_ON_ERROR:
MAKEFLAGS += --no-builtin-rules
.DEFAULT_GOAL := help

# A node needs rocksdict, which has no wheels for a later version, or for free-threaded builds.
PYTHON_VERSION := 3.14
# .venv gets the first of these that is supported. PYTHON=path chooses one.
PYTHONS := $(or $(PYTHON),python3 python$(PYTHON_VERSION))
BIN := .venv/bin
# Tests often wait, so two worker processes share a core. More would not pay, because each collects all tests.
# TEST_PROCESSES=n overrides their number.
TEST_WORKERS = $(or $(TEST_PROCESSES),$(shell echo $$(( 2 * $$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN) ))))
# `make long` runs the simulator's first seeds, so that its result does not depend on the machine's speed. A slow
# machine stops after so many real minutes.
SIMULATED_SEEDS ?= 4
SIMULATED_MINUTES ?= 0.5
PACKAGES := proto raftlog service sdk txn
OURS := $(PACKAGES) tests examples benchmarks docs/site packaging
# These tests only read the project's files, so they run with the linters.
CONVENTIONS := tests/test_tidy.py
# Without it `python -m` would put this folder first on the path, and each package would be importable under two names.
export PYTHONSAFEPATH := 1
export PIP_DISABLE_PIP_VERSION_CHECK := 1
# The tests start hundreds of programs. Without cached bytecode each of them would compile all of TallyMQ.
export PYTHONDONTWRITEBYTECODE :=
# The programs that .ci/provision installs.
export PATH := $(CURDIR)/build/actionlint/bin:$(CURDIR)/build/buf/bin:$(CURDIR)/build/rclone/bin:$(CURDIR)/build/packaging-tools/bin:$(PATH):/usr/local/go/bin

.PHONY: help setup constraints demo demo-cluster bank test check format lint imports types stubs verify-stubs long \
	simulate mutants chaos fuzz bench bench-compare hot-path mysqlclient clean FORCE soak long-tests \
	demo-console docs endurance long-faults long-simulator soak-tests soak-faults soak-mutants soak-fuzz soak-simulator \
	soak-chaos soak-product static-checks conventions catalogue \
	figures oldest-drivers agents

help: ## List the targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-14s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

# The development install has one link per source file, so it is rebuilt when a file is added or removed.
build/sources.txt: FORCE
	@mkdir -p build
	@new=$@.$$$$; find $(PACKAGES) -type f -not -path '*/__pycache__/*' | LC_ALL=C sort > $$new; \
	cmp -s $$new $@ && rm $$new || mv $$new $@

# A free-threaded build has a version such as 3.14t.
IS_SUPPORTED := -c 'import sys; sys.exit("%d.%d" % sys.version_info[:2] + sys.abiflags not in sys.argv)' \
	$(PYTHON_VERSION) 2>/dev/null
NEEDS_PYTHON := A TallyMQ node needs Python $(PYTHON_VERSION), not free-threaded.
CHECK_VENV := $(BIN)/python $(IS_SUPPORTED) \
	|| { echo "$(NEEDS_PYTHON) .venv has another Python: remove .venv, then run make again." >&2; exit 1; }

.venv/bin/pip:
	@problem="$(NEEDS_PYTHON) Tried: $(PYTHONS). Install one, or name it with: make PYTHON=/path/to/python ..."; \
	for python in $(PYTHONS); do \
		"$$python" $(IS_SUPPORTED) || continue; \
		"$$python" -c 'import ensurepip, venv' 2>/dev/null && exec "$$python" -m venv .venv; \
		problem="$$python lacks the venv module: install it (Debian, Ubuntu: apt-get install $${python##*/}-venv)."; \
	done; \
	echo "$$problem" >&2; exit 1

# Source distributions expect their own folder on the path; --use-pep517 makes every pip build them the same way.
# -qq hides a warning about build/ that only concerns manual installs. Errors are still shown.
INSTALL := PYTHONSAFEPATH= $(BIN)/pip install -qq --use-pep517 --constraint constraints.txt \
	--config-settings editable_mode=strict --editable

.venv/installed: pyproject.toml constraints.txt build/sources.txt | .venv/bin/pip
	@$(CHECK_VENV)
	@echo "Installing TallyMQ and its development tools into .venv (once; a minute or two)"
	@$(INSTALL) '.[dev]' --no-compile  # Compiled when used: most of the tools' files never are.
	@for link in $(wildcard build/python3*/lib/*/site-packages/__editable__.tallymq-*.pth); do \
		cp .venv/lib/*/site-packages/__editable__.tallymq-*.pth $$link; done
	@touch $@

# Without the development tools, which take most of the time.
.venv/runs: pyproject.toml constraints.txt build/sources.txt | .venv/bin/pip
	@$(CHECK_VENV)
	@echo "Installing TallyMQ into .venv (once; about a minute)"
	@$(INSTALL) '.[server]'
	@touch $@

constraints: .venv/installed ## Upgrade the development tools and pin their versions
	@$(BIN)/pip install --quiet --use-pep517 --upgrade --upgrade-strategy eager --editable '.[dev]' \
		--config-settings editable_mode=strict
	@{ sed -n '/^#/p' constraints.txt; $(BIN)/pip freeze --exclude-editable; } > build/constraints.txt
	@mv build/constraints.txt constraints.txt

setup: .venv/installed ## Make .venv with TallyMQ and the development tools

mysqlclient: .venv/installed ## Add mysqlclient to .venv for its tests (needs a C compiler and libmariadb-dev)
	@PYTHONSAFEPATH= $(BIN)/pip install -qq --constraint constraints.txt mysqlclient

oldest-drivers: build/oldest-drivers ## Install the oldest drivers that the extras allow (needs what mysqlclient needs)

# Only the drivers: their dependencies are those of .venv.
build/oldest-drivers: pyproject.toml tests/sdk/catalogue/oldest.py | .venv/installed
	@rm -rf $@
	@PYTHONSAFEPATH= $(BIN)/pip install -qq --no-deps --no-compile --target $@ \
		$$($(BIN)/python tests/sdk/catalogue/oldest.py)

agents: build/agents ## Install the tracing agents that the client is tested under

AGENTS := ddtrace==4.18.1 elastic-apm==6.26.3 newrelic==14.5.0 sentry-sdk==3.1.0
build/agents: Makefile constraints.txt | .venv/installed
	@rm -rf $@
	@PYTHONSAFEPATH= $(BIN)/pip install -qq --no-compile --constraint constraints.txt --target $@ $(AGENTS)

demo: $(or $(wildcard .venv/installed),.venv/runs) ## Transfers between two SQLite banks on one node, with kill -9
	@PYTHONPATH='$(CURDIR)/examples/bank' $(BIN)/python examples/bank/demo.py

demo-console: $(or $(wildcard .venv/installed),.venv/runs) ## The banks on three nodes with faults, to watch in the console
	@PYTHONPATH='$(CURDIR)/examples/bank' $(BIN)/python examples/bank/console_demo.py $(ARGS)

# LONG=1: 20,000 transfers and at least 100 kills.
demo-cluster: .venv/installed ## Transfers on three nodes, PostgreSQL and MariaDB (LONG=1: the long run)
	@PYTHONPATH='$(CURDIR)' $(BIN)/python -m tests.workloads.transfers $(if $(LONG),--long)

# LONG=1: 100,000 transfers and 504 kills.
bank: .venv/installed ## Two banks exchange money under kill -9 (LONG=1; MODE=outbox or relay; GO, JAVA or NODE=teller or clerk)
	@PYTHONPATH='$(CURDIR)' $(BIN)/python -m tests.workloads.two_banks $(if $(LONG),--long) $(if $(MODE),--mode $(MODE)) \
		$(if $(filter command line,$(origin GO)),--go $(GO)) $(if $(filter command line,$(origin JAVA)),--java $(JAVA)) \
		$(if $(filter command line,$(origin NODE)),--node $(NODE))

# With TEST_CPU_TIMES=path, each test file's CPU time is appended to that file.
RUN_PYTEST := -m pytest -p tests.support.cpu_times
PYTEST := $(BIN)/python $(RUN_PYTEST)
# Each file runs in one process, so that its tests share their servers.
IN_PARALLEL = --dist loadfile --no-loadscope-reorder --maxprocesses 6 -n $(TEST_WORKERS)
# Parallel tests keep their files in memory if 12 GiB are free there. On a shared disk, one test's writes can stall
# another's sync for seconds, and its node then gives up its leaderships. The fault tests always use the disk.
IN_MEMORY ?= $(shell findmnt -bnro AVAIL,OPTIONS /dev/shm 2>/dev/null \
	| awk 'END { if ($$1 > 12 * 2^30 && !/noexec/) print "TMPDIR=/dev/shm" }')

# Collects the tests once, in two halves, to cache their bytecode and that of their imports. Otherwise every worker of
# the first run would compile all of it. The run itself reports any errors.
COLLECT := $(PYTEST) --collect-only -p no:cacheprovider
.venv/compiled: | .venv/installed
	@{ $(COLLECT) tests/sdk tests/cli & $(COLLECT) --ignore tests/sdk --ignore tests/cli || true; wait; } >/dev/null 2>&1
	@touch $@

# A test that hangs fails after this time, with its stack. One that waits for cold builds can take ten minutes.
TIME_LIMIT := --timeout 1200
QUICK := -m 'not long and not soak' --quick --ignore $(CONVENTIONS)

test: .venv/installed .venv/compiled ## The quick tests (ARGS="-k name" selects)
	@$(IN_MEMORY) $(PYTEST) $(QUICK) $(TIME_LIMIT) $(IN_PARALLEL) $(ARGS)

# Runs `make PREFIX-PART` for every part, also after one has failed, and names the parts that failed.
define run_parts
	trap 'exit 130' INT; failed=; \
	for part in $(2); do TIMEFORMAT="$(1)-$$part took %0R s (CPU: %0U s user, %0S s system)"; \
		time $(MAKE) --no-print-directory $(1)-$$part || failed+=" $$part"; done; \
	[ -z "$$failed" ] || { echo "Failed:$$failed" >&2; exit 1; }
endef

long: .venv/installed ## The other tests of CI: real clusters, databases and faults (ARGS="-k name" or SHARD=0 selects)
ifdef ARGS
	@$(PYTEST) -m 'long and not soak' -rA $(ARGS)
else
	@$(call run_parts,long,tests faults simulator)
endif

long-tests: .venv/installed
	@$(IN_MEMORY) $(PYTEST) -m 'long and not soak and not alone' --durations 12 $(TIME_LIMIT) $(IN_PARALLEL) \
		$(if $(SHARD),--shard $(SHARD))

catalogue: .venv/installed ## Compare database programs with and without the client (ARGS="-k copy"; WITH=oldest or released)
	@$(PYTEST) --quiet -rN tests/sdk/catalogue/test_catalogue.py::test_$(or $(WITH),current) $(ARGS)

long-faults: .venv/installed
	@$(PYTEST) -m 'long and not soak and alone' $(TIME_LIMIT) -rA tests/cluster

long-simulator:
	@$(MAKE) --no-print-directory simulate MINUTES=$(SIMULATED_MINUTES) JUDGE=4 ARGS='--first 0 --seeds $(SIMULATED_SEEDS)'

soak: .venv/installed ## What CI only samples; takes hours (PARTS="tests faults mutants fuzz simulator chaos product mysql newest packaging hosts")
ifdef ARGS
	@$(PYTEST) -m soak -rA $(ARGS)
else
	@export TEST_CPU_TIMES='$(CURDIR)/build/cpu-times-soak.txt'; : > "$$TEST_CPU_TIMES"; \
	trap 'PYTHONPATH=. $(BIN)/python -m tests.support.cpu_times "$$TEST_CPU_TIMES"' EXIT; \
	$(call run_parts,soak,$(or $(PARTS),tests faults mutants fuzz simulator chaos product mysql newest packaging hosts))
endif

soak-tests: .venv/installed
	@$(IN_MEMORY) $(PYTEST) -m 'soak and not alone and not needs_mysql and not needs_newest and not needs_packaging' \
		--ignore tests/hosts --durations 12 $(IN_PARALLEL)

soak-faults: .venv/installed
	@$(PYTEST) -m 'soak and alone' -rA tests/cluster

# Another sample each week, or that of MUTANT_SEED=n.
soak-mutants:
	@$(MAKE) --no-print-directory mutants ARGS='--sample 70 $(if $(MUTANT_SEED),--seed $(MUTANT_SEED))'

build/mysql/bin/mysqld:
	@micromamba create -y -q -p '$(CURDIR)/build/mysql' -c conda-forge mysql-server=8.4

ALSO_ON_MYSQL := tests/sdk/databases/test_commits_by_user_code.py tests/sdk/inbox/test_hidden_rows.py

.PHONY: soak-mysql
soak-mysql: mysqlclient build/mysql/bin/mysqld
	@$(PYTEST) -m needs_mysql
	@TEST_ON_MYSQL=1 $(PYTEST) -m needs_mariadb $(ALSO_ON_MYSQL)

# Installs the releases of tests/newest/versions.toml, and runs a command on them.
ON_NEWEST = $(IN_MEMORY) PYTHONPATH='$(CURDIR)' $(BIN)/python -m tests.newest

.PHONY: soak-newest newest-marked newest-libraries newest-python
soak-newest: .venv/installed ## The libraries on the newest databases, and the client on Python 3.15 (ARGS="path -k name" selects)
ifdef ARGS
	@$(ON_NEWEST) $(PYTEST) $(ARGS)
else
	@$(call run_parts,newest,marked libraries python)
endif

newest-marked: .venv/installed
	@$(ON_NEWEST) $(PYTEST) -m needs_newest

# The tests of the ORMs and frameworks in Go, Java and Node.js. A bare MariaDb would also match the mark needs_mariadb.
newest-libraries: .venv/installed
	@$(ON_NEWEST) $(PYTEST) -k 'not [MariaDb and not -MariaDb and not [3.' \
		$(addprefix tests/clients/go/test_library.py::,test_on_three_nodes_and_each_database test_on_mysql) \
		tests/clients/java/test_library.py::test_the_situations_and_the_starter \
		$(addprefix tests/clients/node/test_package.py::,test_the_adapters_and_the_client test_a_slow_suite)

# The tests of Python's drivers and frameworks use the client in their own process, so pytest runs on that Python too.
# They include the guard's, which depends on CPython's structures and on sqlite3.
PYTEST_NEWEST = $(ON_NEWEST) build/python3-newest/bin/python $(RUN_PYTEST)
newest-python: .venv/installed
	@$(PYTEST_NEWEST) -m 'not soak' $(IN_PARALLEL) tests/sdk/databases tests/sdk/celery \
		tests/sdk/catalogue/test_catalogue.py::test_current
	@$(PYTEST_NEWEST) tests/examples/test_web_applications.py
	@TEST_ON_MYSQL=1 $(PYTEST_NEWEST) -m needs_mariadb $(ALSO_ON_MYSQL)

build/kubernetes/bin/kube-apiserver:
	@micromamba create -y -q -p '$(CURDIR)/build/kubernetes' -c conda-forge kubernetes-client kubernetes-server etcd

# The script writes this file last.
build/base-image/etc/pip.conf: tests/deployment/base_image.sh constraints.txt
	@hash debootstrap 2>/dev/null || .ci/apt-install debootstrap
	@rm -rf build/base-image
	@tests/deployment/base_image.sh build/base-image

# Needs root, on Debian.
.PHONY: soak-packaging
soak-packaging: .venv/installed build/kubernetes/bin/kube-apiserver
	@$(PYTEST) -m needs_packaging tests/deployment

# Needs root, on Debian. In one process, so that one emulator runs at a time. build/hosts keeps the guests' disks.
.PHONY: soak-hosts
soak-hosts: .venv/installed build/base-image/etc/pip.conf
soak-hosts: ## The unit, the image and the chart in an emulated Debian, as root (ARGS="-k name" selects)
	@hash qemu-system-x86_64 qemu-img mmdebstrap mke2fs buildah 2>/dev/null \
		|| .ci/apt-install qemu-system-x86 qemu-utils mmdebstrap e2fsprogs buildah
	@$(PYTEST) --verbose --durations 12 tests/hosts $(ARGS)

soak-fuzz:
	@$(MAKE) --no-print-directory fuzz EXECUTIONS=$(or $(EXECUTIONS),20000)

soak-simulator:
	@$(MAKE) --no-print-directory simulate MINUTES=$(or $(MINUTES),15) JUDGE=4

soak-chaos:
	@$(MAKE) --no-print-directory chaos MINUTES=$(or $(MINUTES),6)

# 13 faults are one of each kind.
soak-product:
	@$(MAKE) --no-print-directory chaos PROFILE=product MINUTES=$(or $(MINUTES),5) ARGS='--faults 13'

# SEED=n replays one run exactly; MINUTES=m runs many seeds, one process per core. JUDGE=n also checks every n-th
# history for linearizability.
simulate: .venv/installed ## The cluster under virtual time (SEED=n or MINUTES=m); traces go to build/simulator/
	@PYTHONPATH='$(CURDIR)' PYTHONHASHSEED=0 $(BIN)/python -m tests.simulator \
		$(if $(SEED),--seed $(SEED),--minutes $(or $(MINUTES),1)) $(if $(JUDGE),--judge $(JUDGE)) $(ARGS)

# NEMESIS=kill,half or all; NODES=3 or 5; ARGS="--seed 7 --rate 300". Results in build/chaos.
chaos: .venv/installed ## Real nodes under real faults, as root (MINUTES=10 NEMESIS=all; PROFILE=product: every feature)
	@PYTHONPATH='$(CURDIR)' $(BIN)/python -m tests.cluster.chaos --minutes $(or $(MINUTES),10) \
		--profile $(or $(PROFILE),engine) --nemesis $(or $(NEMESIS),all) --nodes $(or $(NODES),3) $(ARGS)

# ARGS=--judge only judges and plots the samples of the last run, also of an interrupted one. Results in build/endurance.
endurance: .venv/installed ## Steady load on real nodes; fails unless their resources level off (MINUTES=60)
	@PYTHONPATH='$(CURDIR)' $(BIN)/python -m tests.endurance --minutes $(or $(MINUTES),60) $(ARGS)

# TARGETS="message entry" selects; failing inputs are saved in build/fuzz.
fuzz: .venv/installed ## Fuzz the decoders of peer, client and disk bytes (EXECUTIONS=100000)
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
	@$(BIN)/lint-imports import-contracts.toml --no-cache

types: .venv/installed
	@$(BIN)/mypy

conventions: .venv/installed
	@$(PYTEST) --quiet $(CONVENTIONS)

static-checks: lint conventions imports types verify-stubs

check: static-checks test ## Format, lint, conventions, import contracts, types, stubs fresh, tests

# Generated code needs a runtime at least as new as its generator, so the stubs come from the protoc that matches the
# client's lower bounds of protobuf and grpcio. It lives outside .venv because it pins protobuf below 7.
PROTOC_VERSION := 1.75.1
PROTOC := build/protoc-$(PROTOC_VERSION)
$(PROTOC): | .venv/installed
	@PYTHONSAFEPATH= $(BIN)/pip install -qq --no-deps --target $@ grpcio-tools==$(PROTOC_VERSION)

# The stubs come from copies in the folder tallymq/proto. They therefore import each other as tallymq.proto.*, and do
# not collide with an application's own admin.proto in protobuf's registry. A file without a service has no use for the
# second pair of stubs.
define generate
	rm -rf build/stubs && mkdir -p build/stubs/source/tallymq/proto
	for proto in proto/*.proto; do \
		sed -E 's|^import "([a-z]+\.proto)"|import "tallymq/proto/\1"|' "$$proto" >build/stubs/source/tallymq/"$$proto"; done
	PATH="$(CURDIR)/$(BIN):$$PATH" PYTHONPATH=$(PROTOC) $(BIN)/python -m grpc_tools.protoc -Ibuild/stubs/source \
		--python_out=build/stubs --pyi_out=build/stubs --grpc_python_out=build/stubs \
		--mypy_grpc_out=quiet:build/stubs build/stubs/source/tallymq/proto/*.proto
	for proto in proto/*.proto; do name=$$(basename "$$proto" .proto); \
		grep -q '^service ' "$$proto" || rm build/stubs/tallymq/proto/"$$name"_pb2_grpc.py*; done
endef

stubs: .venv/installed $(PROTOC) ## Regenerate the stubs of proto/, and the generated files of clients/go
	@$(generate)
	@rm -f proto/*_pb2.py proto/*_pb2.pyi proto/*_pb2_grpc.py proto/*_pb2_grpc.pyi
	@cp build/stubs/tallymq/proto/* proto/
	@if command -v go >/dev/null; then PYTHON='$(CURDIR)/$(BIN)/python' clients/go/generate.sh; \
		else echo "Go is missing, so the generated files of clients/go were not updated" >&2; fi

verify-stubs: .venv/installed $(PROTOC)
	@$(generate)
	@mkdir build/stubs/committed && cp proto/*_pb2* build/stubs/committed/
	@diff -r build/stubs/tallymq/proto build/stubs/committed >/dev/null \
		|| { echo "The stubs in proto/ do not match proto/*.proto: run make stubs" >&2; exit 1; }

mutants: .venv/installed ## Check that the tests catch each deliberate bug (ARGS="--only raft" or "--sample 70")
	@PYTHONPATH='$(CURDIR)' $(BIN)/python -m tests.mutants $(ARGS)

docs: .venv/installed ## Build the manual into build/docs/html; a broken link fails
	@PYTHONPATH='$(CURDIR)' $(BIN)/python -m docs.site.stage
	@PYTHONPATH='$(CURDIR)' $(BIN)/python -m sphinx --quiet --fail-on-warning --fresh-env --conf-dir docs/site \
		--doctree-dir build/docs/doctrees build/docs/source build/docs/html
	@echo "Open build/docs/html/index.html"

.PHONY: dist version
dist: .venv/installed ## Build the files of a release into dist/ (needs Git, npm, a JDK, Maven and Helm)
	@$(BIN)/python packaging/release/build_dist.py

# The shell takes TO from the environment, so that it never interprets the text.
version: ## Print the version, or raise it everywhere (TO=1.2.0)
	@python3 packaging/release/version.py $(if $(filter command line,$(origin TO)),-- "$$TO")

bench: .venv/installed ## Benchmark this machine (ARGS="--seconds 10"); writes build/bench/
	@PYTHONPATH='$(CURDIR)' $(BIN)/python -m benchmarks $(ARGS)

figures: .venv/installed ## Measure docs/performance.md and print its tables, as root (ARGS="--only keys" repeats a part)
	@PYTHONPATH='$(CURDIR)' $(BIN)/python -m benchmarks.figures $(ARGS)

# Counts calls or instructions, which load does not affect. ARGS="--functions 40" lists functions, --profile times them.
hot-path: .venv/installed ## Compare the cost per frame with the saved baseline (ARGS=--instructions, --save)
	@PYTHONPATH='$(CURDIR)' PYTHONHASHSEED=0 $(BIN)/python -m tests.hotpath $(ARGS)

bench-compare: .venv/installed ## Compare two runs: make bench-compare A=old.json B=new.json
	@PYTHONPATH='$(CURDIR)' $(BIN)/python -m benchmarks.compare '$(A)' '$(B)'

clean: ## Remove everything that make created
	rm -rf .venv build dist tallymq.egg-info .mypy_cache .pytest_cache .ruff_cache .hypothesis .import_linter_cache
	rm -rf clients/java/{.,core,starter}/target tests/clients/java/*/target tests/proto/java/target
	rm -rf examples/go/bank examples/java/target examples/spring/target clients/node/{node_modules,dist,build,*/generated} tests/examples/schema_tools/node_modules
	rm -rf tests/clients/node/prisma8/node_modules
	rm -rf tests/rocketmq/java/target tests/rocketmq/remoting/*/target tests/rocketmq/node/node_modules benchmarks/rocketmq/*/target
	find $(OURS) -name __pycache__ -type d -prune -exec rm -rf {} +

FORCE:
