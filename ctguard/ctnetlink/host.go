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
func (k *Table) Settings() (t ctguard.Timeouts, ipvs bool, err error) {
	var err1, err2 error
	t.Unreplied, err1 = readSeconds("/proc/sys/net/netfilter/nf_conntrack_udp_timeout")
	t.Stream, err2 = readSeconds("/proc/sys/net/netfilter/nf_conntrack_udp_timeout_stream")
	// In IPVS mode kube-proxy assigns all Service addresses to this interface.
	_, absent := os.Stat("/proc/sys/net/ipv4/conf/kube-ipvs0")
	return t, absent == nil, errors.Join(err1, err2)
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
