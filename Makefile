# Each target calls a script in scripts/. The header of each script documents its arguments and settings.

.DEFAULT_GOAL := help
.PHONY: run build test test-all nightly dist image lint fuzz crash conformance differential dashboard bench gen cover help

run: ## watch sensors, a broker and a stand-in cloud through an outage; needs only Go; CLOUD=URL uses a real Pulsar
	@scripts/dev/playground

build: ## build bin/wayside for this machine; TAGS=lean leaves out Kafka, rules and the WebSocket API
	@scripts/dev/build

test: ## run the fast tests; needs only Go
	@scripts/ci/test

test-all: test ## also run lint, govulncheck, race detector, real Pulsar, clients and browser; needs scripts/ci/setup
	@scripts/ci/test-all

nightly: ## run the slow tests (3.5 hours); LONG=1 runs their long forms, PARTS="A B" some of them; SEED=N repeats a run
	@scripts/ci/nightly $(if $(LONG),--long) $(PARTS)

dist: ## build reproducible binaries, Debian packages and checksums for every platform; PLATFORM=arm64 builds one, TAGS=lean a lean one
	@scripts/release/dist $(PLATFORM)

image: ## build the container image with Docker, Podman or Buildah; PLATFORM=linux/arm/v7 cross-compiles
	@scripts/release/image $(PLATFORM)

lint: ## run golangci-lint, ESLint, Prettier, ruff, mypy, shellcheck and actionlint
	@scripts/ci/lint

fuzz: ## run every fuzz target for FUZZTIME (10m)
	@scripts/ci/fuzz $(FUZZTIME)

crash: build ## kill the broker at random moments, ROUNDS (20) times; SEED=N repeats a run
	@scripts/e2e/crash/run $(or $(ROUNDS),20) $(SEED)

conformance: build ## run the Python, Java, Node.js and Go clients against the built broker
	@scripts/e2e/clients/run

differential: build ## compare the built broker with a real Pulsar, frame by frame
	@scripts/e2e/differential/run

dashboard: build ## test the dashboard in a headless browser; PICTURES=DIR keeps the screenshots
	@scripts/e2e/dashboard/run $(PICTURES)

bench: build ## measure a simulated SD card and this disk, and generate docs/reference/benchmarks.md (50 minutes); needs root
	@scripts/bench/measure

gen: ## regenerate the protobuf code and the reference pages
	@scripts/dev/gen

cover: ## report test coverage
	@scripts/ci/cover

help: ## list the targets
	@sed -n 's/^\([a-z-]*\):.*## /\1\t/p' $(MAKEFILE_LIST) | awk -F'\t' '{ printf "make %-12s %s\n", $$1, $$2 }'
