// Package wakeup wakes a goroutine without waiting for it.
package wakeup

// Signal sends on c, which must have a capacity of 1, unless a signal is already pending. It never
// blocks, and several calls may wake the receiver only once.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
