#!/usr/bin/env bash
# Runs the given test stages in order:
#
#   short        vet and the unit tests; results are cached
#   smoke        one system test of the whole daemon
#   race         the unit tests under the race detector
#   kernel       the package tests that short skipped, such as the datapath's; run short first
#   node         system tests on simulated nodes, the testbed, the demo and the benchmarks' tests
#   node-race    the system tests with a daemon under the race detector, except those of load and memory
#   robustness   the differential test: single faults, regression schedules and planted bugs
#   regressions  only its regression schedules
#   random       its random schedules for SEEDS, such as 1-8
#   deploy       binaries, image, manifests, chart and alerts
#   cluster      end-to-end tests on a real Kubernetes cluster
#   kernels      kernel tests on other Linux versions, in qemu
#
# Only node, node-race, robustness, regressions and cluster retry a failed test, once: they
# count lost queries, which a stalled host can cause. Retried tests are listed at the end.
# Logs are in .cache/test.
set -euo pipefail
cd "$(dirname "$0")/.."
logs=$PWD/.cache/test
gotestsum=$PWD/.cache/gotestsum
mkdir -p "$logs"
rm -f "$logs"/*.retried

# tests STAGE MODULE PACKAGES FLAG...
tests() {
	local stage=$1 log=$logs/$1 module=$2 packages=$3 retry=() rc=0
	shift 3
	case $stage in
	node | node-race | cluster) retry=(--rerun-fails=1 --rerun-fails-run-root-test --rerun-fails-report "$log.retried") ;;
	# A busy host makes many schedules inconclusive at once, and by default over 10 failures are not retried.
	robustness | regressions) retry=(--rerun-fails=1 --rerun-fails-max-failures=40 --rerun-fails-report "$log.retried") ;;
	esac
	(cd "$module" && "$gotestsum" --format pkgname --format-hide-empty-pkg --hide-summary skipped --jsonfile "$log.json" \
		--packages "$packages" "${retry[@]}" -- "$@") || rc=$?
	# Summarize the skips of testenv.Missing, which logs "missing: REASON".
	sed -n 's/.*"Output":"[^"]*: missing: \(.*\)\\n"}$/\1/p' "$log.json" | sort | uniq -c |
		sed 's/^ *\([0-9]*\)/skipped \1: missing:/'
	# Show the differential test's totals, which are otherwise printed only for a failed run.
	sed -nE 's/.*"Test":"(Test(Faults|Schedules)[^"]*)","Output":"[^:]*:[0-9]+: ([0-9]+ lookups: .*|exception to .*)\\n"}$/\1: \3/p' "$log.json" |
		sed 's/\\//g'
	return $rc
}

# product filters out the lines for packages that are not part of dnsguard itself.
product() { grep -vE '/(bench|e2e)(/|$)'; }

stage_short() { tests short . ./... -short -vet=all; }

stage_smoke() { tests smoke . ./e2e/node -vet=off -count=1 -run '^TestSmoke$'; }

# With more than one CPU, Go 1.26's race detector can crash on two timers that expire together in a
# synctest bubble (https://go.dev/issue/78156). Finding races does not need parallel execution.
stage_race() { CGO_ENABLED=1 tests race . "$(go list ./... | product | paste -sd ' ')" -short -vet=off -race -cpu 1; }

stage_kernel() {
	local skipped packages names
	skipped=$(sed -n 's/.*"Action":"skip","Package":"\([^"]*\)","Test":"\(Test[^"/]*\).*/\1 \2/p' "$logs/short.json" | product)
	packages=$(cut -d ' ' -f 1 <<<"$skipped" | sort -u | paste -sd ' ')
	names=$(cut -d ' ' -f 2 <<<"$skipped" | sort -u | paste -sd '|')
	tests kernel . "$packages" -vet=off -count=1 -p 1 -timeout 20m -run "^($names)\$"
}

stage_node() {
	go run ./e2e/build node # compiling during the tests would disturb them
	tests node . "./e2e/testbed/... ./e2e/node ./e2e/demo ./bench/..." -vet=off -count=1 -p 1 -timeout 20m
}

# Every process writes its race reports to a file, so that they also count if the daemon is
# killed or the test passes when retried. By default each process would sleep for 1 s at exit.
stage_node-race() {
	local reports=$logs/races rc=0
	rm -rf "$reports"
	mkdir "$reports"
	go run ./e2e/build node
	CGO_ENABLED=1 GORACE="log_path='$reports/pid' atexit_sleep_ms=0" \
		tests node-race . ./e2e/node -vet=off -count=1 -race -timeout 20m || rc=$?
	if grep -rh '' "$reports"; then
		echo "$0: the race detector reported the above; see $reports" >&2
		return 1
	fi
	return $rc
}

stage_robustness() { tests robustness . ./e2e/robustness -vet=off -count=1 -timeout 25m; }

stage_regressions() { tests regressions . ./e2e/robustness -vet=off -count=1 -timeout 25m -run '^TestSchedules$'; }

stage_random() {
	tests random . ./e2e/robustness -vet=off -count=1 -timeout 0 -run '^TestSchedules$' -args -seeds "${SEEDS:?set it to a range such as 1-8}"
}

stage_deploy() {
	go run -C deploy ./release -arch amd64,arm64 -out "$logs/dist"
	tests deploy deploy ./... -vet=all
}

stage_cluster() { tests cluster . ./e2e/cluster -vet=off -count=1 -timeout 40m; }

stage_kernels() { scripts/kernels.sh; }

# precompile fills the build cache for later stages, which also report its errors.
precompile() {
	chrt --idle --pid 0 "$BASHPID"
	go run ./e2e/build cluster || true
	GOARCH=arm64 go build -o /dev/null ./cmd/dnsguard || true
	go test -C deploy -vet=all -exec true ./... || true
}

# The kernel and node stages mostly wait, so a full run compiles during them at idle priority.
# The job gets its own process group but stays in this session: see "autogroup" in sched(7).
compiler=
stop_compiler() {
	[ -z "$compiler" ] || kill -- "-$compiler" 2>/dev/null || true
	compiler=
}
trap stop_compiler EXIT

for stage; do
	if ! declare -F "stage_$stage" >/dev/null; then
		echo "$0: unknown stage $stage; the stages are listed at the top of this script" >&2
		exit 2
	fi
done
for stage; do
	begin=$SECONDS
	echo "== $stage"
	if [[ $stage =~ ^(kernel|node)$ && " $* " == *" cluster "* ]]; then
		set -m
		precompile >"$logs/precompile.log" 2>&1 &
		compiler=$!
		set +m
	fi
	"stage_$stage"
	stop_compiler
	echo "== $stage passed in $((SECONDS - begin)) s"
done
echo "retried tests: $(cat "$logs"/*.retried 2>/dev/null | grep . || echo none)"
