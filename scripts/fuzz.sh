#!/usr/bin/env bash
# Runs every fuzz target. go test saves a failing input under testdata; commit it with
# the fix, so that it becomes a regression test.
#
#   FUZZTIME=30s               duration per target
#   fuzz.sh [PACKAGE PATTERN]  run only the matching targets
set -euo pipefail
cd "$(dirname "$0")/.."

# go test -list prints the names of a package's targets, then "ok PACKAGE TIME".
go test -vet=off -list "${2:-^Fuzz}" "${1:-./...}" | awk '
	/^Fuzz/ { targets[n++] = $1 }
	/^ok/   { for (i = 0; i < n; i++) print $2, targets[i]; n = 0 }
' | {
	rc=0
	while read -r package target; do
		echo "== $package $target"
		go test -vet=off -run '^$' -fuzz "^$target\$" -fuzztime "${FUZZTIME:-30s}" "$package" </dev/null || rc=1
	done
	exit $rc
}
