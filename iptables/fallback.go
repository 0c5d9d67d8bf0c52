package iptables

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"
)

// How often Run compares: often while somebody else has an address, who may leave it at
// any time; else seldom, since an idle node pays for each look.
const (
	checkEvery = 500 * time.Millisecond
	restEvery  = 5 * time.Second
)

// Status is what Run found and did.
type Status struct {
	// Holders are the addresses that an interface of this machine has.
	Holders []Holder
	// Err says why the kernel does not carry the rules, or not all of them.
	Err error
}

// Run makes the kernel carry the table and repairs it until ctx ends. It leaves
// the table then; a process that does not want it calls Remove. Another Run with
// another Config replaces it in one transaction.
//
// report is called with the first result, and whenever it changes.
func Run(ctx context.Context, c Config, report func(Status)) {
	k := keeper{Config: c, probeErrs: make(map[netip.Addr]error)}
	var last string
	for {
		s := k.check()
		if text := fmt.Sprint(s); text != last {
			last = text
			report(s)
		}
		k.probe(ctx)
		pause := restEvery
		if len(s.Holders) > 0 {
			pause = checkEvery
		}
		select {
		case <-ctx.Done():
			k.alone = true
			k.check()
			return
		case <-time.After(pause):
		}
	}
}

// keeper compares the table in the kernel with the wanted one.
type keeper struct {
	Config
	text string   // of the table that was written last
	seen []string // its rules as the kernel showed them then

	lacksFib bool // the kernel does
	alone    bool // this process leaves

	probeErrs map[netip.Addr]error // of link-local addresses that were asked; nil if one answered
	probed    time.Time
}

func (k *keeper) check() Status {
	s := Status{Holders: holders(slices.Concat(k.Addresses, k.ClusterIPs))}
	s.Err = k.write(s.Holders)
	for _, a := range k.Addresses {
		s.Err = errors.Join(s.Err, k.probeErrs[a])
		if _, ok := k.clusterIP(a); !ok && !k.Provisional {
			s.Err = errors.Join(s.Err, fmt.Errorf("%v leads nowhere: the DNS Service has no ClusterIP of its family", a))
		}
	}
	return s
}

// write has the kernel carry the table.
func (k *keeper) write(held []Holder) error {
	err := k.ensure(k.table(held, !k.lacksFib, k.alone))
	if errors.Is(err, ErrNotSupported) && !k.lacksFib {
		k.lacksFib = true // CONFIG_NFT_FIB_INET, or all of nftables
		err = k.write(held)
		k.lacksFib = err == nil
	}
	return err
}

// ensure makes the kernel carry the table.
func (k *keeper) ensure(t table) error {
	now, err := dump()
	if err != nil {
		return fmt.Errorf("read table %s: %w", tableName, err)
	}
	if k.text == "" && k.Provisional && len(now) > 0 {
		return nil
	}
	text := t.String()
	// If somebody has changed the table before it was read back, the number of rules differs.
	if text == k.text && len(now) == t.size() && slices.Equal(now, k.seen) {
		return nil
	}
	var b batch
	b.replace(t)
	if err := b.commit(); err != nil {
		return fmt.Errorf("write table %s: %w", tableName, err)
	}
	k.text = text
	k.seen, err = dump()
	return err
}
