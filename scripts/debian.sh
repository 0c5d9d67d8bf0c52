#!/usr/bin/env bash
# Runs a command as root in a Debian 12 container with Go. The tests depend on that release's
# packages: its clang reproduces the eBPF objects, and its keyring verifies the kernels.
# The container is privileged and shares the host's network and cgroups, so treat this like sudo.
# Files that the command creates can belong to root.
# Usage: scripts/debian.sh [VARIABLE=VALUE]... COMMAND...
set -euo pipefail
cd "$(dirname "$0")/.."

options=(--rm --pull always --privileged --network host --volume "$PWD:/src" --workdir /src)
# Keep temporary files off the container's overlay file system.
options+=(--volume /tmp)
# Keep Go's modules and builds from one run to the next.
options+=(--env GOMODCACHE=/src/.cache/go/mod --env GOCACHE=/src/.cache/go/build --env GOFLAGS=-modcacherw)
# Reap the orphans of the processes that tests kill.
options+=(--init)
# The root of a private cgroup namespace has processes, so it could not delegate controllers to the tests' cgroups.
options+=(--cgroupns host)
# Git otherwise refuses a checkout that another user owns.
options+=(--env GIT_CONFIG_COUNT=1 --env GIT_CONFIG_KEY_0=safe.directory --env GIT_CONFIG_VALUE_0=/src)

exec docker run "${options[@]}" docker.io/library/golang:1.26-bookworm env -- "${@:?no command given}"
