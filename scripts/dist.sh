#!/usr/bin/env bash
# Builds the static release binaries, bin/dnsguard-linux-ARCH, and prints their sizes and
# digests. The build is reproducible; --verify builds twice in different directories and
# compares the results.
#
#   VERSION=v0.1.0          the version that the binary reports
#   ARCHES="amd64 arm64"    the target architectures
set -euo pipefail
cd "$(dirname "$0")/.."

arches=${ARCHES:-amd64 arm64}
version=${VERSION:-$(git describe --tags --always --dirty 2>/dev/null || echo unknown)}

# build DIRECTORY ARCH FILE
build() {
	(cd "$1" && CGO_ENABLED=0 GOOS=linux GOARCH=$2 GOAMD64=v1 GOARM64=v8.0 GOFLAGS='' GOWORK=off \
		go build -trimpath -buildvcs=false -ldflags "-s -w -X main.version=$version" -o "$3" ./cmd/dnsguard)
}

source=$PWD
if [ "${1:-}" = --verify ]; then
	copies=$(mktemp -d)
	trap 'rm -rf "$copies"' EXIT
	# Build from a snapshot, in case the tree changes meanwhile.
	source=$copies/one
	mkdir "$source"
	tar -cf - go.mod go.sum cmd ctguard datapath internal iptables resolver | tar -xf - -C "$source"
	cp -r "$source" "$copies/other"
fi

mkdir -p bin
for arch in $arches; do
	build "$source" "$arch" "$PWD/bin/dnsguard-linux-$arch"
done
(cd bin && stat -c '%n %s bytes' dnsguard-linux-* && sha256sum dnsguard-linux-*)

if [ "${1:-}" = --verify ]; then
	for arch in $arches; do
		file=bin/dnsguard-linux-$arch
		build "$copies/other" "$arch" "$copies/$arch"
		if ! cmp "$file" "$copies/$arch"; then
			echo "dist: two builds for $arch differ" >&2
			exit 1
		fi
		# The binary must embed its module list and be statically linked.
		if ! go version -m "$file" | grep -q "^	dep	k8s.io/client-go	"; then
			echo "dist: $file does not list its modules" >&2
			exit 1
		fi
		if head -c 4096 "$file" | grep -qa ld-linux; then
			echo "dist: $file is not static" >&2
			exit 1
		fi
	done
	echo "dist: the builds are reproducible"
fi
