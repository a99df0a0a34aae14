# `make demo` runs the main job; `make test` is what CI runs. Both set up what is missing first.
include scripts/env.mk

.PHONY: setup build package test embedded lint demo playground soak bench bench-history sim fuzz interop interop-build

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
	$(if $(PROGRAM),,cargo build --locked --release -p pitr-sidecar --bin tikv-pitr)
	@scripts/package $(or $(PROGRAM),$(CARGO_TARGET_DIR)/release/tikv-pitr) $(or $(DIST),dist)

# Real servers and tools for the tests (Go builds them, into the cache; br takes ten minutes once; Azurite comes from npm). Without Go or Node.js the
# tests that need them say so and are left out, but in CI (CI is set) that is a failure.
interop-build:
	@scripts/interop build || { [ $$? = 3 ] && [ -z "$$CI" ]; }

test: build embedded interop-build
	$(PITR_VENV)/bin/python scripts/tests

# Every test against a real peer, one line each: `interop PEER TEST ok|FAIL|absent`; PEER=br runs those of br.
# PEER=tikv needs TIKV_SERVER=/path/to/tikv-server, PEER=released needs PITR_RELEASED=/path/to/tikv-pitr of the released version.
# PITR_ROUNDS is the number of an operator's worst days (3).
interop: build interop-build
	@$(PITR_VENV)/bin/python tests/interop/run.py $(PEER)

# What an engine fork links: both libraries without RocksDB, gRPC and the clouds' HTTP client, and the example engine.
embedded: setup
	cargo check --locked -p pitr-observer -p pitr-restore-worker --no-default-features
	cargo check --locked -p pitr-toy-engine
	@! cargo tree --locked -p pitr-observer -p pitr-restore-worker --no-default-features -e normal | grep -E 'rocksdb|reqwest' || \
	{ echo 'embedded: a library links RocksDB or an HTTP client without its feature'; exit 1; }

lint: setup
	cargo fmt --check
	cargo clippy --locked --workspace --all-targets -- -D warnings
	@if command -v cargo-deny >/dev/null; then cargo deny check bans licenses sources; \
	else echo 'lint: cargo-deny is not installed; licences and sources are not checked'; fi
	@$(PITR_VENV)/bin/pip install --quiet --disable-pip-version-check --only-binary :all: ruff==0.17.7 mypy==2.4.1
	$(PITR_VENV)/bin/ruff check --no-cache
	$(PITR_VENV)/bin/mypy --strict --cache-dir /dev/null --scripts-are-modules scripts/rocksdb scripts/tests

# `make demo PD=real` runs it on a real PD.
demo: build $(if $(filter real,$(PD)),interop-build)
	@$(PITR_VENV)/bin/python demo/demo.py $(if $(filter real,$(PD)),--real-pd)

playground: build
	@$(PITR_VENV)/bin/python demo/playground.py

# The long rounds and the full sizes of the memory tests: PITR_ROUNDS is the number of kills and of faulty runs (CI runs 3 of each).
soak: build
	PITR_ROUNDS=$${PITR_ROUNDS:-10} cargo test --locked -p pitr-sidecar --test it -- soak --nocapture
	PITR_DAYS=$${PITR_DAYS:-30} cargo test --locked -p pitr-archive --lib -- many_small_flushes --nocapture
	PITR_ROUNDS=$${PITR_ROUNDS:-20} $(PITR_VENV)/bin/python tests/interop/run.py pd
	PITR_MEMORY=full cargo test --locked -p pitr-sidecar --test it -- memory:: --nocapture --test-threads=1

# Restores behind 1, 10 and 100 days of changes; PITR_HISTORY_MB is the size of the data.
bench-history: build
	scripts/interop build pd minio
	cargo build --locked --workspace --bin tikv-pitr-bench
	PYTHONPATH=tests $(PITR_VENV)/bin/python -m interop.benchmarks.long_history --megabytes $${PITR_HISTORY_MB:-20}

# What each path costs against what the machine allows; BENCH=capture-grpc runs what begins so.
# About three minutes; seconds per bench: BENCH_SECONDS.
bench: setup
	cargo build --locked -p pitr-bench
	@$(CARGO_TARGET_DIR)/debug/tikv-pitr-bench --filter "$(BENCH)" --seconds "$${BENCH_SECONDS:-6}"
	@$(if $(BENCH),,cargo test --locked --workspace --test it -- memory::costs --ignored --nocapture --test-threads=1 | grep -o 'bench sidecar-.*')

# Every decoder for FUZZ_SECONDS (20) each; installs the nightly compiler and cargo-fuzz if they are missing.
fuzz: setup
	@scripts/fuzz

# One seed of the simulation with every step (`make sim SEED=7`); without SEED as many as SEEDS says.
sim:
	cargo run --locked -q -p pitr-sim -- $(if $(SEED),replay $(SEED) --trace,run --seeds $(or $(SEEDS),1000))
