//go:build linux

package ctnetlink

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"time"

	"github.com/dnsguard/dnsguard/ctguard"
)

// Settings implements [ctguard.Host] for the calling thread's network namespace.
func (k *Table) Settings() (ctguard.Settings, error) {
	unreplied, unrepliedErr := readSysctl("nf_conntrack_udp_timeout")
	stream, streamErr := readSysctl("nf_conntrack_udp_timeout_stream")
	events, eventsErr := readSysctl("nf_conntrack_events")
	if errors.Is(eventsErr, fs.ErrNotExist) { // built without CONFIG_NF_CONNTRACK_EVENTS
		eventsErr = nil
	}
	if err := errors.Join(unrepliedErr, streamErr, eventsErr); err != nil {
		return ctguard.Settings{}, err
	}

	// In IPVS mode kube-proxy assigns all Service addresses to this interface.
	_, statErr := os.Stat("/proc/sys/net/ipv4/conf/kube-ipvs0")
	return ctguard.Settings{
		Timeouts: ctguard.Timeouts{
			Unreplied: time.Duration(unreplied) * time.Second,
			Stream:    time.Duration(stream) * time.Second,
		},
		IPVS:     statErr == nil,
		NoEvents: events == 0,
	}, nil
}

// readSysctl reads an integer under net.netfilter.
func readSysctl(name string) (int, error) {
	path := "/proc/sys/net/netfilter/" + name
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	n, err := strconv.Atoi(string(bytes.TrimSpace(text)))
	if err != nil {
		return 0, fmt.Errorf("%s: %w", path, err)
	}
	return n, nil
}
