#!/usr/bin/env bash
# Runs every fuzz target. go test saves a failing input under testdata; commit it with
# the fix, so that it becomes a regression test. The datapath's target needs root.
#
#   FUZZTIME=30s                 duration per target
#   fuzz.sh [DIRECTORY PATTERN]  run only the matching targets
set -euo pipefail
cd "$(dirname "$0")/.."

# Search the source: go test -list would link every package's tests, and miss nested modules.
if ! targets=$(git grep --untracked -oP '^func \KFuzz\w*(?=\(\w+ \*testing\.F\))' -- "${1:-.}/*_test.go" |
	sed 's,/[^/]*:, ,' | grep -E " .*${2:-}"); then
	echo "$0: no fuzz target matches; usage: $0 [DIRECTORY PATTERN]" >&2
	exit 2
fi

failed=()
while read -r directory target; do
	echo "== $directory $target"
	go test -C "$directory" -vet=off -run '^$' -fuzz "^$target\$" -fuzztime "${FUZZTIME:-30s}" </dev/null ||
		failed+=("$directory/$target")
done <<<"$targets"
if [ ${#failed[@]} -gt 0 ]; then
	echo "fuzz: failed: ${failed[*]}" >&2
	exit 1
fi
