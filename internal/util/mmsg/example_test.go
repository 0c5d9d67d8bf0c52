//go:build linux

package mmsg_test

import (
	"fmt"
	"net"

	"github.com/dnsguard/dnsguard/internal/util/mmsg"
)

// This example echoes two datagrams with one system call in each direction.
func Example() {
	server, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		panic(err)
	}
	client, err := net.DialUDP("udp4", nil, server.LocalAddr().(*net.UDPAddr))
	if err != nil {
		panic(err)
	}
	_, _ = client.Write([]byte("one"))
	_, _ = client.Write([]byte("two"))

	batch := mmsg.NewBatch(8, 512, 0)
	raw, _ := server.SyscallConn()
	_ = raw.Control(func(fd uintptr) {
		n, _ := batch.Recv(fd)
		replies := make([]mmsg.Header, n)
		for i := range replies {
			replies[i] = batch.Reply(i, len(batch.Datagram(i)))
		}
		_, _ = mmsg.Send(fd, replies)
	})
	buf := make([]byte, 512)
	for range 2 {
		n, _ := client.Read(buf)
		fmt.Println(string(buf[:n]))
	}
	// Output:
	// one
	// two
}
