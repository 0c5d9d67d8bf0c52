#!/usr/bin/env bash
# Installs the missing Debian packages for a make target. Without root or apt, it lists them
# and exits 0; the tests that need them then report what is missing.
# Usage: scripts/deps.sh lint|test|long|bench-node...
set -euo pipefail

# gcc, libc6-dev: the race detector and the C clients.
packages=(make git ca-certificates gcc libc6-dev)
for group in "${@:-}"; do
	case $group in
	lint)
		packages+=(shellcheck)
		;;
	test)
		packages+=(nftables iptables conntrack iproute2 procps)      # independent views of the kernel's state
		packages+=(musl-tools libc-ares-dev busybox-static dnsutils) # real stub resolvers
		packages+=(unbound dnsmasq-base)                             # a recursive resolver, and kube-dns on GKE
		packages+=(nginx)                                            # a resolver that keeps its socket
		packages+=(clang clang-19 llvm libbpf-dev)                   # datapath/bpf
		# promtool tests the alerts. Debian 12 has no separate package for it.
		command -v promtool >/dev/null || packages+=(prometheus)
		;;
	long) # in addition to test
		packages+=(debian-archive-keyring xz-utils qemu-system-x86) # other kernels
		packages+=(openvswitch-switch ovn-central ovn-host)         # TestOVN, which runs on them
		packages+=(containernetworking-plugins ipset)               # e2e/cluster
		# Do not replace the containerd that Docker installs.
		command -v containerd >/dev/null || packages+=(containerd runc)
		;;
	bench-node)
		packages+=(nftables iptables unbound conntrack util-linux musl-tools)
		;;
	*)
		echo "usage: $0 lint|test|long|bench-node..." >&2
		exit 2
		;;
	esac
done

if ! command -v dpkg-query >/dev/null || ! command -v apt-get >/dev/null; then
	echo "deps: not a Debian system; install the equivalents of: ${packages[*]}" >&2
	exit 0
fi

missing=()
for p in "${packages[@]}"; do
	status=$(dpkg-query -W -f='${db:Status-Status}' "$p" 2>/dev/null || true)
	[ "$status" = installed ] || missing+=("$p")
done
if [ ${#missing[@]} -eq 0 ]; then
	exit 0
fi

if [ "$(id -u)" -ne 0 ]; then
	echo "deps: missing, and not installed without root: apt-get install --no-install-recommends ${missing[*]}" >&2
	exit 0
fi

# Debian would start the servers, some on the host's port 53. policy-rc.d prevents that
# during the installation.
policy=/usr/sbin/policy-rc.d
if [ ! -e "$policy" ]; then
	printf '#!/bin/sh\nexit 101\n' >"$policy"
	chmod +x "$policy"
	trap 'rm -f "$policy"' EXIT
fi

echo "deps: installing ${missing[*]}"
export DEBIAN_FRONTEND=noninteractive
apt=(apt-get -qq -o Acquire::Retries=3 -o Dpkg::Use-Pty=0)
log=$(mktemp)
if ! { "${apt[@]}" update && "${apt[@]}" install -y --no-install-recommends "${missing[@]}"; } >"$log" 2>&1; then
	cat "$log" >&2
	rm -f "$log"
	echo "deps: apt-get could not install: ${missing[*]}" >&2
	exit 1
fi
rm -f "$log"

# On a host with systemd, keep them from starting at the next boot as well.
if [ -d /run/systemd/system ]; then
	for p in "${missing[@]}"; do
		case "$p" in
		unbound | nginx | openvswitch-switch | ovn-* | prometheus) systemctl disable --quiet "$p" || true ;;
		esac
	done
fi
