package cli

import "fmt"

// Skipped describes a gap of n responses in the output of the log command.
func Skipped(n uint64) string {
	return fmt.Sprintf("%d responses skipped: the query rate is too high", n)
}
