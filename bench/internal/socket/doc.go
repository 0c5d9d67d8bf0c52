// Package socket opens blocking UDP sockets with large buffers, outside the Go
// runtime's poller. The load generator and the echo server are single-threaded and
// block in raw system calls (internal/mmsg).
package socket
