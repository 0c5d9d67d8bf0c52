VERSION ?= $(shell git describe --tags --always --dirty 2>/dev/null || echo unknown)
IMAGE   ?= ghcr.io/dnsguard/dnsguard
PLUGINS ?= linux/amd64 linux/arm64 darwin/amd64 darwin/arm64 windows/amd64
TOOLS   := .cache/bin/.built
LINUX   := $(filter Linux,$(shell uname -s))
ROOT    := $(filter 0,$(shell id -u))
BUILD    = go build -buildvcs=false -ldflags '-s -w -X "main.version=$(VERSION)"' -o bin/
# "make demo" and "make test" start scripts with bash, since some programs unpack a ZIP without file modes.
CHOWN   := bash scripts/restore-owner.sh

# All targets use the same flags, so that they share the build cache.
export CGO_ENABLED := 0
export GOFLAGS     += -trimpath
# sudo removes Go's standard directory from PATH.
export PATH := $(PATH):/usr/local/go/bin
# The go command would fail in GOPATH mode, or below a go.work that does not list this module.
export GO111MODULE := on
export GOWORK      := off
# With CDPATH, a script's "cd scripts/.." can lead to another project. POSIX mode rejects function names with a hyphen.
unexport CDPATH POSIXLY_CORRECT

.PHONY: build dist release demo check check-tests test-long test-all test test-race test-kernel test-system test-deploy
.PHONY: test-load test-robustness test-cluster test-kernels test-node-race test-random fuzz lint vulncheck fmt
.PHONY: bench-node bench-api samples clean help root test-deps long-deps
.NOTPARALLEL:

build: ## bin/kubectl-dnsguard and, on Linux, bin/dnsguard; static binaries
	$(BUILD) ./cmd/...
	@$(CHOWN)
dist: ## dist/ for this host's architecture: image, manifests, chart and plugin
	go run -C deploy ./release
release: ## dist/: binaries, images, module lists, install.yaml, chart, plugin archives, krew manifest, checksums
	go run -C deploy ./release -verify -version $(VERSION) -image $(IMAGE) -arch amd64,arm64 -plugins '$(PLUGINS)' $(RELEASEFLAGS)
demo: ## DNS incidents with and without dnsguard; as root, also SCENARIO=kill, hang or upgrade
ifeq ($(LINUX),)
	@echo 'The demo needs Linux. Try dnsguard on kind with scripts/quickstart.sh (docs/start/quickstart.md).'
else
	@echo 'building dnsguard; the first time, this takes a minute or two'
	@$(BUILD) ./cmd/dnsguard ./e2e/demo
	@$(CHOWN)
	bin/demo $(if $(SCENARIO),-scenario $(SCENARIO))
endif

test: .cache/gotestsum ## unit tests; on Linux, also a run of the daemon
	bash scripts/test.sh unit $(if $(LINUX),smoke)
check: root lint check-tests ## the gate, which every change must pass
check-tests: root test-deps test ## the gate without lint
	scripts/test.sh race kernel system deploy
test-long: root long-deps .cache/gotestsum ## load, differential, cluster and other kernels; needs an idle host
	scripts/test.sh load robustness cluster kernels
test-all: check test-long ## the gate and the long suite

# Only make test may pass by skipping the tests whose prerequisites are missing.
check-tests: export DNSGUARD_REQUIRE_KERNEL = 1
test-%: export DNSGUARD_REQUIRE_KERNEL = 1

# test-STAGE runs one of the stages that scripts/test.sh describes.
test-race test-deploy: test-%: test-deps .cache/gotestsum
	scripts/test.sh $*
test-kernel test-system test-node-race test-load test-robustness test-random: test-%: root test-deps .cache/gotestsum
	scripts/test.sh $*
test-cluster: root long-deps .cache/gotestsum
	scripts/test.sh cluster
test-kernels: long-deps
	scripts/test.sh kernels

fuzz: ## each fuzz target for FUZZTIME=30s
	scripts/fuzz.sh
lint: $(TOOLS) ## static checks
	scripts/deps.sh lint
	scripts/lint.sh
vulncheck: ## known vulnerabilities; not in the gate, because the result changes with the database
	go tool -modfile=tools/go.mod govulncheck ./...
fmt: $(TOOLS) ## format the Go code
	.cache/bin/gofumpt -w $$(git ls-files '*.go')

bench-node: root build ## compare with NodeLocal DNSCache and unbound, and regenerate the results; needs an idle host
	scripts/deps.sh bench-node
	go run ./bench/node $(NODEFLAGS)
bench-api: root build ## measure the load on a real API server, and regenerate docs/guide/large-clusters.md; needs an idle host
	go run ./bench/api
samples: root long-deps ## regenerate the sample output in README.md and the quick start, with the demo and a real cluster
	go test -C e2e/cluster -tags long -count=1 -v -timeout 40m -run TestInstall . -samples
	go test -tags long -count=1 -v -run TestScenarios/incident ./e2e/demo -samples
clean: ## delete bin/, dist/ and .cache/
	rm -rf bin dist .cache
help: ## this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "%-12s %s\n", $$1, $$2 }' Makefile
	@echo 'test-STAGE   one of the stages in scripts/test.sh'

root:
	$(if $(and $(LINUX),$(ROOT)),,$(error make $(MAKECMDGOALS) needs Linux and root))
test-deps:
	scripts/deps.sh test
long-deps:
	scripts/deps.sh test long
.cache/gotestsum: tools/go.mod
	go build -C tools -o ../$@ gotest.tools/gotestsum
$(TOOLS): tools/go.mod tools/go.sum
	@echo 'building the pinned tools into .cache/bin; this takes a few minutes, once'
	go build -C tools -gcflags=all=-dwarf=false -gcflags=std= -ldflags '-s -w' -o ../.cache/bin/ tool && touch $@
	@$(CHOWN)
