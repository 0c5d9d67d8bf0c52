//go:build linux

package testbed

import (
	"errors"
	"fmt"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
	"golang.org/x/sys/unix"
)

// socketHooks runs the programs of bpf/socket.c. They see the sockets of all testbeds in this
// process, and translate only those in the included namespaces.
type socketHooks struct {
	objects    socketObjects
	revealPeer bool                   // see DataplaneConfig
	links      map[string][]link.Link // by cgroup directory; guarded by testCgroups.mu
}

func newSocketHooks(revealPeer bool) (*socketHooks, error) {
	s := &socketHooks{revealPeer: revealPeer, links: map[string][]link.Link{}}
	if err := loadSocketObjects(&s.objects, nil); err != nil {
		return nil, fmt.Errorf("load the socket programs: %w", err)
	}
	if err := testCgroups.subscribe(s); err != nil {
		return nil, errors.Join(err, s.close())
	}
	return s, nil
}

func (s *socketHooks) attach(cgroup string) error {
	o := &s.objects
	programs := map[ebpf.AttachType]*ebpf.Program{
		ebpf.AttachCGroupInet4Connect: o.Connect4,
		ebpf.AttachCGroupInet6Connect: o.Connect6,
		ebpf.AttachCGroupUDP4Sendmsg:  o.Sendmsg4,
		ebpf.AttachCGroupUDP6Sendmsg:  o.Sendmsg6,
		ebpf.AttachCGroupUDP4Recvmsg:  o.Recvmsg4,
		ebpf.AttachCGroupUDP6Recvmsg:  o.Recvmsg6,
	}
	if !s.revealPeer {
		programs[ebpf.AttachCgroupInet4GetPeername] = o.Getpeername4
		programs[ebpf.AttachCgroupInet6GetPeername] = o.Getpeername6
	}
	for hook, program := range programs {
		l, err := link.AttachCgroup(link.CgroupOptions{Path: cgroup, Attach: hook, Program: program})
		if err != nil {
			return fmt.Errorf("attach %v to %s: %w", hook, cgroup, err)
		}
		s.links[cgroup] = append(s.links[cgroup], l)
	}
	return nil
}

func (s *socketHooks) detach(cgroup string) error {
	defer delete(s.links, cgroup)
	return closeAll(s.links[cgroup])
}

// include translates the sockets that are created in a namespace from now on, by this process or
// its children.
func (s *socketHooks) include(n *Namespace) error {
	err := n.Do(func() error {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		defer func() { _ = unix.Close(fd) }()
		cookie, err := unix.GetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_NETNS_COOKIE)
		if err != nil {
			return fmt.Errorf("%w: %w", ErrNoDataplane, err)
		}
		return s.objects.Namespaces.Put(cookie, true)
	})
	if err == nil {
		err = testCgroups.adopt(n.pids())
	}
	if err != nil {
		return fmt.Errorf("translate the sockets of %s: %w", n, err)
	}
	return nil
}

func (s *socketHooks) close() error {
	return errors.Join(testCgroups.unsubscribe(s), s.objects.Close())
}
