# Thin on purpose: each target is one or two commands that can be typed by hand after `. scripts/env.sh`.
SHELL := bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help
.PHONY: help setup compilers server run cluster dist-server dist image test test-cluster check fmt fmt-check clippy tidy gate deny
.PHONY: sim sim-runtime doctor small mutants fuzz fuzz-decoders chaos bench web clean

ENV := source scripts/env.sh &&
# In CI the lock file decides; elsewhere cargo may extend it.
LOCKED := $(if $(CI),$(if $(wildcard Cargo.lock),--locked))

SEEDS ?= 1000
# A world of three nodes takes several times as long as one of the other two. From 200 seeds on a sweep must reach all required states.
CLUSTER_SEEDS ?= $(shell expr $(SEEDS) / 5 + 1)
FEW_SEEDS := $(shell expr $(CLUSTER_SEEDS) / 6 + 1)
SECONDS ?= 60
SEED ?= $$RANDOM
RATE ?= 1000
FAULTS ?=
BENCH ?= --workload pairs --self-host
ARGS ?=
SIM_ARGS ?=
# A finished server for dist and image. Without it they build one.
BINARY ?=
RUNTIME_ARGS ?=
# Each other set of features has the core and the simulator compiled once more, so all tests share one, and so do all sweeps. A planted bug
# does nothing until it is named, and the server under test has none.
ALL_TESTS := --workspace --features wukong-sim/mutants
SIM := cargo run $(LOCKED) --profile sim -p wukong-sim --bin sim --features mutants

help: ## this list
	@echo "First time on a machine with Rust: make run, or make test (wants Node and Python too). Both set everything up and say so."
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)/\1|\2/p' $(MAKEFILE_LIST) | awk -F'|' '{ printf "  make %-14s %s\n", $$1, $$2 }'

setup: ## system packages and the RocksDB library (once, 4 to 8 minutes); says what it does
	@scripts/setup.sh

# What needs no RocksDB needs this only.
compilers:
	@scripts/setup.sh compilers

server: setup
	@$(ENV) { test -x "$$CARGO_TARGET_DIR/release/wukongim" || echo "server: first release build: a few minutes"; }
	@$(ENV) cargo build $(LOCKED) --release -p wukong-runtime && ln -sfn "$$CARGO_TARGET_DIR/release/wukongim" wukongim

run: server ## build the server and run it: make run ARGS="--data-dir DIR"
	@$(ENV) exec "$$CARGO_TARGET_DIR/release/wukongim" run $(ARGS)

cluster: server ## three nodes on this machine, until ctrl-C (docs/cluster.md)
	@exec scripts/cluster.sh ./wukongim $(ARGS)

# Compiled as one (Cargo.toml), for those who install and measure.
dist-server: setup
	@$(ENV) { test -x "$$CARGO_TARGET_DIR/dist/wukongim" || echo "server: first build to install: a few minutes"; }
	@$(ENV) cargo build $(LOCKED) --profile dist -p wukong-runtime

dist: $(if $(BINARY),,dist-server) ## an archive to install from, in dist/ (docs/operating.md): make dist BINARY=FILE packs that server
	@$(ENV) scripts/dist.sh archive "$(or $(BINARY),$$CARGO_TARGET_DIR/dist/wukongim)"

image: $(if $(BINARY),,dist-server) ## a container image, in dist/: make image BINARY=FILE
	@scripts/setup.sh image
	@$(ENV) scripts/dist.sh image "$(or $(BINARY),$$CARGO_TARGET_DIR/dist/wukongim)"

test: ## every test, end to end ones included: make test ARGS="-p wukong-core name"
	@scripts/setup.sh test
	@$(ENV) { test -d "$$CARGO_TARGET_DIR/debug" || echo "test: first build, release and debug: several minutes"; }
	$(ENV) cargo build $(LOCKED) --release -p wukong-runtime
	$(ENV) WUKONGIM_BIN="$$CARGO_TARGET_DIR/release/wukongim" cargo test $(LOCKED) $(if $(ARGS),$(ARGS),$(ALL_TESTS))

# These tests mostly wait, so more of them run at once than there may be processors.
test-cluster: ## the tests of compatibility and of the SDKs against three nodes, one of which is killed during each
	WUKONGIM_TEST_NODES=3+kill RUST_TEST_THREADS="$${RUST_TEST_THREADS:-4}" $(MAKE) --no-print-directory test \
		ARGS="$(ALL_TESTS) --no-fail-fast --test compat --test sdk $(ARGS)"

check: ## fast, changes nothing: format, lints, rules of the tree, purity gate, licences
	@scripts/setup.sh packages
	@$(MAKE) --no-print-directory fmt-check clippy tidy gate deny

web: ## build the pages in web/ anew, after a change to them (wants Node): make web ARGS=chat
	@scripts/clients.sh --web
	node web/build.mjs $(ARGS)

fmt: ## format everything
	$(ENV) cargo fmt --all && rustfmt --edition 2024 core/gate/src/lib.rs
	$(if $(wildcard fuzz/Cargo.toml),$(ENV) cargo fmt --manifest-path fuzz/Cargo.toml)

fmt-check:
	$(ENV) cargo fmt --all --check && rustfmt --edition 2024 --check core/gate/src/lib.rs
	$(if $(wildcard fuzz/Cargo.toml),$(ENV) cargo fmt --manifest-path fuzz/Cargo.toml --check)

clippy:
	$(ENV) cargo clippy $(LOCKED) --workspace --all-targets -- -D warnings

tidy: ## the rules of the tree (tests/tidy.rs)
	$(ENV) cargo test $(LOCKED) -q -p wukong-tests --no-default-features --test tidy

gate: ## core and proto link without std, and the gate would notice
	@scripts/gate.sh

deny: ## licences, bans, sources of third-party crates
	@scripts/deny.sh

sim: compilers ## simulated worlds: make sim SEEDS=10000
	$(ENV) $(SIM) -- sweep --seeds $(SEEDS) --jobs 2 $(SIM_ARGS)
	$(ENV) $(SIM) -- raft sweep --seeds $(SEEDS) --jobs 2 $(SIM_ARGS)
	$(ENV) $(SIM) -- sweep --nodes 3 --seeds $(CLUSTER_SEEDS) --jobs 2 $(SIM_ARGS)
	$(ENV) $(SIM) -- sweep --retention --seeds $(CLUSTER_SEEDS) --jobs 2 $(SIM_ARGS)
	$(ENV) $(SIM) -- sweep --retention --nodes 3 --seeds $(CLUSTER_SEEDS) --jobs 2 $(SIM_ARGS)
	$(ENV) $(SIM) -- sweep --nodes 2 --seeds $(FEW_SEEDS) --jobs 2 $(SIM_ARGS)
	$(ENV) $(SIM) -- sweep --nodes 4 --seeds $(FEW_SEEDS) --jobs 2 $(SIM_ARGS)

# A target folder of its own: other flags, and no artefact is shared.
MADSIM_ENV := $(ENV) RUSTFLAGS="--cfg madsim" CARGO_TARGET_DIR="$$CARGO_TARGET_DIR/madsim"
SIM_RUNTIME := $(MADSIM_ENV) cargo run $(LOCKED) --profile sim -p wukong-sim --bin sim-runtime --

sim-runtime: compilers ## the production runtime in simulated worlds: make sim-runtime SEEDS=1000 RUNTIME_ARGS="--from 900"
ifeq ($(findstring --print,$(RUNTIME_ARGS)),)
	$(MADSIM_ENV) cargo test $(LOCKED) -q --profile sim -p wukong-sim --test runtime
endif
	$(SIM_RUNTIME) --seeds $(SEEDS) --jobs 2 $(RUNTIME_ARGS)
ifeq ($(findstring --print,$(RUNTIME_ARGS)),)
	$(SIM_RUNTIME) run tests/scenarios/cluster/*.scn --seeds $(SEEDS) --jobs 2 $(RUNTIME_ARGS)
	$(SIM_RUNTIME) compare --seeds $(SEEDS) --jobs 2 $(RUNTIME_ARGS)
endif

doctor: compilers ## the simulator is deterministic
	$(ENV) $(SIM) -- doctor
	$(ENV) $(SIM) -- doctor --nodes 3
	$(ENV) $(SIM) -- raft doctor

small: compilers ## small worlds of replication, in every order (a few minutes)
	$(ENV) $(SIM) -- raft small

# Those that are too rare for seeds have tests, which `make test` runs.
mutants: compilers ## plant known bugs; fails when the simulator misses one
	$(ENV) $(SIM) -- mutants
	$(ENV) $(SIM) -- raft mutants
	$(ENV) $(SIM) -- mutants --nodes 3

FUZZ := $(ENV) FUZZ_TARGET_DIR="$${FUZZ_TARGET_DIR:-$$CARGO_TARGET_DIR/fuzz}" fuzz/run.sh $(SECONDS)

fuzz: setup ## all fuzz targets, that long together: make fuzz SECONDS=600
	$(FUZZ)

fuzz-decoders: compilers ## those of them that need no RocksDB
	$(FUZZ) decoders

chaos: server ## three real processes under load and faults (docs/cluster.md): make chaos SECONDS=300 SEED=7 RATE=1000 FAULTS=Kill,Cut
	$(ENV) WUKONGIM_BIN="$$CARGO_TARGET_DIR/release/wukongim" CHAOS_SECONDS=$(SECONDS) CHAOS_SEED=$(SEED) CHAOS_RATE=$(RATE) CHAOS_FAULTS=$(FAULTS) \
		cargo test $(LOCKED) $(ALL_TESTS) --test chaos what_was_acknowledged -- --nocapture

bench: dist-server ## load a node on this machine: make bench BENCH="--workload fan-out --self-host"; all workloads in docs/benchmarks.md
	$(ENV) "$$CARGO_TARGET_DIR/dist/wukongim" bench $(BENCH)

clean: ## remove the build artefacts of this clone; keeps the RocksDB library
	$(ENV) cargo clean
