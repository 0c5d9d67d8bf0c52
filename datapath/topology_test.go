//go:build linux

package datapath

import (
	"net/netip"
	"slices"
	"testing"

	mdnetlink "github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

func TestLocalAddr(t *testing.T) {
	header := nl.NewIfAddrmsg(unix.AF_INET).Serialize()
	local := nl.NewRtAttr(unix.IFA_LOCAL, ipv4.host(2).AsSlice()).Serialize()
	address := nl.NewRtAttr(unix.IFA_ADDRESS, ipv4.host(3).AsSlice()).Serialize()
	tests := []struct {
		name string
		data []byte
		want netip.Addr
	}{
		{"only IFA_ADDRESS", slices.Concat(header, address), ipv4.host(3)},
		{"IFA_LOCAL first", slices.Concat(header, local, address), ipv4.host(2)},
		{"IFA_LOCAL last", slices.Concat(header, address, local), ipv4.host(2)},
		{"truncated", header[:2], netip.Addr{}},
	}
	for _, tt := range tests {
		if got := localAddr(mdnetlink.Message{Data: tt.data}); got != tt.want {
			t.Errorf("%s: got %v, want %v", tt.name, got, tt.want)
		}
	}
}
