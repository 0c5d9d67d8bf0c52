#!/usr/bin/env bash
# Runs kernel tests in qemu on Debian's kernels, one VM per CPU.
# Emulation is about ten times slower than the host, so it runs no load or timing tests.
# Needs neither root nor KVM. Logs are in .cache/test/linux-*.log.
#
#   KERNELS="5.10 6.1 6.12"           the kernels to boot; also "arm64" (6.1), and "newest" from Debian unstable
#   kernels.sh [PACKAGE PATTERN]      run only the matching tests of one package
#   TAGS=system,vm                    their build tags
set -euo pipefail
cd "$(dirname "$0")/.."

# The kernels of the long suite. Debian removes a kernel some time after it is superseded.
declare -A pinned=(
	["5.10"]=5.10.0-32-cloud-amd64
	["6.1"]=6.1.0-50-cloud-amd64
	["6.12"]=6.12.117+deb13-cloud-amd64
	["arm64"]=6.1.0-50-cloud-arm64
)
# The Debian suite that has each kernel.
declare -A suites=(["5.10"]=bullseye ["6.1"]=bookworm ["6.12"]=trixie ["arm64"]=bookworm ["newest"]=sid)
kernels=${KERNELS:-5.10 6.1 6.12}
# As on Bottlerocket and Talos. Do not add mitigations=off, which also relaxes the eBPF verifier
# since Linux 6.7, commit bc5bc309db45 ("bpf: Inherit system settings for CPU security mitigations").
hardening='lockdown=confidentiality sysctl.net.core.bpf_jit_harden=2 sysctl.kernel.unprivileged_bpf_disabled=1'

cache=$PWD/.cache/kernels
logs=$PWD/.cache/test
for program in qemu-system-x86_64 busybox apt-get ovn-northd ovn-controller; do
	if ! command -v "$program" >/dev/null; then
		echo "skipped: other kernels: missing: $program (Debian packages qemu-system-x86, busybox-static, ovn-central, ovn-host)"
		exit "${DNSGUARD_REQUIRE_KERNEL:-0}"
	fi
done
mkdir -p "$logs"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Use private apt sources and lists, to leave the host's unchanged.
# Ignore the host's packages too: apt would prefer an installed busybox to an older suite's.
export APT_CONFIG=$cache/apt.conf
mkdir -p "$cache/apt/partial"
cat >"$APT_CONFIG" <<-END
	Dir::Etc::sourcelist "$cache/sources.list";
	Dir::Etc::sourceparts "-";
	Dir::State::Lists "$cache/apt";
	Dir::State::status "/dev/null";
	Dir::Cache "$cache";
	Acquire::IndexTargets::deb::DEP-11::DefaultEnabled "false";
	Acquire::Languages "none";
	APT::Sandbox::User "root";
	APT::Architecture "amd64";
	APT::Architectures { "amd64"; "arm64"; };
END

# read_suite SUITE ARCH makes SUITE the only source of packages, and reads its package list. With
# several sources, a suite that Debian has removed would stop the kernels of the others too.
read_suite() {
	local keyring=/usr/share/keyrings/debian-archive-keyring.gpg
	echo "deb [arch=$2 signed-by=$keyring] http://deb.debian.org/debian $1 main" >"$cache/sources.list"
	apt-get -qq --error-on=any update >&2
}

# unavailable NAME CAUSE... says why a kernel cannot be fetched and how to run the others, and exits.
unavailable() {
	local name=$1 other others=()
	shift
	echo "$0: cannot fetch the kernel $name: $*" >&2
	for other in $kernels; do
		[ "$other" = "$name" ] || others+=("$other")
	done
	[ ${#others[@]} -eq 0 ] || echo "To run the other kernels, set KERNELS=\"${others[*]}\"." >&2
	exit 1
}

# releases NAME ARCH lists the kernels in the suite that has NAME, oldest first.
releases() {
	read_suite "${suites[$1]}" "$2" ||
		unavailable "$1" "Debian's suite ${suites[$1]} cannot be read; see apt's error above." \
			"If the suite has no Release file, Debian has removed it from its mirrors after the end of its support."
	apt-cache search --names-only "^linux-image-[0-9].*-cloud-$2\$" | sed 's/^linux-image-//; s/[: ].*//' | sort -V | grep . ||
		unavailable "$1" "Debian's suite ${suites[$1]} has no cloud kernel for $2."
}

# kernel NAME RELEASE downloads a kernel. It caches vmlinuz, and modules.cpio with the network
# modules and busybox.
kernel() {
	local name=$1 release=$2 arch=${2##*-} dir=$cache/$2 available part packages
	[ ! -e "$dir/modules.cpio" ] || return 0
	available=$(releases "$name" "$arch")
	grep -qxF "$release" <<<"$available" ||
		unavailable "$name" "Debian's suite ${suites[$name]} no longer has $release." \
			"Pin one of these at the top of this script: ${available//$'\n'/ }"
	packages=("busybox-static:$arch")
	for part in image binary modules base; do # split into several packages since Linux 7
		! apt-cache show "linux-$part-$release:$arch" >/dev/null 2>&1 || packages+=("linux-$part-$release:$arch")
	done
	mkdir -p "$dir" "$work/$release" && cd "$work/$release"
	apt-get -qq download "${packages[@]}" ||
		unavailable "$name" "its packages in Debian's suite ${suites[$name]} cannot be downloaded; see apt's error above."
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

# add_program DIRECTORY NAME copies one of the host's programs and its shared libraries.
add_program() {
	local path
	path=$(PATH=$PATH:/usr/sbin command -v "$2")
	install -D "$path" "$1/host/$2"
	ldd "$path" | grep -o '/[^ ]*' | xargs -I '{}' install -D '{}' "$1{}"
}

# add_packages DIRECTORY ARCH is like add_program for another architecture. It takes nft, ip and taskset from
# Debian's packages, with all the libraries that those depend on.
add_packages() {
	local dir=$cache/programs-$2 deb
	if [ ! -e "$dir" ]; then
		read_suite bookworm "$2" # the paths below are those of its packages
		mkdir -p "$work/debs/partial"
		apt-get -qq install --download-only --no-install-recommends -o APT::Architecture="$2" \
			-o Dir::Cache::archives="$work/debs" nftables iproute2 util-linux
		for deb in "$work"/debs/*.deb; do dpkg-deb -x "$deb" "$work/programs"; done
		mv "$work/programs" "$dir"
	fi
	install -D -t "$1/host" "$dir"/{usr/sbin/nft,bin/ip,usr/bin/taskset}
	(cd "$dir" && find lib usr/lib -maxdepth 2 -name '*.so*' -exec cp -a --parents -t "$1" {} +)
}

# add ARCH PACKAGE PATTERN compiles a package's tests into the initrd and adds them to init.
add() {
	local init=$work/init-$1 at=/tests/$2
	mkdir -p "$init$at"
	CGO_ENABLED=0 GOARCH=$1 go test -vet=off -tags "${TAGS:-system,vm}" -c -o "$init$at/test" "./$2"
	if [ "$2" = e2e/node ]; then
		CGO_ENABLED=0 GOARCH=$1 go build -buildvcs=false -ldflags '-s -w' -o "$init/dnsguard" ./cmd/dnsguard
		if [ "$1" = "$(go env GOHOSTARCH)" ]; then
			for program in nft ip taskset ovsdb-{tool,server} ovs-{vsctl,vswitchd} ovn-{nbctl,northd,controller}; do
				add_program "$init" "$program"
			done
			cp --parents /usr/share/{openvswitch,ovn}/*.ovsschema "$init"
		else
			add_packages "$init" "$1"
		fi
	fi
	[ ! -d "$2/testdata" ] || cp -r "$2/testdata" "$init$at/"
	cat >>"$init/init" <<-END
		cd $at
		if ./test -test.v -test.parallel 1 -test.run '$3' </dev/null; then echo "ok	$2 on \$(uname -r)"; else echo "FAIL	$2 on \$(uname -r)"; rc=1; fi
	END
}

# tests ARCH [PACKAGE PATTERN] builds the part of the initrd that contains the tests.
tests() {
	local arch=$1 init=$work/init-$1
	shift
	[ ! -e "$init.cpio" ] || return 0
	mkdir "$init"
	cat >"$init/init" <<-'END'
		#!/bin/busybox sh
		/bin/busybox --install /bin
		export PATH=/host:/bin:/sbin HOME=/ DNSGUARD_REQUIRE_KERNEL=1 DNSGUARD_TEST_BINARY=/dnsguard
		mkdir -p /proc /sys /dev /tmp /run /etc
		mount -t proc proc /proc
		mount -t sysfs sys /sys
		mount -t devtmpfs dev /dev
		mount -t tmpfs tmp /tmp
		mount -t securityfs security /sys/kernel/security
		mount -t cgroup2 cgroup /sys/fs/cgroup
		echo '+cpu +memory' >/sys/fs/cgroup/cgroup.subtree_control
		grep -H . /sys/devices/system/cpu/vulnerabilities/spec* /proc/sys/kernel/unprivileged_bpf_disabled
		grep -HF '[confidentiality]' /sys/kernel/security/lockdown || exit
		grep -Hx 2 /proc/sys/net/core/bpf_jit_harden || exit
		ip link set lo up
		modprobe ip_vs || exit # not loaded on demand before Linux 5.16 (commit 2199f562730d)
		rc=0
	END
	if [ $# -gt 0 ]; then
		add "$arch" "$1" "$2"
	else
		add "$arch" ctguard/ctnetlink 'Kernel|Incident|LaggingProxy|GracefulDelete|ReplyInFlight|NewerFlow|Zones'
		add "$arch" datapath 'Admission|Lease|Probe|OneAnswer|Kernel|MTU|Ifindex|Filters|ReplyBehind|Escaped|Bandwidth|Reported|PodAddresses|Events|Timed|FullRing|Capabilities|Netkit'
		local daemon='^TestLease|^TestCapabilities$|^TestCapture|^TestListener(TCP|LinkLocal|IPVS|Reset|BoundToDevice)$'
		[ "$arch" != "$(go env GOHOSTARCH)" ] || daemon+='|^TestOVN$' # only the host has OVN's programs
		add "$arch" e2e/node "$daemon"
	fi
	cat >>"$init/init" <<-'END'
		echo "end: $rc"
		poweroff -f
	END
	chmod +x "$init/init"
	(cd "$init" && find . | busybox cpio -o -H newc) >"$init.cpio"
}

# Fetch all kernels first, so that a missing one leaves no VM running.
for name in $kernels; do
	[ "$name" != newest ] || pinned[newest]=$(releases newest amd64 | tail -1)
	kernel "$name" "${pinned[$name]:?unknown kernel $name}"
done

for name in $kernels; do
	log=$logs/linux-$name.log
	release=${pinned[$name]}
	arch=${release##*-}
	case $arch in
	amd64) console=ttyS0 qemu=(qemu-system-x86_64 -cpu max) ;;
	# From the Debian package qemu-system-arm. The standard pointer authentication is slow to emulate.
	arm64) console=ttyAMA0 qemu=(qemu-system-aarch64 -M virt -cpu 'max,pauth-impdef=on') ;;
	esac
	tests "$arch" "$@"
	cat "$cache/$release/modules.cpio" "$work/init-$arch.cpio" >"$work/initrd-$name"
	while [ "$(jobs -pr | wc -l)" -ge "$(nproc)" ]; do wait -n || true; done
	# Use one vCPU: Linux patches its own code, and other emulated CPUs can miss the change.
	timeout 1800 "${qemu[@]}" -accel tcg -m 2048 -nographic -no-reboot -nic none \
		-kernel "$cache/$release/vmlinuz" -initrd "$work/initrd-$name" \
		-append "console=$console quiet panic=-1 $hardening" </dev/null | tr -d '\r' >"$log" &
done
wait

rc=0
for name in $kernels; do
	log=$logs/linux-$name.log
	grep -E '^(ok|FAIL)	' "$log" || true
	if ! grep -q '^end: 0' "$log" || grep -q 'no tests to run' "$log"; then
		cat "$log"
		echo "FAIL	Linux $name"
		rc=1
	fi
done
exit $rc
