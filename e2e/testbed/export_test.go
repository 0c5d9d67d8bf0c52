//go:build linux

package testbed

// CurrentCgroup returns the directory of this process's v2 cgroup.
var CurrentCgroup = currentCgroup
