package cli

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/dnsguard/dnsguard/internal/status"
)

// PrintWorkloads prints the result of the top command.
func (f *Format) PrintWorkloads(cmd *cobra.Command, rows []status.Workload) error {
	return f.Print(cmd, rows, func(w io.Writer) {
		if len(rows) == 0 {
			fmt.Fprintln(w, "No queries were observed in the last minute.")
		}
		status.WriteWorkloads(w, rows)
	})
}

// Skipped describes a gap of n responses in the output of the log command.
func Skipped(n uint64) string {
	return fmt.Sprintf("%d responses skipped: the query rate is too high", n)
}
