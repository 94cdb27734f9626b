# All commands for people and CI. `make help` lists them.
DATA ?= .bulkhead
SECONDS_PER_POINT ?= 5
ROUNDS ?= 10
SEEDS ?= 100
FIRST ?= 1
SEED ?= 1
SECONDS ?= 60
CELL ?= c1
PROFILE ?= quick
OBJECTS ?= 2000000
A ?= .bulkhead
B ?=
COMMIT ?= 769d0e0a
RELEASE ?= 769d0e0a
CRATE ?= cell-s3
PARTS ?= sizes put get restic
PROMETHEUS ?= 127.0.0.1:19090

CARGO_TARGET_DIR ?= target
BIN := $(CARGO_TARGET_DIR)/debug
BULKHEAD := $(BIN)/bulkhead
LOADTEST := $(BIN)/bulkhead-loadtest
LOADTEST_OF_PROGRAMS = BULKHEAD_BIN_DIR=$(abspath $(or $(PROGRAMS),$(BIN))) $(or $(PROGRAMS),$(BIN))/bulkhead-loadtest
export BULKHEAD_BIN_DIR := $(abspath $(BIN))
# Cargo does not use the job server of make. Without this, it warns that it cannot connect to it.
export CARGO_MAKEFLAGS :=

# The test build shares the compiled dependencies, but does not replace the optimised programs in BIN.
TEST_BUILD := env CARGO_BUILD_BUILD_DIR=$(CARGO_TARGET_DIR) CARGO_TARGET_DIR=$(CARGO_TARGET_DIR)/test
NEXTEST := $(TEST_BUILD) .ci/no-skips .ci/nextest --workspace --tests $(K)
# Five end-to-end tests keep two cores busy. More would spend the CPU time on idle fleets.
JOBS ?= $(if $(K),0,5)
# Without cached bytecode, each worker would compile pytest and all tests again.
PYTEST := env -u PYTHONDONTWRITEBYTECODE BULKHEAD_BIN_DIR=$(abspath $(CARGO_TARGET_DIR)/test/debug) $(HOME)/.cache/bulkhead/clients/bin/pytest -n $(JOBS) --maxschedchunk 1
STAGE = .ci/timed $(CARGO_TARGET_DIR)/stages.csv $@

.DEFAULT_GOAL := help
.PHONY: help up down observe test unit test-console test-package release-check verify terraform fix bench bench-coding bench-transfers bench-dedup bench-disks bench-fleet bench-guests bench-import bench-peers bench-standalone bench-tables certify compare neighbours overload gray chaos runbooks sim sim-fleet crash partition corrupt wipe moves events rewind downgrade deleted-keys fill reclaim table index write-rate start-time fleet mutants fuzz package clean needs build
.PHONY: e2e test-rust test-background test-build needs-clients needs-all-clients verify-code verify-rust verify-docs verify-scripts release-package release-e2e release-sim release-drills release-limits policy-cost release-speed soak

help: ## list all commands
	@grep -hE '^[a-z0-9-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/^([a-z0-9-]+):.*## /\1\t/' | expand -t 15

up: build ## build and start a fleet with two certified cells; print endpoint and keys (PORT=9000 DATA=.bulkhead CONTROL_PLANES=1 TLS=1)
	@$(BULKHEAD) dev up --data $(DATA) $(if $(PORT),--port $(PORT)) $(if $(CONTROL_PLANES),--control-planes $(CONTROL_PLANES)) $(if $(TLS),--tls)

down: ## stop what `make up` started; the data stays in DATA
	@if [ -x $(BULKHEAD) ]; then $(BULKHEAD) dev down --data $(DATA); else echo "nothing was built here, so nothing runs"; fi

observe: ## run Prometheus with the alerts beside the fleet that `make up` started (PROMETHEUS=127.0.0.1:19090)
	@deploy/monitoring/observe $(DATA) $(PROMETHEUS)

test: ## run the Rust tests and the end-to-end tests, as CI does
	@NEXTEST_PROFILE=foreground $(MAKE) --no-print-directory test-rust
	@$(MAKE) --no-print-directory --jobs 2 --keep-going e2e test-background

# The simulations use the CPU time that the end-to-end tests leave. A test that must run alone waits for the lock.
test-background: test-build
	@NEXTEST_PROFILE=background flock $(CARGO_TARGET_DIR)/background.lock $(STAGE) chrt --idle 0 $(NEXTEST) $(if $(K),--no-tests pass)

test-rust: needs ## run the unit tests, the simulations and the repository checks (K=name selects tests)
	@$(STAGE)-build $(TEST_BUILD) .ci/build --profile test --workspace --bins --tests
	@$(STAGE) $(NEXTEST)

# Naming `bulkhead` too gives dependencies the features with which they are built already.
unit: needs ## run the unit tests of one crate (CRATE=cell-s3 K=name)
	@$(TEST_BUILD) .ci/nextest -p bulkhead -p bulkhead-$(CRATE) --lib $(K)

e2e: test-build needs-clients ## run the tests with real processes and clients (K=name selects tests; JOBS=5; V=1 shows their output)
	@$(STAGE) $(PYTEST) tests/e2e $(if $(K),-k '$(K)',-m 'not release') $(if $(V),-vs)

test-console: test-build needs-clients ## test the web console in Chromium; part of e2e (TESTS=queues SCREENSHOTS=DIR)
	@$(PYTEST) tests/e2e/console -k '$(subst $() , or ,$(strip $(TESTS)))'

test-package: test-build needs-clients ## test each installation method on a clean system; part of e2e; needs root
	@$(PYTEST) tests/e2e/package -m 'not release'

release-check: ## run what CI leaves out: rustdoc and the following eight targets, which take several hours
	@$(MAKE) --jobs 1 --keep-going verify-docs release-package release-e2e release-sim release-drills release-limits policy-cost release-speed mutants

release-package: package test-build needs-all-clients ## test the optimised package with each installation method, and on three and nine hosts
	@BULKHEAD_PACKAGE_DIR=$(abspath $(CARGO_TARGET_DIR)/package) $(PYTEST) tests/e2e/package

release-e2e: test-build needs-all-clients ## run the long end-to-end tests, the client tests through a cell endpoint and on a standalone server, and all variants of the console tests
	@$(PYTEST) tests/e2e --ignore tests/e2e/package -m release
	@CELL_ENDPOINT=1 $(PYTEST) tests/e2e -m 'any_endpoint'
	@STANDALONE=1 $(PYTEST) tests/e2e -m 'any_fleet'
	@ALL_VARIANTS=1 $(PYTEST) tests/e2e/console/test_browser.py

release-sim: needs ## run the Rust tests with more seeds for the simulations and more random cases
	@SIM_LONG=1 $(TEST_BUILD) .ci/nextest --workspace --tests

release-drills: chaos crash partition corrupt wipe runbooks deleted-keys ## run the fault drills at their full length

# Every benchmark runs, even if an earlier one fails.
release-limits: $(if $(PROGRAMS),,build) ## run the benchmarks of overwrites, slow transfers and memory at their full size; needs root (PROGRAMS=DIR)
	@status=0; for benchmark in idle-memory memory-cap slow-transfers \
		'overwrites --standalone' 'overwrites --standalone --size 4KiB' \
		'overwrites --private-cluster' 'overwrites --private-cluster --size 4KiB'; do \
		echo "== $$benchmark"; $(LOADTEST_OF_PROGRAMS) $$benchmark || status=1; \
	done; exit $$status

policy-cost: needs ## print the time of one decision with the most expensive policies that are accepted; fail above 1 ms
	@cargo run --example policy_cost

release-speed: $(if $(PROGRAMS),,build) ## fail if requests are more than 3% slower than in the last release (RELEASE=COMMIT or DIR; PROGRAMS=DIR)
	@.ci/compare-release $(or $(PROGRAMS),$(BIN)) $(RELEASE)

mutants: needs ## compile the bugs of tests/mutants/list into a copy of the tree; the named test must catch each
	@tests/mutants/run

verify: verify-code verify-docs ## check formatting, lints, documentation, licences, patches of mutants, benchmark tables, alerts, and Terraform; changes no files

# The part that CI runs.
verify-code: verify-rust verify-scripts terraform

# With the lowest priority, these use only the CPU time that tests leave.
verify-rust: needs
	@$(STAGE)-format cargo fmt --all --check
	@$(STAGE)-clippy chrt --idle 0 cargo clippy --quiet --profile test --workspace --all-targets -- -D warnings

verify-docs: needs
	@RUSTDOCFLAGS='-D warnings' $(STAGE) cargo doc --quiet --profile test --workspace --no-deps --document-private-items

verify-scripts:
	@for check in python javascript deny alerts; do $(STAGE)-$$check .ci/no-skips .ci/$$check || exit 1; done
	@tests/mutants/run --check
	@python3 loadtest/benchmarks/peers/report.py --check

terraform: ## check and test the Terraform modules with AWS mocked; part of verify
	@$(STAGE) .ci/no-skips .ci/terraform

fix: ## format the code and apply the lints' suggestions
	cargo clippy --profile test --workspace --all-targets --fix --allow-dirty --allow-staged
	cargo fmt --all
	@.ci/javascript --fix
	@if command -v terraform >/dev/null; then terraform fmt -recursive terraform; fi

bench: build ## measure PUTs and GETs per second and their latency on a private cluster, through the router and directly to a cell
	@for size in 4KiB 1MiB 16MiB; do \
		$(LOADTEST) bench --private-cluster --sizes $$size --seconds $(SECONDS_PER_POINT) || exit 1; \
	done

bench-peers: $(if $(PROGRAMS),,build) ## compare with Garage, MinIO and SeaweedFS; needs root and the peers in PATH (PROGRAMS=DIR RESULTS=DIR ROUNDS=2)
	@loadtest/benchmarks/peers/all $(or $(PROGRAMS),$(BIN)) $(or $(RESULTS),$(CARGO_TARGET_DIR)/peers)

bench-tables: ## generate the benchmark tables of the README and the manual; RESULTS=DIR first publishes the results of bench-peers
	@python3 loadtest/benchmarks/peers/report.py --publish $(RESULTS)

bench-standalone: ROUNDS = 3
bench-standalone: SECONDS = 2
bench-standalone: $(if $(PROGRAMS),,build) ## compare `bulkhead server` with a single-drive MinIO: start, memory, disk and rates (PROGRAMS=DIR ROUNDS=3 SECONDS=2 DISK=DIR)
	@.ci/clients
	@PATH="$(HOME)/.cache/bulkhead/clients/bin:$$PATH" python -Bu loadtest/benchmarks/features/standalone.py $(or $(PROGRAMS),$(BIN)) --rounds $(ROUNDS) --seconds $(SECONDS) $(if $(DISK),--disk $(DISK))

bench-import: $(if $(PROGRAMS),,build) ## compare `bulkhead import` with `rclone copy` from MinIO, and measure its memory (PROGRAMS=DIR; OPTIONS=--help lists the sizes)
	@.ci/clients
	@PATH="$(HOME)/.cache/bulkhead/clients/bin:$$PATH" python -Bu loadtest/benchmarks/features/imports.py $(or $(PROGRAMS),$(BIN)) $(OPTIONS)

bench-guests: build ## measure the cost of a request for a bucket in another cell than the signer's
	@.ci/clients
	@PATH="$(HOME)/.cache/bulkhead/clients/bin:$$PATH" python -Bu loadtest/benchmarks/features/guests.py $(BIN)

bench-disks: build ## measure throughput with one and six throttled disks per node, and the effect of a hung and a lost disk
	@$(LOADTEST) disks

bench-fleet: needs ## measure an optimised control plane with stand-in cells and the load of 200 routers (CELLS=10,100,1000)
	@.ci/build --workspace --bins --example fleet_bench --config loadtest/benchmarks/examples/fleet_bench/profile.toml
	@ulimit -n $$(ulimit -Hn) && $(BIN)/examples/fleet_bench --bin $(BIN) $(if $(CELLS),--cells $(CELLS))

bench-coding: build ## measure the disk space, read rate and CPU time of erasure coding on private clusters
	@$(LOADTEST) coding

bench-transfers: build ## measure a standby's first copy with 100 ms between regions (PREVIOUS=DIR also measures the programs in DIR)
	@.ci/clients
	@PATH="$(HOME)/.cache/bulkhead/clients/bin:$$PATH" python -Bu loadtest/benchmarks/features/transfers.py $(BIN) $(if $(PREVIOUS),--previous $(PREVIOUS))

bench-dedup: build ## measure deduplication, archives and copies on private clusters (PARTS='sizes put get restic'; PARTS=--help lists all)
	@.ci/clients
	@PATH="$(HOME)/.cache/bulkhead/clients/bin:$$PATH:/usr/sbin" python -Bu loadtest/benchmarks/features/run.py $(BIN) $(PARTS)

certify: build ## certify a cell of a private cluster; writes certificate and report to ./certification (PROFILE=quick|full)
	@$(LOADTEST) certify --private-cluster --cell $(CELL) --profile $(PROFILE)

compare: build ## run the same load alternately on two S3 services: A=.bulkhead (or http://HOST:PORT) B=http://HOST:PORT; keys in COMPARE_A_... and COMPARE_B_...
	@$(LOADTEST) compare --a $(A) --b $(B) --json compare.json

neighbours: build ## send ten times an account's share to a private cluster; other accounts must not notice
	@$(LOADTEST) neighbours --private-cluster
	@$(LOADTEST) neighbours --private-cluster --both --times 40 --kinds small-puts --rounds 4
	@$(LOADTEST) refusal --private-cluster

overload: build ## offer 150% and 300% of its capacity to a private cluster; measure goodput, latency and recovery
	@$(LOADTEST) overload --private-cluster --own-cores 1

gray: build ## measure how a slow node, a failing cell and slow clients affect others, on private clusters
	@$(LOADTEST) graynode --private-cluster
	@$(LOADTEST) sickcell --private-cluster
	@$(LOADTEST) slowclients --private-cluster

chaos: build ## kill nodes, the router and whole cells of a private cluster under load; verify every object (ROUNDS=10)
	@$(LOADTEST) chaos --private-cluster --rounds $(ROUNDS)

soak: SECONDS = 7200
soak: $(if $(PROGRAMS),,build) ## run mixed work on three nearly full nodes; verify every object; memory, disk use and latency must be level; needs root (SECONDS=7200 SEED=1 PROGRAMS=DIR)
	@$(LOADTEST_OF_PROGRAMS) soak --private-cluster --seconds $(SECONDS) --seed $(SEED)

sim: needs ## simulate a cell, routers and clients for a range of seeds; stop at the first that fails (SEEDS=100 FIRST=1)
	@$(TEST_BUILD) cargo test --workspace --test sim -- seeds --first $(FIRST) --count $(SEEDS)

sim-fleet: needs ## simulate a whole fleet with an operator; shrink the first seed that fails (SEEDS=100 FIRST=1, or RUN='SEED STEP...')
	@$(TEST_BUILD) cargo test --workspace --test sim -- fleet $(if $(RUN),run $(RUN),seeds --first $(FIRST) --count $(SEEDS))

runbooks: build ## inject ten common faults into a private cluster; `bulkhead health` must report each within ten seconds, and its runbook must fix it
	@$(LOADTEST) runbooks --private-cluster

crash: build ## kill nodes at random moments and at named points of the code, then cut power, on private clusters and standalone servers; verify every object (ROUNDS=10 SEED=1)
	@$(LOADTEST) crash --private-cluster --rounds $(ROUNDS) --seed $(SEED)
	@$(LOADTEST) powercut --private-cluster --rounds $(ROUNDS) --seed $(SEED)
	@$(LOADTEST) standalone --rounds $(ROUNDS) --seed $(SEED)
	@$(LOADTEST) standalone --power-cuts --rounds $(ROUNDS) --seed $(SEED)

partition: build ## cut network links between nodes of a private cluster under load; verify every object; needs root (ROUNDS=10 SEED=1)
	@$(LOADTEST) partition --private-cluster --rounds $(ROUNDS) --seed $(SEED)

corrupt: build ## flip 1,000 bits in a node's files while another node is down; verify every object and its repair (SEED=1)
	@$(LOADTEST) corrupt --private-cluster --seed $(SEED)

wipe: build ## remove a node's data under load and replace the node; measure duration and latency (SEED=1)
	@$(LOADTEST) wipe --private-cluster --seed $(SEED)

moves: build ## move an account 50 times under load, then with crashes at each step; undo a move and drain a cell; 30 minutes (SEED=1)
	@$(LOADTEST) moves --private-cluster --seed $(SEED)

events: build ## upload 100,000 objects during crashes and a move, and verify their event notifications
	@$(LOADTEST) events --private-cluster

rewind: build ## damage 30% of a million objects, rewind their account to the moment before, and verify every object (SEED=1)
	@$(LOADTEST) rewind --private-cluster --seed $(SEED)

downgrade: ## roll this build out on the fleet of an earlier commit under load, roll back, and verify every object (COMMIT=769d0e0a)
	@COMMIT=$(COMMIT) $(MAKE) --no-print-directory e2e K=test_rollout_from_the_last_release

deleted-keys: build ## delete a million keys on a private cluster; a minute later, a listing must take at most twice as long as without them
	@$(LOADTEST) deleted-keys --private-cluster

fill: build ## fill a cell to its maximum capacity, and its disks to their reserve; 15 minutes; the disks need root (SEED=1)
	@$(LOADTEST) fill --private-cluster --seed $(SEED)

reclaim: build ## write 2 GiB, delete 90%, check that the space is freed and the rest intact; 15 minutes (SEED=1)
	@$(LOADTEST) reclaim --private-cluster --seed $(SEED)

table: needs ## measure memory, load time, changes and lookups of routing tables by size; needs 1 GiB of memory
	@cargo run --example table

index: needs ## measure CPU time of PUTs, GETs and listings in a cell's index by number of objects; needs 6 GiB of disk (OBJECTS=2000000)
	@cargo run --example index_bench -- --objects $(OBJECTS)

write-rate: needs ## apply 20,000 PUTs per second to a cell's index for 20 simulated minutes; fails if one is refused
	@cargo run --example write_rate

start-time: needs ## measure the start time and memory of a chunk store with 20 million chunks on 12 throttled disks; needs 2 GiB of memory
	@ulimit -n $$(ulimit -Hn) && cargo run --example start_bench

fleet: needs ## simulate a year of a fleet with a million accounts; writes plots to docs/concepts/placement/
	@cargo run --example fleet -- --plots docs/concepts/placement

fuzz: needs ## fuzz every parser of external input, or only TARGET; needs cargo-fuzz (SECONDS=60 TARGET=policies)
	@tests/fuzz/run $(SECONDS) $(TARGET)

package: needs ## build the optimised Debian package and archive in target/package; 30 minutes or more (PGO=0 halves that)
	@deploy/package/build

clean: ## remove build output; keep DATA
	cargo clean

needs:
	@$(STAGE) .ci/needs
	@$(STAGE)-rocksdb .ci/rocksdb

# K can select a release test.
needs-clients:
	@$(STAGE) .ci/needs clients $(if $(K),all)

needs-all-clients:
	@$(STAGE) .ci/needs clients all

build: needs
	@$(STAGE) .ci/build --workspace --bins

test-build: needs
	@$(STAGE) $(TEST_BUILD) .ci/build --profile test --workspace --bins
