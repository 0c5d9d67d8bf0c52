#!/usr/bin/env bash
# Builds the static release binaries, bin/dnsguard-linux-ARCH and bin/kubectl-dnsguard-OS-ARCH,
# and prints their sizes and digests. The build is reproducible; --verify builds twice in
# different directories and compares the results.
#
#   VERSION=v0.1.0          the version that the binary reports
#   ARCHES="amd64 arm64"    the daemon's architectures
#   PLUGINS="darwin/arm64"  the plugin's platforms; by default only this host's, because each
#                           compiles client-go again
set -euo pipefail
cd "$(dirname "$0")/.."

targets=() # COMMAND/OS/ARCH
for arch in ${ARCHES:-amd64 arm64}; do targets+=("dnsguard/linux/$arch"); done
for platform in ${PLUGINS:-$(go env GOHOSTOS)/$(go env GOHOSTARCH)}; do targets+=("kubectl-dnsguard/$platform"); done
version=${VERSION:-$(git describe --tags --always --dirty 2>/dev/null || echo unknown)}

# build DIRECTORY TARGET FILE
build() {
	local command os arch
	IFS=/ read -r command os arch <<<"$2"
	(cd "$1" && CGO_ENABLED=0 GOOS=$os GOARCH=$arch GOAMD64=v1 GOARM64=v8.0 GOFLAGS='' GOWORK=off \
		go build -trimpath -buildvcs=false -ldflags "-s -w -X main.version=$version" -o "$3" "./cmd/$command")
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
for target in "${targets[@]}"; do
	build "$source" "$target" "$PWD/bin/${target//\//-}"
done
(cd bin && stat -c '%n %s bytes' "${targets[@]//\//-}" && sha256sum "${targets[@]//\//-}")

if [ "${1:-}" = --verify ]; then
	for target in "${targets[@]}"; do
		file=bin/${target//\//-}
		build "$copies/other" "$target" "$copies/${file#bin/}"
		if ! cmp "$file" "$copies/${file#bin/}"; then
			echo "dist: two builds of $file differ" >&2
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
