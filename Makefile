VERSION ?= $(shell git describe --tags --always --dirty 2>/dev/null || echo unknown)
IMAGE   ?= ghcr.io/dnsguard/dnsguard
PLUGINS ?= linux/amd64 linux/arm64 darwin/amd64 darwin/arm64 windows/amd64
TOOLS   := .cache/bin/.built

# All targets use the same flags, so that they share the build cache.
export CGO_ENABLED := 0
export GOFLAGS     += -trimpath

.PHONY: build dist release test test-race test-kernel test-kernels test-node test-node-race test-robustness test-regressions test-deploy test-all test-deps
.PHONY: fuzz lint fmt tools demo bench-node bench-api losses samples clean
.NOTPARALLEL:
build: ## bin/dnsguard and bin/kubectl-dnsguard, static binaries
	go build -buildvcs=false -ldflags '-s -w -X main.version=$(VERSION)' -o bin/ ./cmd/...
dist: ## dist/ for this host's architecture: image, manifests, chart and plugin
	go run -C deploy ./release
release: ## dist/: binaries, images, module lists, install.yaml, chart, plugin archives, krew manifest, checksums
	go run -C deploy ./release -verify -version $(VERSION) -image $(IMAGE) -arch amd64,arm64 -plugins '$(PLUGINS)' $(RELEASEFLAGS)
demo: build ## DNS incidents with and without dnsguard; SCENARIO=kill, hang or upgrade (root)
	go build -buildvcs=false -o bin/demo ./e2e/demo
	bin/demo $(if $(SCENARIO),-scenario $(SCENARIO))
test: .cache/gotestsum ## vet, unit tests and one system test (skipped without root)
	scripts/test.sh short smoke
test-race: .cache/gotestsum ## unit tests under the race detector
	scripts/test.sh race
test-kernel: .cache/gotestsum test-deps ## datapath, conntrack and netfilter tests on this kernel (root)
	scripts/test.sh short kernel
test-kernels: test-deps ## kernel tests on Linux 5.10, 6.1 and the latest, in qemu
	scripts/test.sh kernels
test-node: .cache/gotestsum test-deps ## system tests with real CoreDNS, libc and Istio (root)
	scripts/test.sh node
test-node-race: .cache/gotestsum test-deps ## the same with a daemon under the race detector, without the load tests (root)
	scripts/test.sh node-race
test-robustness: .cache/gotestsum test-deps ## compare with a node without dnsguard under faults; SEEDS=1-8 adds random ones (root)
	scripts/test.sh robustness $(if $(SEEDS),random)
test-regressions: .cache/gotestsum test-deps ## only the regression schedules of test-robustness (root)
	scripts/test.sh regressions
test-deploy: .cache/gotestsum test-deps ## binaries, image, manifests, chart and alerts
	scripts/test.sh deploy
test-all: .cache/gotestsum test-deps ## all of the above except test-node-race, and a real cluster (root)
	scripts/test.sh short race kernel node robustness deploy cluster kernels
test-deps:
	scripts/deps.sh test
fuzz: ## each fuzz target for FUZZTIME=30s
	scripts/fuzz.sh
lint: $(TOOLS) ## static checks
	scripts/deps.sh lint
	scripts/lint.sh
fmt: $(TOOLS)
	.cache/bin/gofumpt -w $$(git ls-files '*.go')
bench-node: build ## compare with NodeLocal DNSCache and unbound, and regenerate the results; needs an idle host (root)
	scripts/deps.sh bench-node
	go run ./bench/node $(NODEFLAGS)
bench-api: build ## measure the load on a real API server, and regenerate docs/sizing.md; needs an idle host (root)
	go run ./bench/api
losses: test-deps ## regenerate e2e/LOSSES.md on a real cluster (root)
	go test -C e2e/cluster -count=1 -v -timeout 90m -run TestLosses . -losses $(CURDIR)/e2e/LOSSES.md
samples: test-deps ## regenerate the sample output in README.md and the quick start on a real cluster (root)
	go test -C e2e/cluster -count=1 -v -timeout 40m -run TestInstall . -samples
clean:
	rm -rf bin dist .cache
tools: $(TOOLS)
.cache/gotestsum: tools/go.mod
	go build -C tools -o ../$@ gotest.tools/gotestsum
$(TOOLS): tools/go.mod tools/go.sum
	@echo 'building the pinned tools into .cache/bin; this takes a few minutes, once'
	go build -C tools -gcflags=all=-dwarf=false -gcflags=std= -ldflags '-s -w' -o ../.cache/bin/ tool && touch $@
