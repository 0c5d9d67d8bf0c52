#!/usr/bin/env bash
# Runs the given stages in order, also after a failure, and prints a summary. No test is retried.
# The Makefile builds and installs what they need. Logs are in .cache/test.
#
# make check:
#   unit         the unit tests
#   smoke        the whole daemon on loopback and, as root, on a simulated node
#   race         the unit tests under the race detector
#   kernel       the packages with tests that need root, such as the datapath's
#   system       system tests on simulated nodes, and the tests of the testbed, the demo and the benchmarks
#   deploy       binaries, image, manifests, chart and alerts
# make test-long:
#   load         the tests that count losses or compare durations in real time
#   robustness   the differential test: single faults, regression schedules and planted bugs
#   cluster      end-to-end tests on a real Kubernetes cluster
#   kernels      kernel tests on other Linux versions, in qemu
# Neither:
#   node-race    the system tests of e2e/node with a daemon under the race detector
#   random       the differential test's random schedules for SEEDS, such as 1-8
#
# Go caches the results of unit and race, unless GOFLAGS has -count=1. Keep this script
# compatible with macOS, which has bash 3.2 and BSD's tools.
set -euo pipefail
cd "$(dirname "$0")/.."
logs=$PWD/.cache/test
gotestsum=$PWD/.cache/gotestsum

# tests PACKAGES FLAG... runs go test, and logs its events for the current stage. It leaves vet to
# "make lint", so that a check which a later Go adds does not fail "make test".
tests() {
	local packages=${1:?no package matches}
	shift
	"$gotestsum" --format pkgname --format-hide-empty-pkg --hide-summary skipped --jsonfile "$logs/$stage.json" \
		--packages "$packages" -- -vet=off "$@"
}

# packages_with TEXT FIELDS FLAG... lists the packages that have TEXT in the given fields of go list.
packages_with() {
	local text=$1 fields=$2
	shift 2
	go list -f "{{.ImportPath}} {{print $fields}}" "$@" ./... | grep -F "$text" | cut -d ' ' -f 1
}

# product filters out the packages that are not part of dnsguard itself.
product() { grep -vE '/(bench|e2e)(/|$)'; }

stage_unit() { tests ./... -short; }

stage_smoke() {
	local packages=./e2e/demo
	[ "$(id -u)" -ne 0 ] || packages+=" ./e2e/node"
	tests "$packages" -tags system -count=1 -run '^TestSmoke$'
}

# With more than one CPU, Go 1.26's race detector can crash on two timers that expire together in a
# synctest bubble (https://go.dev/issue/78156). Finding races does not need parallel execution.
stage_race() { CGO_ENABLED=1 tests "$(go list ./... | product)" -short -race -cpu 1; }

# Tests that need root import testenv. They mostly wait, so four packages can share even two CPUs.
stage_kernel() { tests "$(packages_with /testenv '.TestImports .XTestImports' | product)" -count=1 -p 4; }

stage_system() {
	go run ./e2e/build node
	tests "./e2e/... ./bench/..." -tags system -count=1 -p 4 -timeout 15m
}

stage_deploy() {
	cd deploy
	go run ./release -arch amd64,arm64 -out "$logs/dist"
	tests ./... -count=1
}

# With -p 1, no other package runs or compiles during a measurement.
stage_load() {
	local packages
	packages=$(packages_with _long_test.go '.TestGoFiles .XTestGoFiles' -tags long | grep -vE '/(robustness|cluster)$')
	go run ./e2e/build node
	tests "$packages" -tags long -count=1 -p 1 -timeout 30m
}

stage_robustness() {
	go run ./e2e/build node
	tests ./e2e/robustness -tags long -count=1 -timeout 40m
}

stage_cluster() {
	go run ./e2e/build cluster
	tests ./e2e/cluster -tags long -count=1 -timeout 70m
}

stage_kernels() { scripts/kernels.sh; }

# Every process writes its race reports to a file, so that they also count if the daemon is
# killed. By default each process would sleep for 1 s at exit.
stage_node-race() {
	local reports=$logs/races rc=0
	rm -rf "$reports"
	mkdir "$reports"
	go run ./e2e/build node
	CGO_ENABLED=1 GORACE="log_path='$reports/pid' atexit_sleep_ms=0" \
		tests ./e2e/node -tags system -count=1 -race -timeout 20m || rc=$?
	if grep -rh '' "$reports"; then
		echo "$0: the race detector reported the above; see $reports" >&2
		return 1
	fi
	return $rc
}

stage_random() {
	tests ./e2e/robustness -tags long -count=1 -timeout 0 -run '^TestSchedules$' \
		-args -seeds "${SEEDS:?set it to a range such as 1-8}"
}

# logged REGEX LOG prints the matching messages of the differential test, grouped by schedule.
logged() {
	local name='Test(Faults|Schedules)[^"]*' text=$1
	sed -nE 's/.*"Test":"('"$name"')","Output":" *([^ :]*:[0-9]+: )?('"$text"')\\n"}$/\1: \4/p' "$2" |
		sed 's/\\//g' | sort -s -k 1,1
}

for stage in "${@:-}"; do
	if ! declare -F "stage_$stage" >/dev/null; then
		echo "$0: unknown stage '$stage'; the stages are listed at the top of this script" >&2
		exit 2
	fi
done

trap 'bash scripts/restore-owner.sh' EXIT
mkdir -p "$logs"
summary=$logs/summary.txt
: >"$summary"
trap 'exit 130' INT
status=0
set +e # "stage || ..." would instead disable -e inside the stage
for stage; do
	echo "== $stage"
	log=$logs/$stage.json
	: >"$log"
	begin=$SECONDS
	(
		set -e
		"stage_$stage"
	)
	rc=$?
	result=ok
	if [ $rc -ne 0 ]; then
		result=FAIL
		status=1
	fi
	logged '[0-9]+ lookups: .*' "$log" # the totals, which gotestsum shows only for a failed run
	printf '%-4s  %-10s %5d s\n' "$result" "$stage" $((SECONDS - begin)) >>"$summary"
	{
		awk -f scripts/summary.awk "$log" | sort
		logged '(VIOLATION of|clients:|names:|to repeat:) .*' "$log"
	} | sed 's/^/      /' >>"$summary"
done
echo "== summary after $SECONDS s"
cat "$summary"
[ $status -eq 0 ]
