#!/usr/bin/env bash
# Runs stages of tests, in the order given:
#
#   short    vet, and every test that needs neither the kernel nor long; go keeps the results
#   smoke    the whole program once, in network namespaces
#   kernel   what short left out, one package at a time: some tests count losses under load
#   race     short again under the race detector, for packages with locks
#   deploy   the binaries and the image, manifests, chart, alerts
#   e2e      Kubernetes end to end
#   kernels  kernel tests on Debian's other kernels, in qemu
#
# A test that fails runs once more, and is named at the end. All output is in .cache/test.
set -euo pipefail
cd "$(dirname "$0")/.."
logs=$PWD/.cache/test
gotestsum=$PWD/.cache/bin/gotestsum
mkdir -p "$logs"
rm -f "$logs"/*.again

# tests STAGE MODULE PACKAGES FLAG...
tests() {
	local log=$logs/$1 module=$2 packages=$3 rc=0
	shift 3
	(cd "$module" && "$gotestsum" --format pkgname --format-hide-empty-pkg --hide-summary skipped --jsonfile "$log.json" \
		--packages "$packages" --rerun-fails=1 --rerun-fails-run-root-test --rerun-fails-abort-on-data-race \
		--rerun-fails-report "$log.again" -- "$@") || rc=$?
	# testenv.Missing says "missing: REASON".
	sed -n 's/.*"Output":"[^"]*: missing: \(.*\)\\n"}$/\1/p' "$log.json" | sort | uniq -c |
		sed 's/^ *\([0-9]*\)/skipped \1: missing:/'
	return $rc
}

stage_short() { tests short . ./... -short -vet=all; }

stage_smoke() { tests smoke . ./e2e/node -vet=off -count=1 -run '^TestSmoke$'; }

stage_kernel() {
	local left packages names compiler rc=0
	left=$(sed -n 's/.*"Action":"skip","Package":"\([^"]*\)","Test":"\(Test[^"/]*\).*/\1 \2/p' "$logs/short.json" | grep -v /e2e/cluster)
	packages=$(cut -d ' ' -f 1 <<<"$left" | sort -u | paste -sd ' ')
	names=$(cut -d ' ' -f 2 <<<"$left" | sort -u | paste -sd '|')
	# These tests wait for half of their time: what later stages need is compiled meanwhile, with
	# idle priority. A process group of its own, but the same session: sched(7), "autogroup".
	set -m
	compile >"$logs/compile.log" 2>&1 &
	compiler=$!
	set +m
	tests kernel . "$packages" -vet=off -count=1 -p 1 -timeout 20m -run "^($names)\$" || rc=$?
	kill -- "-$compiler" 2>/dev/null || true
	return $rc
}

# compile fills go's cache for the stages after kernel. What fails here fails there.
compile() {
	chrt --idle --pid 0 "$BASHPID"
	go run -C e2e ./build || true
	locking | CGO_ENABLED=1 xargs go test -vet=off -race -exec true || true
	go test -C deploy -vet=all -exec true ./... || true
}

# locking lists the packages with locks, in which there can be races.
locking() {
	go list -f '{{range .Imports}}{{if eq . "sync" "sync/atomic"}}{{$.ImportPath}}{{"\n"}}{{end}}{{end}}' ./... |
		grep -v -e /bench/ -e /e2e/ | sort -u
}

stage_race() { CGO_ENABLED=1 tests race . "$(locking | paste -sd ' ')" -short -vet=off -race; }

stage_deploy() {
	scripts/dist.sh
	tests deploy deploy ./... -vet=all
}

stage_e2e() { tests e2e . ./e2e/cluster -vet=all -count=1 -timeout 30m; }

stage_kernels() { scripts/kernels.sh; }

for stage; do
	begin=$SECONDS
	echo "== $stage"
	"stage_$stage"
	echo "== $stage passed in $((SECONDS - begin)) s"
done
echo "tests that needed a second try: $(cat "$logs"/*.again 2>/dev/null | grep . || echo none)"
