//go:build linux

package proc

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// kernelStack is the size of a thread's kernel stack on amd64 and arm64.
const kernelStack = 16 << 10

// Unreclaimable returns the bytes of a process that a node without swap cannot reclaim: anonymous
// and shared memory, page tables, kernel stacks, and the eBPF maps and programs that it has open.
// Unlike RSS, it excludes the pages of the executable. Socket buffers are not counted. The kernel
// reports only an estimate for maps before Linux 6.4, commit 90a5527d7686
// ("bpf: add new map ops ->map_mem_usage") and its series.
func Unreclaimable(pid int) (int64, error) {
	dir := fmt.Sprint("/proc/", pid)
	status, statusErr := readFields(dir + "/status")
	bpf, bpfErr := bpfMemory(dir + "/fdinfo")
	if err := errors.Join(statusErr, bpfErr); err != nil {
		return 0, fmt.Errorf("read memory of process %d: %w", pid, err)
	}
	if status["RssAnon"] == 0 {
		return 0, fmt.Errorf("read memory of process %d: it has exited", pid)
	}
	kibibytes := status["RssAnon"] + status["RssShmem"] + status["VmPTE"]
	stacks := status["Threads"] * kernelStack
	return kibibytes<<10 + stacks + bpf, nil
}

// PeakResident returns the largest resident set that a process has had, in bytes.
func PeakResident(pid int) (int64, error) {
	status, err := readFields(fmt.Sprint("/proc/", pid, "/status"))
	if err != nil {
		return 0, fmt.Errorf("read memory of process %d: %w", pid, err)
	}
	return status["VmHWM"] << 10, nil
}

// bpfMemory adds up the eBPF objects in an fdinfo directory. Several descriptors can refer to one
// object.
func bpfMemory(dir string) (total int64, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return 0, err
	}
	type object struct{ mapID, programID int64 }
	sizes := map[object]int64{}
	for _, e := range entries {
		info, err := readFields(filepath.Join(dir, e.Name()))
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // the descriptor may have been closed
			return 0, err
		}
		if size, ok := info["memlock"]; ok {
			sizes[object{mapID: info["map_id"], programID: info["prog_id"]}] = size
		}
	}
	for _, size := range sizes {
		total += size
	}
	return total, nil
}

// readFields returns the numbers in a file of "key: value" lines, without their units.
func readFields(path string) (map[string]int64, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	fields := map[string]int64{}
	for line := range strings.Lines(string(text)) {
		key, value, _ := strings.Cut(line, ":")
		if n, err := strconv.ParseInt(strings.TrimSuffix(strings.TrimSpace(value), " kB"), 10, 64); err == nil {
			fields[key] = n
		}
	}
	return fields, nil
}
