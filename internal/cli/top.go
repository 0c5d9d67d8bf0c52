package cli

import (
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/dnsguard/dnsguard/internal/admin/status"
)

// textLimit is the default number of rows. With the header and the last line, they fit a terminal
// of 24 lines.
const textLimit = 20

// namespaceName matches an RFC 1123 label.
var namespaceName = regexp.MustCompile(`^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$`)

// TopCommand returns the top command, without a body.
func TopCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "top",
		Short: "List workloads by failures and queries",
		Long: `List the last minute's DNS traffic by workload, those with the most failures first.
WASTED is the share of queries that got NXDOMAIN for a name in a search domain.
ERRORS are rcodes such as SERVFAIL. P50 and P99 are upper bounds of the latency.`,
		Args: cobra.NoArgs,
	}
}

// Selection chooses the rows of the top command. Its fields are zero if the flags are not given.
type Selection struct {
	Limit     int
	Namespace string
}

// SelectionFlags defines --limit and --client-namespace.
func SelectionFlags(cmd *cobra.Command) *Selection {
	s := new(Selection)
	limitUsage := fmt.Sprintf("show at most `N` workloads (default %d, or all in JSON)", textLimit)
	cmd.Flags().Func("limit", limitUsage, func(text string) error {
		limit, err := strconv.Atoi(text)
		if err != nil || limit < 1 {
			return errors.New("must be a number of rows, 1 or more; without the flag, -o json has all of them")
		}
		s.Limit = limit
		return nil
	})
	cmd.Flags().Func("client-namespace", "show only the workloads in this `NAMESPACE`", func(text string) error {
		if !namespaceName.MatchString(text) {
			return errors.New("must be the name of one namespace, as in kubectl get namespaces")
		}
		s.Namespace = text
		return nil
	})
	return s
}

// Print filters and prints rows, which must be sorted and may be modified. JSON has no default
// limit, so that scripts get complete results.
func (s *Selection) Print(cmd *cobra.Command, f *Format, rows []status.Workload) error {
	from := ""
	if s.Namespace != "" {
		from = " from namespace " + s.Namespace
		rows = slices.DeleteFunc(rows, func(w status.Workload) bool { return w.Namespace != s.Namespace })
	}

	all := len(rows)
	switch {
	case s.Limit > 0:
		rows = rows[:min(all, s.Limit)]
	case *f != JSON:
		rows = rows[:min(all, textLimit)]
	}

	return f.Print(cmd, rows, func(w io.Writer) {
		if all == 0 {
			fmt.Fprintf(w, "No queries%s were observed in the last minute.\n", from)
		}
		status.WriteWorkloads(w, rows)
		if len(rows) < all {
			fmt.Fprintf(w, "(%d more; --limit %d shows all)\n", all-len(rows), all)
		}
	})
}
