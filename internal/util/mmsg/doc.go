// Package mmsg sends and receives UDP datagrams in batches, with recvmmsg(2) and sendmmsg(2).
//
// It makes raw system calls, which bypass the Go scheduler and keep the caller's P until they
// return. They never block (MSG_DONTWAIT). Wait in the runtime's poller with syscall.RawConn, and
// keep batches small: 64 small datagrams take about 60 us.
//
// Only NewBatch allocates. A Batch is reusable, but not safe for concurrent use.
package mmsg
