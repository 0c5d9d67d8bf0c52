// Package proc reads the CPU time and memory of a process. See clock_getcpuclockid(3) and
// proc_pid_status(5).
package proc
