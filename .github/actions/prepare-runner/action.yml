name: prepare-runner
description: Applies the host-wide settings that the tests assume, and never change themselves.
runs:
  using: composite
  steps:
    - shell: bash
      run: |
        # kubelet refuses to start with swap, and the memory tests expect the OOM killer.
        sudo swapoff -a
        # All simulated nodes and pods share the neighbour tables and root's inotify instances.
        sudo sysctl -w net.ipv{4,6}.neigh.default.gc_thresh{2=131072,3=262144} fs.inotify.max_user_instances=1024
        # The demo is also tested in a user namespace.
        sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
        # Bridged pods need it to reach Services, and it is not loaded on demand.
        sudo modprobe br_netfilter
        # Some tests run iptables-legacy, which cannot load these from a container.
        # Jobs without those tests share this step, so it must not fail on a kernel that lacks the modules.
        sudo modprobe --all ip_tables ip6_tables || true
        # One load test needs 250,000 conntrack entries, and another has to fill the table.
        sudo modprobe nf_conntrack
        sudo sysctl -w net.netfilter.nf_conntrack_max=262144
