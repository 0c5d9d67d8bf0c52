//go:build linux

package main

import (
	"context"
	"io"
	"net"
	"sync/atomic"
)

// relay forwards a node's TCP connections to the API server, and counts the bytes that it returns,
// including TLS.
type relay struct {
	dial     func(context.Context) (net.Conn, error)
	received atomic.Int64
}

// serve returns when l is closed. Its connections last until either end closes them.
func (r *relay) serve(ctx context.Context, l net.Listener) {
	for {
		client, err := l.Accept()
		if err != nil {
			return
		}
		go r.forward(ctx, client)
	}
}

func (r *relay) forward(ctx context.Context, client net.Conn) {
	defer func() { _ = client.Close() }()
	server, err := r.dial(ctx)
	if err != nil {
		return // the client reconnects
	}
	go func() {
		_, _ = io.Copy(server, client)
		_ = server.Close()
	}()
	_, _ = io.Copy(io.MultiWriter(client, r), server)
}

// Write counts p.
func (r *relay) Write(p []byte) (int, error) {
	r.received.Add(int64(len(p)))
	return len(p), nil
}
