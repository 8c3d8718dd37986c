# Needs: Rust (rustup reads rust-toolchain.toml) and a C compiler. The Python test needs python3 with venv.

CARGO ?= cargo
# `make sim SEED=…` runs this one seed and prints its trace.
SEED ?=
# The simulation mode; by default, all modes in turn. One of: generic, voter-restart, power-loss, one-way-cut, pause,
# observers, late-winner, tail-loss, disk-rollback, cloned-disk, handoff, repair, joint-consensus, observer-data-loss,
# disk-full, read-index, corruption, move, rebuild, break-glass, sole-survivor, clock-drift, resume, failovers,
# recreate-topic, clock-jump, suspend, slow-links, groups, groups-mixed, scaling, tiering, refusals.
MODE ?=
# The number of seeds for `make sim`, and the duration of `make sim-long`.
SEEDS ?= 10000
HOURS ?= 1
# `make fuzz` runs this target, by default all in turn, for MINUTES each. With INPUT=file, it replays that one input.
TARGET ?=
MINUTES ?= 10
INPUT ?=

.PHONY: run test test-long chaos dist check fix bench failovers sim sim-mutants sim-long sim-quiet fuzz docs book help

help:            ## list the targets
	@grep -E '^[a-z-]+: .*##' $(MAKEFILE_LIST) | sed -E 's/^([a-z-]+):.*## /  make \1\t/'

run:             ## build, and start a cluster on this machine; Ctrl-C stops it
	@$(CARGO) build --bin quorate
	@exec $${CARGO_TARGET_DIR:-target}/debug/quorate dev

test:            ## the checks and tests that every change must pass; SLOWEST=20 prints the slowest
	@.ci/parts format lint build tests doctests leftovers

test-long:       ## all other tests: thousands of seeds, mutants, faults that need root; ONLY=name filters
	@.ci/parts $(if $(ONLY),,deny docs book fuzz_targets) build long leftovers

chaos:           ## run the weekly chaos job on a private cluster, and print the report's path
	@$(CARGO) build --bin quorate
	@$${CARGO_TARGET_DIR:-target}/debug/quorate chaos weekly --now --private

dist:            ## build a tarball and a .deb into target/packages; BINARY=path packages an existing binary
	@CARGO=$(CARGO) deploy/package/build

check:           ## format, lints, documentation; changes nothing
	@.ci/parts format lint docs

fix:             ## format and apply clippy's automatic fixes
	$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all

bench:           ## measure for ten minutes and write target/bench/index.html; BINARY=path uses an existing binary
	@CARGO=$(CARGO) .ci/bench

failovers:       ## check that abandoned records are resolved: 1 000 simulated failovers, 100 with real processes
	@$(CARGO) run --quiet -p quorate-sim -- --failovers 1000 --short-timeout --seed $(or $(SEED),$$(date +%s))
	@FAILOVERS=100 $(CARGO) test --quiet --workspace --test timing abandoned_records -- --nocapture

sim:             ## simulate a cluster: many seeds, or one with its trace: make sim SEED=42 MODE=voter-restart
	@$(CARGO) run --quiet $(if $(SEED),,--profile sim) -p quorate-sim -- \
		$(if $(SEED),--seed $(SEED),--seeds $(SEEDS)) $(if $(MODE),--mode $(MODE))

sim-mutants:     ## disable each protocol rule in turn; the expected checker must catch it
	@$(CARGO) run --quiet --profile sim -p quorate-sim -- --mutants

sim-long:        ## simulate fresh seeds for HOURS=1
	@$(CARGO) run --quiet --profile sim -p quorate-sim -- --hours $(HOURS) $(if $(MODE),--mode $(MODE))

sim-quiet:       ## simulate HOURS=4 without faults; no failover may happen
	@$(CARGO) run --quiet --profile sim -p quorate-sim -- --quiet $(HOURS)

fuzz:            ## fuzz the parsers of untrusted bytes, ten minutes each: make fuzz TARGET=batch MINUTES=1
	@CARGO="$(CARGO)" TARGET="$(TARGET)" MINUTES="$(MINUTES)" INPUT="$(INPUT)" .ci/fuzz

book:            ## render the book into target/book
	@.ci/book

docs:            ## build the API documentation
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --workspace --no-deps
