VERSION ?= $(shell git describe --tags --always --dirty 2>/dev/null || echo unknown)
IMAGE   ?= ghcr.io/dnsguard/dnsguard
TOOLS   := .cache/bin/.built

# The same for all, so that nothing is compiled twice: most of a first run's time is that.
export CGO_ENABLED := 0
export GOFLAGS     += -trimpath

.PHONY: build dist release test test-all fuzz lint fmt demo bench bench-node bench-servers losses clean
.NOTPARALLEL:
build: ## bin/dnsguard, one static binary
	go build -buildvcs=false -ldflags '-s -w -X main.version=$(VERSION)' -o bin/dnsguard ./cmd/dnsguard
dist: ## bin/dnsguard-linux-amd64 and -arm64
	scripts/dist.sh
release: ## dist/: binaries, images, module lists, install.yaml, chart, checksums
	VERSION=$(VERSION) scripts/dist.sh --verify
	go run -C deploy ./release -version $(VERSION) -image $(IMAGE) $(RELEASEFLAGS) ../bin ../dist
demo: build ## DNS incidents with and without dnsguard; SCENARIO=kill, hang or upgrade (root)
	go build -buildvcs=false -o bin/demo ./e2e/demo
	bin/demo $(if $(SCENARIO),-scenario $(SCENARIO))
test: .cache/bin/gotestsum ## vet, the tests that need no kernel, the program once in namespaces
	scripts/test.sh short smoke
test-all: .cache/bin/gotestsum ## every test: kernel, race, image, Kubernetes, other kernels (root)
	scripts/deps.sh test
	scripts/test.sh short kernel race deploy e2e kernels
fuzz: ## each fuzz target for FUZZTIME=30s
	scripts/fuzz.sh
lint: $(TOOLS) ## static checks
	scripts/deps.sh lint
	scripts/lint.sh
fmt: $(TOOLS)
	.cache/bin/gofumpt -w $$(git ls-files '*.go')
bench: bench-node bench-servers ## both benchmarks; need an idle host (root)
bench-node: build ## a typical node: no cache, NodeLocal DNSCache's configuration, dnsguard
	scripts/deps.sh bench-node
	go run ./bench/node $(NODEFLAGS)
bench-servers: build ## cost per query, compared with other DNS caches
	scripts/deps.sh bench
	go build -C bench/peers -buildvcs=false -ldflags '-s -w' -o ../../.cache/bench/ ./coredns
	go build -o .cache/bench/ ./bench/load ./bench/echo ./bench/run
	.cache/bench/run $(BENCHFLAGS)
losses: ## docs/LOSSES.md: what clients lose when a cluster's parts fail, on real nodes (root)
	scripts/deps.sh test
	go test -C e2e/cluster -count=1 -v -timeout 90m -run TestLosses . -losses $(CURDIR)/docs/LOSSES.md
clean:
	rm -rf bin dist .cache
.cache/bin/gotestsum: tools/go.mod
	go build -C tools -o ../$@ gotest.tools/gotestsum
$(TOOLS): tools/go.mod tools/go.sum
	@echo 'building the pinned tools into .cache/bin: minutes the first time, nothing later'
	go build -C tools -gcflags=all=-dwarf=false -gcflags=std= -ldflags '-s -w' -o ../.cache/bin/ tool && touch $@
