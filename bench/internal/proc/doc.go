// Package proc reads the CPU time and memory of a process from /proc. See
// proc_pid_stat(5) and proc_pid_status(5).
package proc
