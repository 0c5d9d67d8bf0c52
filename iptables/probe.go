package iptables

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"
)

const (
	probeEvery   = 10 * time.Second
	probeTimeout = 500 * time.Millisecond
)

// probe finds link-local addresses that lead nowhere although the table is
// there: the ClusterIP answers, so something else than netfilter translates it,
// as Cilium does in kube-proxy's place. An address that has answered once is not
// asked again.
func (k *keeper) probe(ctx context.Context) {
	if time.Since(k.probed) < probeEvery {
		return
	}
	k.probed = time.Now()
	for _, a := range k.Addresses {
		ip, ok := k.clusterIP(a)
		if last, asked := k.probeErrs[a]; !ok || asked && last == nil {
			continue
		}
		err := ask(ctx, a)
		if err != nil && ask(ctx, ip) != nil {
			continue // nobody answers anywhere
		}
		if err != nil {
			err = fmt.Errorf("%v leads nowhere, though %v answers: %w: "+
				"if Cilium is in kube-proxy's place, give pods %v as second nameserver, or use a Local Redirect Policy", a, ip, err, ip)
		}
		k.probeErrs[a] = err
	}
}

// ask sends a message without a question, which each server refuses by itself
// (FORMERR), and waits for the answer.
func ask(ctx context.Context, server netip.Addr) error {
	c, err := new(net.Dialer).DialContext(ctx, "udp", netip.AddrPortFrom(server, 53).String())
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()
	if err := c.SetDeadline(time.Now().Add(probeTimeout)); err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Now()) })()
	header := make([]byte, 12) // RFC 1035 section 4.1.1
	if _, err = c.Write(header); err == nil {
		_, err = c.Read(header)
	}
	return errors.Unwrap(err) // without our port: Run reports each change of the text
}
