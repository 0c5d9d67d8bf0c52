#!/usr/bin/env bash
# Static checks, with the tools pinned in tools/go.mod and built into .cache/bin.
set -euo pipefail
cd "$(dirname "$0")/.."
bin=$PWD/.cache/bin
export GOOS=linux # check the same files on every host

# nolintlint ignores directives for linters that do not run.
echo "== nolint"
enabled=$(sed -n '/^  enable:$/,/^$/s/^    - //p' .golangci.yml | paste -sd '|' -)
if git grep --untracked -nP "//nolint:(\w+,)*(?!($enabled)\b)\w" -- '*.go'; then
	echo "lint: these directives name a linter that .golangci.yml does not enable; remove them" >&2
	exit 1
fi

echo "== golangci-lint"
"$bin/golangci-lint" run ./...
(cd deploy && "$bin/golangci-lint" run --config ../.golangci.yml ./...)

# golangci-lint sets all tags at once, but each suite must also compile with only its own.
echo "== go vet"
for tags in system long system,vm; do
	go vet -tags "$tags" ./...
done
go vet -C deploy ./...

echo "== go vet for macOS"
for module in . deploy; do
	GOOS=darwin go vet -C "$module" ./...
	GOOS=darwin go vet -C "$module" -tags system,long,vm ./...
done

echo "== go mod tidy"
go mod tidy -diff
go -C deploy mod tidy -diff

echo "== shellcheck"
shellcheck .ci/run scripts/*.sh e2e/kubelab/*.sh

echo "== actionlint"
"$bin/actionlint"
