package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strconv"
	"syscall"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// Exit codes.
const (
	ExitOK       = 0
	ExitFailure  = 1 // the command failed, or found a problem
	ExitUsage    = 2
	ExitNoDaemon = 3 // a daemon could not be queried, so the state of DNS is unknown
)

// ExitCodes is the help text for the exit codes.
const ExitCodes = "Exit codes: 0 success, 1 failure or a problem was found, 2 usage error, " +
	"3 a daemon could not be queried."

// ExitError sets the exit code of a command that has already printed its result.
type ExitError int

func (e ExitError) Error() string { return "exit code " + strconv.Itoa(int(e)) }

// WithCode returns an error that is printed like err, and sets the exit code.
func WithCode(code int, err error) error { return codedError{error: err, code: code} }

type codedError struct {
	error
	code int
}

func (e codedError) Unwrap() error { return e.error }

// Main calls execute with the process's arguments and a context that a signal cancels, and exits.
func Main(execute func(ctx context.Context, stdout, stderr io.Writer, args []string) int) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal kills the process
	code := execute(ctx, os.Stdout, os.Stderr, os.Args[1:])
	stop()
	os.Exit(code)
}

// Execute runs a command line, prints its error, and returns the exit code. classify may replace a
// command's error with an [ExitError] or the result of [WithCode]; others give [ExitFailure].
func Execute(
	ctx context.Context, root *cobra.Command, stdout, stderr io.Writer, args []string, classify func(error) error,
) int {
	root.SilenceErrors = true
	root.SilenceUsage = true
	root.SetOut(stdout)
	root.SetErr(stderr)
	if len(args) == 0 {
		fmt.Fprint(stderr, root.UsageString())
		return ExitUsage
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
	switch {
	case err == nil:
		return ExitOK
	case started:
		return report(stderr, cmd, classify(err))
	default:
		return report(stderr, cmd, WithCode(ExitUsage, err))
	}
}

// report prints the error of cmd, unless it is an [ExitError], and returns the exit code.
func report(stderr io.Writer, cmd *cobra.Command, err error) int {
	if code, ok := errors.AsType[ExitError](err); ok {
		return int(code)
	}
	fmt.Fprintf(stderr, "%s: %v\n", cmd.CommandPath(), err)
	coded, ok := errors.AsType[codedError](err)
	if !ok {
		return ExitFailure
	}
	// The error for a flag's value already says what is valid.
	if _, badValue := errors.AsType[*pflag.InvalidValueError](err); coded.code == ExitUsage && !badValue {
		fmt.Fprintf(stderr, "Run '%s --help' for usage.\n", cmd.CommandPath())
	}
	return coded.code
}
