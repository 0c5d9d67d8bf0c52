// Command sidecar runs the two parts of an Istio sidecar that affect DNS, imported
// from Istio's own packages. It needs neither Envoy nor istiod.
//
//	sidecar iptables FLAG...   install the capture rules, as the istio-init container does
//	sidecar agent NAMETABLE    run pilot-agent's DNS proxy on port 15053
//
// NAMETABLE is the JSON form of the table that istiod would push. The agent also
// listens on Envoy's outbound port, 15001, and relays each connection to its original
// destination, as Envoy's PassthroughCluster does. DNS over TCP takes that path when
// DNS capture is off.
//
// This is a separate module so that dnsguard does not depend on Istio.
package main

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
	"istio.io/istio/pkg/dns/client"
	dnsproto "istio.io/istio/pkg/dns/proto"
	"istio.io/istio/pkg/log"
	"istio.io/istio/tools/istio-iptables/pkg/cmd"
)

// proxyID is the sidecar's user and group. The capture rules exempt its traffic.
const proxyID = 1337

func main() {
	err := errors.New("usage: sidecar iptables FLAG... | sidecar agent NAMETABLE")
	switch args := os.Args[1:]; {
	case len(args) > 0 && args[0] == "iptables":
		c := cmd.GetCommand(log.DefaultOptions())
		c.SetArgs(args[1:])
		err = c.Execute()
	case len(args) == 2 && args[0] == "agent":
		err = agent(args[1])
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "sidecar:", err)
		os.Exit(1)
	}
}

func agent(nameTable string) error {
	table := new(dnsproto.NameTable)
	if err := json.Unmarshal([]byte(nameTable), &table.Table); err != nil {
		return fmt.Errorf("parse the name table: %w", err)
	}
	// Changing the user clears the parent-death signal that the testbed relies on.
	err := errors.Join(
		syscall.Setgroups(nil),
		syscall.Setgid(proxyID),
		syscall.Setuid(proxyID),
		unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0),
	)
	if err != nil {
		return fmt.Errorf("switch to user %d: %w", proxyID, err)
	}
	proxy, err := client.NewLocalDNSServer("default", "default.svc.cluster.local", "localhost:15053")
	if err != nil {
		return err
	}
	proxy.UpdateLookupTable(table)
	proxy.StartDNS()

	outbound, err := net.ListenTCP("tcp", &net.TCPAddr{Port: 15001})
	if err != nil {
		return err
	}
	for {
		conn, err := outbound.AcceptTCP()
		if err != nil {
			return err
		}
		go func() {
			if err := relay(conn); err != nil {
				fmt.Fprintln(os.Stderr, "sidecar: relay:", err)
			}
		}()
	}
}

// relay copies between conn and its original destination until either side closes.
func relay(conn *net.TCPConn) error {
	defer conn.Close()
	dst, err := originalDestination(conn)
	if err != nil {
		return err
	}
	upstream, err := net.DialTCP("tcp", nil, net.TCPAddrFromAddrPort(dst))
	if err != nil {
		return err
	}
	defer upstream.Close()
	done := make(chan error, 2)
	forward := func(dst, src *net.TCPConn) {
		_, err := io.Copy(dst, src)
		done <- err
	}
	go forward(upstream, conn)
	go forward(conn, upstream)
	return <-done
}

// originalDestination returns the address that conn had before the REDIRECT rule.
// Package unix has no getter for a sockaddr, so this uses getters of a suitable size.
func originalDestination(conn *net.TCPConn) (dst netip.AddrPort, err error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return dst, err
	}
	controlErr := raw.Control(func(fd uintptr) {
		if conn.LocalAddr().(*net.TCPAddr).IP.To4() != nil {
			var sa *unix.IPv6Mreq
			sa, err = unix.GetsockoptIPv6Mreq(int(fd), unix.SOL_IP, unix.SO_ORIGINAL_DST)
			// The bytes are a struct sockaddr_in: family, port and address.
			port := binary.BigEndian.Uint16(sa.Multiaddr[2:])
			addr := netip.AddrFrom4([4]byte(sa.Multiaddr[4:]))
			dst = netip.AddrPortFrom(addr, port)
			return
		}
		var sa *unix.IPv6MTUInfo
		sa, err = unix.GetsockoptIPv6MTUInfo(int(fd), unix.SOL_IPV6, unix.SO_ORIGINAL_DST)
		port := binary.NativeEndian.AppendUint16(nil, sa.Addr.Port)
		dst = netip.AddrPortFrom(netip.AddrFrom16(sa.Addr.Addr), binary.BigEndian.Uint16(port))
	})
	return dst, errors.Join(controlErr, err)
}
