#!/usr/bin/env bash
# Static checks, with the tools pinned in tools/go.mod and built into .cache/bin.
set -euo pipefail
cd "$(dirname "$0")/.."
bin=$PWD/.cache/bin

# nolintlint ignores directives for linters that do not run.
echo "== nolint"
enabled=$(sed -n '/^  enable:$/,/^$/s/^    - //p' .golangci.yml | paste -sd '|')
if git grep --untracked -nP "//nolint:(\w+,)*(?!($enabled)\b)\w" -- '*.go'; then
	echo "lint: these directives name a linter that .golangci.yml does not enable; remove them" >&2
	exit 1
fi

echo "== golangci-lint"
"$bin/golangci-lint" run ./...
(cd deploy && "$bin/golangci-lint" run --config ../.golangci.yml ./...)

echo "== go mod tidy"
go mod tidy -diff
go -C deploy mod tidy -diff

echo "== shellcheck"
shellcheck .ci/run scripts/*.sh e2e/kubelab/*.sh

echo "== actionlint"
"$bin/actionlint"

# Status 3 means that a known vulnerability is reachable. Other failures usually mean
# that the database could not be downloaded.
echo "== govulncheck"
rc=0
timeout 300 "$bin/govulncheck" ./... || rc=$?
case $rc in
0) ;;
3) exit 1 ;;
*) echo "lint: govulncheck failed with status $rc; vulnerabilities were not checked" ;;
esac
