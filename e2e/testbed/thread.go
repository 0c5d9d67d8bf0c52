//go:build linux

package testbed

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// onThread runs f on a locked OS thread and waits for it. If f returns false, because
// it did not restore the thread's namespaces, the thread is terminated.
//
// f never runs on the main thread. The runtime cannot terminate that thread, so it
// would keep the namespace alive and make /proc/self refer to it.
func onThread(f func() (restored bool)) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread()
		if unix.Gettid() == unix.Getpid() {
			// This goroutine holds the main thread, so the nested call gets another.
			onThread(f)
			runtime.UnlockOSThread()
			return
		}
		if f() {
			runtime.UnlockOSThread()
		}
	}()
	<-done
}
