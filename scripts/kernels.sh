#!/usr/bin/env bash
# Runs kernel tests on other kernels: boots Debian's 5.10, 6.1 and newest one in qemu, and on
# demand its 6.1 for arm64. Without KVM they are some ten times slower, so these are tests that
# measure no time and no losses.
# Needs no root. All output is in .cache/test/linux-*.log.
#
#   KERNELS="5.10 6.1 newest"         others: arm64
#   kernels.sh [PACKAGE PATTERN]      the tests of one package that match, as in go test -run
set -euo pipefail
cd "$(dirname "$0")/.."
cache=$PWD/.cache/kernels
logs=$PWD/.cache/test
for program in qemu-system-x86_64 busybox apt-get; do
	if ! command -v "$program" >/dev/null; then
		echo "skipped: other kernels: missing: $program (Debian packages qemu-system-x86, busybox-static)"
		exit "${DNSGUARD_REQUIRE_KERNEL:-0}"
	fi
done
mkdir -p "$logs"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# apt with sources and lists of its own: the machine's stay as they are.
export APT_CONFIG=$cache/apt.conf
mkdir -p "$cache/apt/partial"
printf 'deb [arch=%s signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian %s main\n' \
	amd64 bullseye amd64,arm64 bookworm amd64 sid >"$cache/sources.list"
cat >"$APT_CONFIG" <<-END
	Dir::Etc::sourcelist "$cache/sources.list";
	Dir::Etc::sourceparts "-";
	Dir::State::Lists "$cache/apt";
	Dir::Cache "$cache";
	Acquire::IndexTargets::deb::DEP-11::DefaultEnabled "false";
	Acquire::Languages "none";
	APT::Sandbox::User "root";
	APT::Architecture "amd64";
	APT::Architectures { "amd64"; "arm64"; };
END

# kernel NAME SERIES ARCH: fetches its newest release, and keeps vmlinuz and modules.cpio: its
# network modules, and busybox, with which the kernel loads them.
kernel() {
	local dir=$cache/$1 release part
	[ ! -e "$dir/modules.cpio" ] || return 0
	apt-get -qq update
	release=$(apt-cache pkgnames linux-image- | sed -n "s/^linux-image-\\([0-9].*-cloud-$3\\)\\(:$3\\)\\?\$/\\1/p" |
		sort -V | grep "^$2" | tail -1)
	mkdir -p "$dir" "$work/$1" && cd "$work/$1"
	apt-get -qq download "busybox-static:$3"
	for part in image binary modules base; do # from Linux 7 on in parts
		! apt-cache show "linux-$part-$release:$3" >/dev/null 2>&1 || apt-get -qq download "linux-$part-$release:$3"
	done
	for part in *.deb; do dpkg-deb -x "$part" deb; done
	find deb -name 'vmlinuz*' -exec cp {} "$dir/vmlinuz" \;
	mkdir -p root/{bin,sbin,lib/modules}
	find deb -path "*/lib/modules/$release" -exec mv {} root/lib/modules/ \; -prune
	find root -path '*/kernel/*' -type f ! -path '*/kernel/net/*' ! -path '*/kernel/lib/*' \
		! -path '*/kernel/crypto/*' ! -name 'veth.ko*' -delete
	find root -name '*.xz' -exec unxz {} +
	busybox depmod -b root "$release"
	find deb -path '*/bin/busybox' -exec cp {} root/bin/ \;
	ln -s /bin/busybox root/sbin/modprobe
	(cd root && find . | busybox cpio -o -H newc) >"$dir/modules.new"
	mv "$dir/modules.new" "$dir/modules.cpio"
	cd "$OLDPWD"
}

# add ARCH PACKAGE PATTERN: compiles its tests for the initrd, and has init run them.
add() {
	local init=$work/init-$1 at=/tests/$2
	mkdir -p "$init$at"
	CGO_ENABLED=0 GOARCH=$1 go test -vet=off -c -o "$init$at/test" "./$2"
	[ ! -d "$2/testdata" ] || cp -r "$2/testdata" "$init$at/"
	cat >>"$init/init" <<-END
		cd $at
		if ./test -test.v -test.run '$3' </dev/null; then echo "ok	$2 on \$(uname -r)"; else echo "FAIL	$2 on \$(uname -r)"; rc=1; fi
	END
}

# tests ARCH [PACKAGE PATTERN]: makes the part of the initrd that runs them.
tests() {
	local arch=$1 init=$work/init-$1
	shift
	[ ! -e "$init.cpio" ] || return 0
	mkdir "$init"
	cat >"$init/init" <<-'END'
		#!/bin/busybox sh
		/bin/busybox --install /bin
		export PATH=/bin:/sbin HOME=/ DNSGUARD_REQUIRE_KERNEL=1
		mkdir -p /proc /sys /dev /tmp
		mount -t proc proc /proc
		mount -t sysfs sys /sys
		mount -t devtmpfs dev /dev
		mount -t tmpfs tmp /tmp
		ip link set lo up
		rc=0
	END
	if [ $# -gt 0 ]; then
		add "$arch" "$1" "$2"
	else
		add "$arch" ctguard/ctnetlink 'Kernel|Incident|LaggingProxy|GracefulDelete|ReplyInFlight|NewerFlow|Zones'
		add "$arch" datapath '^TestPath$'
	fi
	cat >>"$init/init" <<-'END'
		echo "end: $rc"
		poweroff -f
	END
	chmod +x "$init/init"
	(cd "$init" && find . | busybox cpio -o -H newc) >"$init.cpio"
}

rc=0
for name in ${KERNELS:-5.10 6.1 newest}; do
	log=$logs/linux-$name.log
	series=$name arch=amd64 console=ttyS0 qemu=(qemu-system-x86_64)
	case $name in
	newest) series= ;;
	arm64) # Debian package qemu-system-arm
		series=6.1 arch=arm64 console=ttyAMA0 qemu=(qemu-system-aarch64 -M virt)
		;;
	esac
	kernel "$name" "$series" "$arch"
	tests "$arch" "$@"
	cat "$cache/$name/modules.cpio" "$work/init-$arch.cpio" >"$work/initrd"
	# One CPU: emulated ones do not see each other's code being patched, and Linux patches its own.
	timeout 900 "${qemu[@]}" -accel tcg -cpu max -m 2048 -nographic -no-reboot -nic none \
		-kernel "$cache/$name/vmlinuz" -initrd "$work/initrd" \
		-append "console=$console quiet panic=-1 mitigations=off" </dev/null | tr -d '\r' >"$log" || true
	grep -E '^(ok|FAIL)	' "$log" || true
	if ! grep -q '^end: 0' "$log"; then
		cat "$log"
		echo "FAIL	Linux $name"
		rc=1
	fi
done
exit $rc
