# `make demo` runs the main job; CI runs `make lint libraries test test-slow interop`. All set up what is missing first.
ifneq ($(shell uname -s),Linux)
# Every target stops with the message of the setup.
$(error $(shell scripts/setup))
endif
include scripts/env.mk
SHELL := bash
# Property tests try the same cases in every run. `make soak` looks for new ones.
export PROPTEST_RNG_SEED ?= 1
FRESH_SEED := $(shell date +%s)

# Names the optimized RocksDB, because a RUSTC_WRAPPER of the user replaces scripts/rustc-wrapper, which otherwise selects it.
RELEASE_CARGO = rocksdb=$${ROCKSDB_LIB_DIR:-$$(scripts/rocksdb --library)} && ROCKSDB_LIB_DIR=$$rocksdb cargo
BENCHMARK = PITR_PROFILE=release PYTHONPATH=tests $(PITR_VENV)/bin/python -m interop.benchmarks

.PHONY: setup build bench-build package release release-check test test-slow embedded libraries lint demo screenshot playground soak bench bench-cluster bench-scale bench-day bench-recovery-point bench-history bench-volume bench-br bench-standby bench-polling bench-empty-range sim fuzz interop interop-build chaos

setup:
	@scripts/setup

# The two programs that a newcomer runs, also at bin/. With the features that the whole workspace asks for, so that tests find
# every dependency built.
build: setup
	cargo build --locked --workspace --bin tikv-pitr --bin tikv-pitr-playground
	@mkdir -p bin
	@cp -f $(CARGO_TARGET_DIR)/debug/tikv-pitr $(CARGO_TARGET_DIR)/debug/tikv-pitr-playground bin/

# A Debian package and a tar archive of an optimised build, or of PROGRAM, which is built already.
package: setup
	$(if $(PROGRAM),,$(RELEASE_CARGO) build --locked --release -p pitr-sidecar --bin tikv-pitr)
	@scripts/package $(or $(PROGRAM),$(CARGO_TARGET_DIR)/release/tikv-pitr) $(or $(DIST),dist)

# Everything that is published, from the last commit or from PROGRAM, for ARCHITECTURES (amd64, arm64 or both).
release:
	@PROGRAM='$(PROGRAM)' scripts/release/assemble $(or $(DIST),dist) $(or $(ARCHITECTURES),amd64)

# Tests what `make release` wrote. TIKV_SERVER adds chaos (with FLAGS) and the upgrade from PITR_RELEASED; ONLY selects checks.
release-check: build
	scripts/interop build debian $(if $(TIKV_SERVER),pd minio client-go moto)
	PITR_DIST=$(abspath $(or $(DIST),dist)) PITR_CHAOS_FLAGS='$(FLAGS)' PYTHONPATH=tests $(PITR_VENV)/bin/python -m shipped $(ONLY)

# ONLY selects the tests whose names contain one of its words; JOBS fixes how many run at a time.
TESTS = $(PITR_VENV)/bin/python scripts/tests
SELECTION = --only $(ONLY) --jobs $(JOBS)

# The tests that need no outside server, except those in tests/runner/slow_tests.py.
test: build
	@$(TESTS) test $(SELECTION)

test-slow: build
	@$(TESTS) test-slow $(SELECTION)

# Real servers and tools, into the cache. Those that cannot be had on this machine are reported as absent.
interop-build:
	@scripts/interop build

# Every test against a real peer; PEER=br runs those of br. If a peer fails to build, the tests of the others still run.
# TIKV_SERVER, PD_SERVER, BR and PITR_RELEASED supply programs (docs/developing.md).
interop: build
	cargo build --locked --workspace --bin tikv-pitr-scale
	@scripts/interop build; built=$$?; $(TESTS) interop --peer $(PEER) $(SELECTION) && exit $$built

# A black-box test under faults, on the tikv-server in TIKV_SERVER or on the playground; FLAGS=--help lists the options.
chaos: build
	scripts/interop build pd minio client-go moto
	PYTHONPATH=tests $(PITR_VENV)/bin/python -m chaos $(FLAGS)

# What an engine fork links: both libraries without features, in a host with the version bounds of TiKV and in the example engine.
embedded: setup
	scripts/embedded
	cargo check --locked -p pitr-toy-engine

# What users of the libraries depend on: the oldest compiler, and the documentation of the three entry crates.
libraries: embedded
	scripts/embedded --oldest-rust
	RUSTDOCFLAGS='-D warnings' cargo doc --locked --no-deps $(addprefix -p pitr-,capture observer restore-worker)

lint: setup
	cargo fmt --check
	cargo clippy --locked --workspace --all-targets -- -D warnings
	$(PITR_VENV)/bin/python scripts/lint

# `make demo PD=real` runs it on a real PD; `make demo SHOW=failover` promotes a standby instead of restoring.
demo: build
	@$(if $(filter real,$(PD)),scripts/interop build pd)
	@$(PITR_VENV)/bin/python examples/demo/$(or $(SHOW),demo).py $(if $(filter real,$(PD)),--real-pd)

# Renews the picture of the status page in the README; needs chromium.
screenshot: build
	@PYTHONPATH=tests $(PITR_VENV)/bin/python examples/demo/screenshot.py docs/images/status-page.png

playground: build
	@$(PITR_VENV)/bin/python examples/demo/playground.py

# The long rounds and the full sizes of the memory tests: PITR_ROUNDS is the number of kills and of faulty runs (CI runs 3 of each).
soak: build embedded
	PROPTEST_RNG_SEED=$(FRESH_SEED) $(TESTS) test
	PITR_SEED=$${PITR_SEED:-$(FRESH_SEED)} PITR_ROUNDS=$${PITR_ROUNDS:-10} cargo test --locked --workspace --test it -- soak --include-ignored --nocapture
	PITR_DAYS=$${PITR_DAYS:-30} cargo test --locked --workspace --lib -- many_small_flushes --nocapture
	PITR_SIM_SEEDS=$${PITR_SIM_SEEDS:-2000} $(TESTS) test --only tests/sim --time-factor 20
	PITR_LIFECYCLE_SEEDS=$${PITR_LIFECYCLE_SEEDS:-0..100000} cargo test --locked --release -p pitr-lifecycle --test sequences -- seeds_hold --nocapture
	first=$$(date +%s); PITR_LIFECYCLE_YEARS=$${PITR_LIFECYCLE_YEARS:-$$first..$$((first + 20))} cargo test --locked --release -p pitr-lifecycle --test sequences -- whole_years --nocapture
	PITR_LIFECYCLE_STATES=$${PITR_LIFECYCLE_STATES:-0..20} cargo test --locked --release -p pitr-lifecycle --test sequences -- random_seven_years --nocapture
	scripts/interop build pd minio ceph seaweedfs rsync mysql
	PITR_ROUNDS=$${PITR_ROUNDS:-20} $(TESTS) interop --peer pd --time-factor 20
	PITR_STORAGE_MINUTES=$${PITR_STORAGE_MINUTES:-15} $(TESTS) interop --only LifeCycleOn LifeCycleOfTikv
	PITR_INSTALL=1 $(TESTS) interop --only Install
	PITR_JUICEFS_SEEDS=$${PITR_JUICEFS_SEEDS:-0..200} $(TESTS) interop --only RandomTrees --time-factor 50
	PITR_ACCIDENT_SEEDS=$${PITR_ACCIDENT_SEEDS:-0..40} $(TESTS) interop --only Accidents. BusyFolders. exactly_as_it_was --time-factor 20
	PITR_ROW_SEEDS=$${PITR_ROW_SEEDS:-0..200} $(TESTS) interop --peer mysql --time-factor 20
	PITR_FILES=$${PITR_FILES:-10000} $(TESTS) interop --only LargeFolder --time-factor 20
	export PITR_MEMORY=full; $(RELEASE_CARGO) test --locked --release --workspace --test it -- memory:: --skip memory::costs --nocapture --test-threads=1

# Benchmarks measure release builds.
bench-build: setup
	$(RELEASE_CARGO) build --locked --release --workspace $(addprefix --bin ,tikv-pitr tikv-pitr-playground tikv-pitr-bench tikv-pitr-scale)

# The release build on the tikv-server in TIKV_SERVER, against a baseline. GB is the size of the data, REGIONS the number of its regions;
# FLAGS=--help lists the other options.
bench-cluster: bench-build
	scripts/interop build pd minio client-go $(if $(BR),pdfront)
	$(BENCHMARK).cluster $(if $(GB),--gb $(GB)) $(if $(REGIONS),--regions $(REGIONS)) $(FLAGS)

# Requests, bytes and connections at a real PD with 100 simulated stores and a million regions; FLAGS=--help lists the options.
bench-scale: bench-build
	scripts/interop build pd
	$(BENCHMARK).scale $(FLAGS)

# What a day of `serve` stores, writes, reads and computes, and how processes share its jobs; FLAGS=--help lists the options.
bench-day: bench-build
	$(BENCHMARK).daily_cost $(FLAGS)

# The lag with default settings, and what a kill of everything loses, on the tikv-server in TIKV_SERVER; FLAGS=--help lists the options.
bench-recovery-point: bench-build
	scripts/interop build pd minio client-go
	$(BENCHMARK).recovery_point $(FLAGS)

# Restores behind 1, 10 and 100 days of changes; PITR_HISTORY_MB is the size of the data.
bench-history: bench-build
	scripts/interop build pd minio
	$(BENCHMARK).long_history --megabytes $${PITR_HISTORY_MB:-20}

# `diff` and the `volumes` commands on JuiceFS volumes with 100,000 and a million files, or with FILES; FLAGS=--help lists the options.
bench-volume: bench-build
	$(BENCHMARK).large_volume $(or $(FILES),100000 1000000) $(FLAGS)

# Lag, catch-up and promotion of a standby on the tikv-server in TIKV_SERVER; FLAGS=--help lists the options.
bench-standby: bench-build
	scripts/interop build pd
	$(BENCHMARK).standby $(FLAGS)

# Lag and store CPU time for keys that sidecars poll, on the tikv-server in TIKV_SERVER; FLAGS=--help lists the options.
bench-polling: bench-build
	scripts/interop build pd
	$(BENCHMARK).polled_volume $(FLAGS)

# Compares `restore point` with that of BR on the same log of a TiDB, on the tikv-server in TIKV_SERVER. BENCH=table_export instead compares
# `tables export` with `br restore point` of that table and Dumpling, and BENCH=table_undo an undo with its UPDATE; FLAGS=--help then lists the options.
bench-br: bench-build
	scripts/interop build pd br tidb dumpling pdfront mysql
	$(BENCHMARK).$(or $(BENCH),br_restore) $(FLAGS)

bench-empty-range: bench-build
	scripts/interop build pd
	$(BENCHMARK).empty_range $(FLAGS)

# What each path costs against what the machine allows; BENCH=capture-grpc runs what begins so.
# Seconds per bench: BENCH_SECONDS.
bench: bench-build
	@$(CARGO_TARGET_DIR)/release/tikv-pitr-bench --filter "$(BENCH)" --seconds "$${BENCH_SECONDS:-6}"
	@$(if $(BENCH),,set -o pipefail; export PITR_MEMORY=full; $(RELEASE_CARGO) test --locked --release --workspace --test it -- memory::costs --nocapture --test-threads=1 | grep -o 'bench sidecar-.*')

# Every decoder for FUZZ_SECONDS (20) each; installs the nightly compiler and cargo-fuzz if they are missing.
fuzz: setup
	@scripts/fuzz

# One seed of the simulation with every step (`make sim SEED=7`); without SEED as many as SEEDS says.
sim: setup
	cargo build --locked --workspace --bin pitr-sim
	@$(CARGO_TARGET_DIR)/debug/pitr-sim $(if $(SEED),replay $(SEED) --trace,run --seeds $(or $(SEEDS),1000))
