//go:build linux

package testbed

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"
)

// nodeAgent runs the programs of bpf/tc.c on one node. Dataplane.mu serializes its methods.
type nodeAgent struct {
	node     dataplaneNode
	config   tcConfig
	maps     tcMaps
	programs tcPrograms
	hooks    map[tcHook]link.Link
}

// tcHook is a program of bpf/tc.c on an interface.
type tcHook struct{ device, program string }

func newNodeAgent(c DataplaneConfig, node, other dataplaneNode) (*nodeAgent, error) {
	var objects tcObjects
	if err := loadTcObjects(&objects, nil); err != nil {
		return nil, fmt.Errorf("load the tc programs: %w", err)
	}
	a := &nodeAgent{
		node:     node,
		maps:     objects.tcMaps,
		programs: objects.tcPrograms,
		hooks:    map[tcHook]link.Link{},
	}
	if err := a.start(c, other); err != nil {
		return nil, errors.Join(err, a.close())
	}
	return a, nil
}

func (a *nodeAgent) start(c DataplaneConfig, other dataplaneNode) error {
	hooks := []tcHook{
		{device: c.Interface, program: tcProgFromHost},
		{device: a.node.link, program: tcProgFromLink},
	}
	out, err := a.veth(a.node.link, other.Namespace, other.link)
	if err != nil {
		return err
	}
	a.config = tcConfig{Link: out, Translate: c.Translation == InTC, Legacy: c.Legacy}
	if c.Transport == VXLAN {
		tunnel, err := a.node.linkAttrs(TunnelInterface)
		if err != nil {
			return err
		}
		a.config.Tunnel = uint32(tunnel.Index)
		a.config.OtherNode = binary.BigEndian.Uint32(other.addresses[0].AsSlice())
		hooks = append(hooks, tcHook{device: TunnelInterface, program: tcProgFromTunnel})
	}

	thisNode := tcMember{Location: tcLocationLOCATION_HOST, Identity: uint32(tcIdentityIDENTITY_HOST)}
	otherNode := tcMember{Location: tcLocationLOCATION_OTHER_NODE, Identity: uint32(tcIdentityIDENTITY_WORLD)}
	err = errors.Join(
		a.writeConfig(),
		a.setMember(a.node.routers(), thisNode),
		a.setMember(other.routers(), otherNode),
	)
	for _, h := range hooks {
		err = errors.Join(err, a.attach(h, false))
	}
	return err
}

func (a *nodeAgent) writeConfig() error { return a.maps.Configs.Put(uint32(0), a.config) }

func (a *nodeAgent) setMember(addrs []netip.Addr, m tcMember) (err error) {
	for _, addr := range addrs {
		err = errors.Join(err, a.maps.Members.Put(addr.As16(), m))
	}
	return err
}

// addPod takes over the veth of a pod on this node. It ignores an unplugged pod.
func (a *nodeAgent) addPod(p *Pod, identity uint32) error {
	veth, err := a.veth(p.veth, p.Namespace, podLink)
	if isUnplugged(err) {
		return nil
	} else if err != nil {
		return err
	}
	return errors.Join(
		a.setMember(p.addresses(), tcMember{Location: tcLocationLOCATION_POD, Identity: identity, Veth: veth}),
		a.attach(tcHook{device: p.veth, program: tcProgToPod}, false),
		a.attach(tcHook{device: p.veth, program: tcProgFromPod}, false),
	)
}

// veth describes an interface of the node whose peer is in another namespace.
func (a *nodeAgent) veth(name string, other *Namespace, peerName string) (tcVeth, error) {
	own, err := a.node.linkAttrs(name)
	if err != nil {
		return tcVeth{}, err
	}
	peer, err := other.linkAttrs(peerName)
	if err != nil {
		return tcVeth{}, err
	}
	return tcVeth{
		Ifindex: uint32(own.Index),
		Mac:     [6]byte(own.HardwareAddr),
		PeerMac: [6]byte(peer.HardwareAddr),
	}, nil
}

func isUnplugged(err error) bool { return errors.As(err, new(netlink.LinkNotFoundError)) }

func (a *nodeAgent) setEgress(p *Pod, egress tcEgress) error {
	var m tcMember
	if err := a.maps.Members.Lookup(p.IP4.As16(), &m); err != nil {
		return err
	}
	m.Egress = egress
	return a.setMember(p.addresses(), m)
}

// reload replaces all programs with new ones that use the same maps. tcx would not attach one
// program to a hook twice, and detaching first would lose packets.
func (a *nodeAgent) reload(first bool) error {
	var programs tcPrograms
	err := loadTcObjects(&programs, &ebpf.CollectionOptions{MapReplacements: map[string]*ebpf.Map{
		tcMapBackends: a.maps.Backends,
		tcMapConfigs:  a.maps.Configs,
		tcMapFlows:    a.maps.Flows,
		tcMapMembers:  a.maps.Members,
		tcMapResolved: a.maps.Resolved,
		tcMapServices: a.maps.Services,
		tcMapShutOut:  a.maps.ShutOut,
	}})
	if err != nil {
		return fmt.Errorf("load the tc programs: %w", err)
	}
	errs := []error{a.programs.Close()}
	a.programs = programs
	for h := range a.hooks {
		if err := a.attach(h, first); !isUnplugged(err) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// attach attaches the current program, and then detaches its predecessor.
func (a *nodeAgent) attach(h tcHook, first bool) error {
	program := map[string]*ebpf.Program{
		tcProgFromPod:    a.programs.FromPod,
		tcProgToPod:      a.programs.ToPod,
		tcProgFromHost:   a.programs.FromHost,
		tcProgFromLink:   a.programs.FromLink,
		tcProgFromTunnel: a.programs.FromTunnel,
	}[h.program]
	direction := ebpf.AttachTCXIngress
	if h.program == tcProgToPod || h.program == tcProgFromHost {
		direction = ebpf.AttachTCXEgress
	}
	anchor := link.Tail()
	if first {
		anchor = link.Head()
	}
	return a.node.configure(h.device, func(device netlink.Link) error {
		attached, err := link.AttachTCX(link.TCXOptions{
			Program:   program,
			Interface: device.Attrs().Index,
			Attach:    direction,
			Anchor:    anchor,
		})
		if errors.Is(err, ebpf.ErrNotSupported) {
			err = fmt.Errorf("%w: %w", ErrNoDataplane, err)
		}
		if err != nil {
			return fmt.Errorf("attach %s: %w", h.program, err)
		}
		if old := a.hooks[h]; old != nil {
			err = old.Close()
		}
		a.hooks[h] = attached
		return err
	})
}

func (a *nodeAgent) close() error {
	return errors.Join(closeAll(slices.Collect(maps.Values(a.hooks))), a.programs.Close(), a.maps.Close())
}

func closeAll(links []link.Link) (err error) {
	for _, l := range links {
		err = errors.Join(err, l.Close())
	}
	return err
}
