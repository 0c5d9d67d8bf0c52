package mmsg_test

import (
	"fmt"
	"net"

	"golang.org/x/sys/unix"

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

	batch := mmsg.NewBatch(mmsg.Config{Len: 8, Size: 512, Peers: true})
	raw, _ := server.SyscallConn()
	_ = raw.Control(func(fd uintptr) {
		n, _ := batch.Recv(fd, unix.MSG_DONTWAIT)
		replies := make([]mmsg.Header, n)
		for i := range replies {
			msg, _ := batch.Datagram(i)
			replies[i] = batch.Reply(i, len(msg))
		}
		_, _ = mmsg.Send(fd, replies, unix.MSG_DONTWAIT)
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
