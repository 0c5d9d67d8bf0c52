package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/signal"
	"strconv"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/config"
)

// Exit codes.
const (
	exitOK       = 0
	exitFailure  = 1 // the command failed, or found a problem
	exitUsage    = 2
	exitNoDaemon = 3 // no daemon could be queried, so the state of DNS is unknown
)

// exitError sets the exit code of a command that has already printed its result.
type exitError int

func (e exitError) Error() string { return "exit code " + strconv.Itoa(int(e)) }

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGINT, unix.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal kills the process
	code := execute(ctx, os.Stdout, os.Stderr, os.Args[1:])
	stop()
	os.Exit(code)
}

func rootCommand() *cobra.Command {
	root := &cobra.Command{
		Use: "dnsguard",
		Long: `dnsguard is a node-local DNS cache and conntrack guard for Kubernetes.

Exit codes: 0 success, 1 failure or a problem was found, 2 usage error, 3 no daemon reachable.`,
		Version:       versionText(),
		SilenceErrors: true,
		SilenceUsage:  true,
	}
	root.SetVersionTemplate("{{.Version}}\n")
	root.AddCommand(
		runCommand(),
		checkCommand(),
		statusCommand(),
		topCommand(),
		logCommand(),
		healthCommand(),
		explainCommand(),
		flushCommand(),
		flowsCommand(),
		rulesCommand(),
		cleanupCommand(),
		migrateCommand(),
		versionCommand(),
	)
	return root
}

// execute runs a command line, prints its error, and returns the exit code.
func execute(ctx context.Context, stdout, stderr io.Writer, args []string) int {
	root := rootCommand()
	root.SetOut(stdout)
	root.SetErr(stderr)
	if len(args) == 0 {
		fmt.Fprint(stderr, root.UsageString())
		return exitUsage
	}
	// cobra's errors have no type. Any error before the command starts is a usage error.
	started := false
	root.PersistentPreRunE = func(cmd *cobra.Command, _ []string) error {
		err := cmd.ValidateFlagGroups()
		started = err == nil
		return err
	}
	root.SetArgs(args)
	cmd, err := root.ExecuteContextC(ctx)
	if err == nil {
		return exitOK
	}
	if code, ok := errors.AsType[exitError](err); ok {
		return int(code)
	}
	if problems, ok := errors.AsType[config.Problems](err); ok {
		fmt.Fprintln(stderr, problems) // each line starts with its location
		return exitFailure
	}
	fmt.Fprintf(stderr, "%s: %v\n", cmd.CommandPath(), err)
	response, fromDaemon := errors.AsType[*admin.StatusError](err)
	switch {
	case !started, fromDaemon && response.Status == http.StatusBadRequest:
		fmt.Fprintf(stderr, "Run '%s --help' for usage.\n", cmd.CommandPath())
		return exitUsage
	case errors.Is(err, admin.ErrNoDaemon):
		return exitNoDaemon
	}
	return exitFailure
}
