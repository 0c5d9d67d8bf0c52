package cli

import (
	"fmt"
	"io"
	"runtime"

	"github.com/spf13/cobra"
)

// AddVersion gives root the flag --version and the command version.
func AddVersion(root *cobra.Command, version string) {
	platform := runtime.GOOS + "/" + runtime.GOARCH
	root.Version = fmt.Sprintf("%s %s (%s, %s)", root.Name(), version, runtime.Version(), platform)
	root.SetVersionTemplate("{{.Version}}\n")
	cmd := &cobra.Command{
		Use:     "version",
		Short:   "Print the version",
		Example: "  " + root.DisplayName() + " version -o json",
		Args:    cobra.NoArgs,
	}
	output := OutputFlag(cmd)
	cmd.RunE = func(*cobra.Command, []string) error {
		v := map[string]string{"version": version, "goversion": runtime.Version(), "platform": platform}
		return output.Print(cmd, v, func(w io.Writer) { fmt.Fprintln(w, root.Version) })
	}
	root.AddCommand(cmd)
}
