// Package proc reads the CPU time and memory of a process. See clock_getcpuclockid(3),
// proc_pid_status(5) and proc_pid_fdinfo(5).
package proc
