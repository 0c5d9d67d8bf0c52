//go:build linux

package ctnetlink

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	"github.com/dnsguard/dnsguard/ctguard"
)

// Settings implements [ctguard.Host] for the calling thread's network namespace.
func (k *Table) Settings() (_ ctguard.Timeouts, ipvs bool, err error) {
	unreplied, unrepliedErr := readSeconds("/proc/sys/net/netfilter/nf_conntrack_udp_timeout")
	stream, streamErr := readSeconds("/proc/sys/net/netfilter/nf_conntrack_udp_timeout_stream")
	// In IPVS mode kube-proxy assigns all Service addresses to this interface.
	_, statErr := os.Stat("/proc/sys/net/ipv4/conf/kube-ipvs0")
	return ctguard.Timeouts{Unreplied: unreplied, Stream: stream}, statErr == nil, errors.Join(unrepliedErr, streamErr)
}

func readSeconds(path string) (time.Duration, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	n, err := strconv.Atoi(string(bytes.TrimSpace(text)))
	if err != nil {
		return 0, fmt.Errorf("%s: %w", path, err)
	}
	return time.Duration(n) * time.Second, nil
}
