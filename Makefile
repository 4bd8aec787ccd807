# Each target is a few commands that can also be typed by hand.
# docs/internals/testing.md explains the three tiers of tests.
SHELL := bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help
.NOTPARALLEL:
.PHONY: help setup compilers server run cluster release-server dist-server dist bench web book clean
.PHONY: check fmt fmt-check clippy tidy doc no-std-check deny
.PHONY: test smoke test-slow test-external test-cluster test-packages test-properties nightly
.PHONY: simulator sim sim-timed sim-variants sim-runtime determinism exhaustive mutants explain fuzz fuzz-decoders chaos
.PHONY: coverage check-macos test-arm64 soak

SEEDS ?= 200
FIRST_SEED ?= 1
SECONDS ?= 60
SEED ?= $$RANDOM
RATE ?= 1000
FAULTS ?=
BENCH ?= --workload pairs --self-host
ARGS ?=
SIM_ARGS ?=
MUTANT ?=
# The number of threads of a sweep.
JOBS ?= $$(nproc)
RUNTIME_ARGS ?=
# The number of seeds of `sim-runtime deploy`, which are much cheaper than those of its other modes.
DEPLOYMENTS ?= $(SEEDS)
# If set, `make sim-runtime` omits its slow tests, which include the cluster regression scenarios.
QUICK ?=
# A prebuilt server binary for `make dist` and `make test-packages`. If unset, they build one.
BINARY ?=
# The parts of `make nightly` to run; all by default.
PART ?=

TARGET := $(abspath $(or $(CARGO_TARGET_DIR),target))
# In CI the lock file must be current; elsewhere cargo may extend it.
LOCKED := $(if $(CI),--locked)
# Always select the whole workspace: a smaller selection enables different features, so cargo would recompile crates.
CARGO_TEST := cargo test $(LOCKED) --workspace
SIM := $(TARGET)/debug/sim
# End-to-end tests mostly wait, so at least six run at a time.
export RUST_TEST_THREADS ?= $(shell n=$$(nproc 2>/dev/null || echo 6); echo $$((n < 6 ? 6 : n)))

help:
	@echo "First time on a machine with Rust: make run, or make test. Both install what they need."
	@awk -F':.*## ' '/^# --- / { gsub(/^# --- | -+$$/, ""); printf "\n%s:\n", $$0; grouped = 1 } \
		grouped && /^[a-z-]+:.*## / { printf "  make %-15s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

# --- Build and run ----------------------------------------------------------------------------------------------------

setup: ## install the system packages and the RocksDB library, for plain cargo commands
	@scripts/setup.sh
	@test -n "$${ROCKSDB_LIB_DIR:-}" || scripts/rocksdb.sh dev >/dev/null

# Enough for the targets that do not link RocksDB.
compilers:
	@scripts/setup.sh compilers

server:
	@scripts/build.sh dev && ln -sfn "$(TARGET)/debug/wukongim" wukongim

# Enables the optional features of the chat page, unless that could override the user's own configuration.
RUN_CONFIG = $(WK_CONFIG)$(wildcard wukongim.yaml)$(findstring --config,$(ARGS))
DEMO_USERS := alice=Alice,bob=Bob
RUN_ENV = $(if $(WK_MESSENGER)$(RUN_CONFIG),,WK_MESSENGER=true) \
  $(if $(WK_DEMO_USERS)$(RUN_CONFIG),,WK_DEMO_USERS=$(DEMO_USERS)) \
  $(if $(WK_NOTIFICATIONS_WEBPUSHCONTACT)$(RUN_CONFIG),,WK_NOTIFICATIONS_WEBPUSHCONTACT=mailto:admin@example.com)

run: server ## build a development server and run it: make run ARGS="--data-dir DIR"
	@$(RUN_ENV) exec ./wukongim run $(ARGS)

cluster: server ## run three nodes on this machine until Ctrl-C
	@exec scripts/cluster.sh ./wukongim $(ARGS)

# For the load tests of the nightly tier.
release-server:
	@scripts/build.sh release

dist-server: ## build the production server, target/dist/wukongim; PGO=off builds faster
	@scripts/build.sh dist

dist: ## build the archive, .deb, image and Helm chart in dist/; BINARY=FILE packages that binary
	@scripts/setup.sh dist
	@$(if $(BINARY),,scripts/build.sh dist)
	@scripts/dist.sh "$(or $(BINARY),$(TARGET)/dist/wukongim)"

bench: dist-server ## benchmark a local node: make bench BENCH="--workload fan-out --self-host"
	"$(TARGET)/dist/wukongim" bench $(BENCH)

web: ## rebuild the pages in web/ after a change (needs Node): make web ARGS=chat
	@scripts/clients.sh web
	node web/build.mjs $(ARGS)

book: ## render docs/ with mdBook into target/book (installs mdBook if it is missing)
	"$$(scripts/mdbook.sh)" build docs --dest-dir "$(TARGET)/book"

clean: ## remove the build artifacts of this clone; keeps the RocksDB library
	cargo clean

# --- Lints ------------------------------------------------------------------------------------------------------------

check: setup fmt-check clippy tidy no-std-check deny ## run the static checks: format, clippy, repository rules, no_std check, licenses

fmt: ## format everything
	cargo fmt --all && rustfmt --edition 2024 core/no-std-check/src/lib.rs

fmt-check:
	cargo fmt --all --check && rustfmt --edition 2024 --check core/no-std-check/src/lib.rs

clippy:
	cargo clippy $(LOCKED) --workspace --all-targets -- -D warnings
	@# The server as `make dist` builds it: without the features that only tests enable.
	cargo clippy $(LOCKED) -p wukong-runtime -- -D warnings

tidy: ## check the repository rules (tests/tidy)
	$(CARGO_TEST) -q --test tidy --test anchors

doc: setup ## build the API documentation in target/doc; warnings are errors
	RUSTDOCFLAGS="-D warnings" cargo doc $(LOCKED) --workspace --no-deps --lib --document-private-items

no-std-check: ## check that core and proto build without std
	@scripts/no-std-check.sh $(ARGS)

deny: ## check the licenses, bans, sources and advisories of third-party crates
	@scripts/deny.sh

# --- Tests ------------------------------------------------------------------------------------------------------------

test: $(if $(ARGS),setup,server) ## run the tests that need no other software: make test ARGS="-p wukong-core --lib"
	@scripts/test.sh $(ARGS)

SMOKE_TESTS := sdk::wukongimjssdk_1_3_5:: sdk::editing:: sdk::web_push::web_push_testing plugins:: strace:: openssl:: terminal::
# A browser is CPU-bound. With several per CPU, rendering one page can exceed a test's timeout.
BROWSER_TESTS = $(CARGO_TEST) --test external -- --ignored --test-threads $$(nproc) browser::

smoke: setup ## test with a published SDK, a browser, plugins and strace (needs Node and Python)
	@scripts/setup.sh smoke
	$(CARGO_TEST) --test external -- --ignored --skip published_plugins:: $(SMOKE_TESTS)
	$(BROWSER_TESTS)

# `--test '[!e]*' --test e2e` selects every integration test binary except external. `make chaos` runs the chaos test.
# Some slow tests are load tests, which need an optimized server and most of the machine.
test-slow: release-server ## run the ignored tests outside tests/external against the release server
	WUKONGIM_BIN="$(TARGET)/release/wukongim" RUST_TEST_THREADS=2 \
		$(CARGO_TEST) --no-fail-fast --lib --test '[!e]*' --test e2e -- --ignored --skip chaos:: --skip raft_mutants:: $(ARGS)

test-external: setup ## run all tests against other software (needs Node, Python, Go and micromamba)
	@scripts/setup.sh external
	@test -n "$${WUKONG_PLUGINS:-}" || \
		echo "skipped: published_plugins::, because WUKONG_PLUGINS is not set (docs/guide/plugins.md)"
	$(CARGO_TEST) --test external -- --ignored $(if $(WUKONG_PLUGINS),,--skip published_plugins::) \
		$(or $(ARGS),--skip browser::)
	$(if $(ARGS),,$(BROWSER_TESTS))

test-cluster: release-server ## run the compatibility and SDK tests on three nodes while one node is killed
	@scripts/setup.sh external
	WUKONGIM_BIN="$(TARGET)/release/wukongim" WUKONGIM_TEST_NODES=3+kill RUST_TEST_THREADS=4 \
		$(CARGO_TEST) --no-fail-fast --test e2e --test external -- \
		--include-ignored $(or $(ARGS),compat:: sdk::)

test-packages: $(if $(BINARY),,release-server) ## install and run the packages in containers (needs root or sudo)
	@scripts/setup.sh packages
	DIST="$(TARGET)/packages" scripts/dist.sh "$(or $(BINARY),$(TARGET)/release/wukongim)"
	tests/packages/run.sh "$(TARGET)/packages" $(ARGS)
	actionlint=$$(scripts/conda.sh actionlint=1.7.12 actionlint) && "$$actionlint" .github/workflows/*.yml

test-properties: compilers ## run the property tests with another seed: make test-properties FIRST_SEED=7
	PROPTEST_RNG_SEED=$(FIRST_SEED) $(CARGO_TEST) --test proto --test link --test store --test core

check-macos: ## type-check the server for macOS (needs micromamba)
	@scripts/platforms.sh macos

test-arm64: ## build the server for arm64, and test it under qemu-user
	@scripts/platforms.sh arm64

nightly: ## run everything that CI omits: make nightly PART="seeds chaos" (see scripts/nightly.sh)
	@scripts/nightly.sh $(PART)

# --- Simulation, fuzzing and chaos ------------------------------------------------------------------------------------

# Cargo builds the `sim` binary for the simulator's tests, with the same features as in `make test`.
simulator: compilers
	$(CARGO_TEST) --no-run --test sim

SWEEP = --from $(FIRST_SEED) --seeds $(SEEDS) --jobs $(JOBS)

sim: simulator ## simulate one node, three nodes, requests and Raft: make sim SEEDS=1000 FIRST_SEED=5000
	$(SIM) sweep $(SWEEP) $(SIM_ARGS)
	$(SIM) sweep --nodes 3 $(SWEEP) $(SIM_ARGS)
	$(SIM) sweep --requests --from $(FIRST_SEED) --seeds $$(($(SEEDS) * 2)) --jobs $(JOBS) $(SIM_ARGS)
	$(SIM) sweep --requests --nodes 3 --from $(FIRST_SEED) --seeds $$((($(SEEDS) + 1) / 2)) --jobs $(JOBS) $(SIM_ARGS)
	$(SIM) raft sweep --from $(FIRST_SEED) --seeds $$(($(SEEDS) * 4)) --jobs $$(nproc) $(SIM_ARGS)

sim-timed: simulator ## like sim, but for this long in total: make sim-timed SECONDS=3600 FIRST_SEED=5000
	$(SIM) sweep $(SWEEP) --seconds $$(($(SECONDS) * 15 / 100)) $(SIM_ARGS)
	$(SIM) sweep --nodes 3 $(SWEEP) --seconds $$(($(SECONDS) * 60 / 100)) $(SIM_ARGS)
	$(SIM) sweep --requests $(SWEEP) --seconds $$(($(SECONDS) * 10 / 100)) $(SIM_ARGS)
	$(SIM) sweep --requests --nodes 3 $(SWEEP) --seconds $$(($(SECONDS) * 10 / 100)) $(SIM_ARGS)
	$(SIM) raft sweep $(SWEEP) --seconds $$(($(SECONDS) * 5 / 100)) $(SIM_ARGS)

sim-variants: simulator ## simulate clusters of two and four nodes: make sim-variants SEEDS=40
	$(SIM) sweep --nodes 2 $(SWEEP) $(SIM_ARGS)
	$(SIM) sweep --nodes 4 $(SWEEP) $(SIM_ARGS)

# madsim needs a compiler flag, so it shares no artifact with the other builds. In a shared build directory, they would
# wait for each other's lock.
MADSIM_TEST := RUSTFLAGS="--cfg madsim" CARGO_TARGET_DIR="$(TARGET)/madsim" CARGO_BUILD_BUILD_DIR="$(TARGET)/madsim" \
	cargo test $(LOCKED) -p wukong-sim --test runtime
SIM_RUNTIME := $(TARGET)/madsim/debug/sim-runtime

sim-runtime: compilers ## simulate the production runtime under madsim: make sim-runtime SEEDS=1000
ifeq ($(findstring --print,$(RUNTIME_ARGS)),)
	$(MADSIM_TEST) $(if $(QUICK),,-- --include-ignored)
	$(SIM_RUNTIME) $(SWEEP) $(RUNTIME_ARGS)
	$(SIM_RUNTIME) run $(SWEEP) $(RUNTIME_ARGS)
	$(SIM_RUNTIME) compare $(SWEEP) $(RUNTIME_ARGS)
	$(SIM_RUNTIME) deploy --from $(FIRST_SEED) --seeds $(DEPLOYMENTS) --jobs $(JOBS)
else
	$(MADSIM_TEST) --no-run
	$(SIM_RUNTIME) $(SWEEP) $(RUNTIME_ARGS)
endif

determinism: simulator ## check that the simulator is deterministic
	$(SIM) determinism
	$(SIM) determinism --nodes 3
	$(SIM) determinism --requests
	$(SIM) raft determinism

exhaustive: simulator ## explore small Raft clusters exhaustively
	$(SIM) raft exhaustive

coverage: compilers ## report the lines of core/ that the simulations of CI never execute
	@scripts/coverage.sh

# A mutant is a deliberate bug (sim/mutants). The mutants are built into a copy of the source code.
mutants: compilers ## check that the tests detect every mutant: make mutants ARGS=RecvToOrigin
	cargo run $(LOCKED) -p wukong-mutants -- --work-dir "$(TARGET)/mutants" $(ARGS)

explain: compilers ## shrink a failure that a mutant causes, and write its page: make explain MUTANT=RedeliverySkipped
	cargo run $(LOCKED) -p wukong-mutants -- --work-dir "$(TARGET)/mutants" --explain $(MUTANT) $(ARGS)

fuzz: setup ## fuzz all targets for this long in total: make fuzz SECONDS=600
	fuzz/run.sh $(SECONDS)

fuzz-decoders: compilers ## fuzz the targets that need no RocksDB
	fuzz/run.sh $(SECONDS) decoders

chaos: release-server ## inject faults into three real nodes: make chaos SECONDS=300 SEED=7 FAULTS=Kill,Partition
	WUKONGIM_BIN="$(TARGET)/release/wukongim" CHAOS_SECONDS=$(SECONDS) CHAOS_SEED=$(SEED) CHAOS_RATE=$(RATE) \
		CHAOS_FAULTS=$(FAULTS) $(CARGO_TEST) --test e2e -- --ignored --nocapture chaos::

# Debian installs matplotlib only for its own Python.
soak: SECONDS = 3600
soak: $(if $(BINARY),,release-server) ## run three nodes for an hour and plot their usage: make soak SECONDS=600 BINARY=FILE
	@scripts/setup.sh soak
	/usr/bin/python3 -B scripts/soak "$(or $(BINARY),$(TARGET)/release/wukongim)" --seconds $(SECONDS) \
		--out "$(TARGET)/soak" $(ARGS)
