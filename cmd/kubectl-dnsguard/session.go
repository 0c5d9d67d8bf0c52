package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/dnsguard/dnsguard/cmd/kubectl-dnsguard/internal/fleet"
	"github.com/dnsguard/dnsguard/cmd/kubectl-dnsguard/internal/remote"
	"github.com/dnsguard/dnsguard/internal/cli"
	"github.com/dnsguard/dnsguard/internal/finding"
)

const (
	// maxExecs is how many nodes are queried at a time. Each takes a connection to the API server.
	maxExecs = 64
	// nodeTimeout bounds a command on one of many nodes. dnsguard gives up on its daemon after 8 s.
	nodeTimeout = 15 * time.Second
	// singleTimeout bounds a command on a single node. The slowest, explain, gives up after 40 s.
	singleTimeout = 45 * time.Second
	// versionTimeout is short because the check delays the command, and only yields a warning.
	versionTimeout = 3 * time.Second
	// maxErrorLines is how many different errors of nodes are printed.
	maxErrorLines = 10
)

// session is a command with the daemons that it runs on.
type session struct {
	cmd     *cobra.Command
	client  *remote.Client
	daemons []remote.Daemon // exactly one, unless all is set
	all     bool
	command []string // dnsguard's subcommand and the forwarded flags

	terminal io.Writer // standard error if it is a terminal, or else nil
}

// args returns dnsguard's arguments.
func (s *session) args(more ...string) []string { return slices.Concat(s.command, more) }

// warn prints one line to standard error.
func (s *session) warn(format string, args ...any) {
	s.cmd.PrintErrln(fleet.OneLine(fmt.Sprintf(format, args...)))
}

// checkReleases warns if several releases select a node. The command runs on the daemon that serves
// the node, which does not know that another is waiting.
func (s *session) checkReleases() {
	var releases, nodes []string
	for _, d := range s.daemons {
		if len(d.Releases) > 1 {
			releases = append(releases, d.Releases...)
			nodes = append(nodes, d.Node)
		}
	}
	if len(nodes) > 0 {
		slices.Sort(releases)
		s.warn("warning: %s select the same %s, where only one can run: %s",
			fleet.Named("release", slices.Compact(releases)), fleet.Named("node", nodes), finding.OverlapRemedy)
	}
}

// checkVersions warns if a daemon's version is not the plugin's. That is normal during an upgrade,
// so the command still runs. It asks one daemon of each image.
func (s *session) checkVersions(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, versionTimeout) // whatever --request-timeout says
	defer cancel()

	samples := onePerImage(s.daemons)
	versions := make([]struct{ Version string }, len(samples))
	// Errors are ignored here, since the command that follows reports them.
	forEach(samples, maxExecs, func(i int, d remote.Daemon) error {
		out, err := s.client.Output(ctx, d, versionTimeout, "version", "--output=json")
		return errors.Join(err, json.Unmarshal(out, &versions[i]))
	})

	var others, nodes []string
	for i, v := range versions {
		if v.Version == "" || v.Version == version {
			continue
		}
		others = append(others, v.Version)
		for _, d := range s.daemons {
			if d.Image == samples[i].Image {
				nodes = append(nodes, d.Node)
			}
		}
	}
	if len(others) > 0 {
		slices.Sort(others)
		slices.Sort(nodes)
		s.warn("warning: dnsguard is %s on %s, but this plugin is %s: "+
			"if a command fails or a result is incomplete, use the plugin of the same release",
			fleet.List(slices.Compact(others)), fleet.Named("node", nodes), version)
	}
}

// onePerImage returns for each image the daemon that is most likely to respond.
func onePerImage(daemons []remote.Daemon) []remote.Daemon {
	var samples []remote.Daemon
	for _, d := range daemons {
		i := slices.IndexFunc(samples, func(other remote.Daemon) bool { return other.Image == d.Image })
		switch {
		case i < 0:
			samples = append(samples, d)
		case d.Phase < samples[i].Phase:
			samples[i] = d
		}
	}
	return samples
}

// forward runs the command on the only daemon, and passes on its output, warning and exit code.
func (s *session) forward(ctx context.Context, more ...string) error {
	var warning strings.Builder
	out, err := s.client.WithStderr(&warning).Output(ctx, s.daemons[0], singleTimeout, s.args(more...)...)
	if _, err := s.cmd.OutOrStdout().Write(out); err != nil {
		return err
	}
	if err == nil && warning.Len() > 0 {
		s.warn("%s", strings.TrimSpace(warning.String()))
	}
	return nodeError(s.daemons[0], err)
}

// nodeError returns the plugin's error for the result of a command on a single node.
func nodeError(d remote.Daemon, err error) error {
	if err == nil {
		return nil
	}
	code := cli.ExitNoDaemon
	if failed, ok := errors.AsType[*remote.CommandError](err); ok {
		code = failed.Code
		if failed.Message == "" {
			return cli.ExitError(code)
		}
	}
	return cli.WithCode(code, fmt.Errorf("node %s: %w", d.Node, err))
}

// queryJSON runs the command on one of many daemons, and decodes its JSON into v.
func (s *session) queryJSON(ctx context.Context, d remote.Daemon, v any) error {
	out, err := s.client.Output(ctx, d, nodeTimeout, s.args("--output=json")...)
	if failed, ok := errors.AsType[*remote.CommandError](err); ok && failed.Message == "" && len(out) > 0 {
		err = nil // the output describes the problem
	}
	if err != nil {
		return err
	}
	return decode(out, v)
}

// decode ignores unknown fields, so that other versions usually work.
func decode(data []byte, v any) error {
	if err := json.Unmarshal(data, v); err != nil {
		return fmt.Errorf("cannot read dnsguard's output (%w): use the plugin of the same release", err)
	}
	return nil
}

// queryAll calls do for every daemon, and returns the nodes' errors by index. It fails only if the
// user lacks the permission to exec, which must not be reported as a problem of each node.
func (s *session) queryAll(do func(i int, d remote.Daemon) error) (nodeErrs []error, err error) {
	p := &progress{terminal: io.Discard, total: len(s.daemons)}
	if s.terminal != nil && len(s.daemons) > maxExecs {
		p.terminal = s.terminal
	}
	p.add(0)
	defer p.erase()

	errs := forEach(s.daemons, maxExecs, func(i int, d remote.Daemon) error {
		defer p.add(1)
		return do(i, d)
	})
	return errs, forbidden(errs)
}

// forbidden returns the error for a missing permission, unless some command succeeded.
func forbidden(errs []error) error {
	i := slices.IndexFunc(errs, func(err error) bool { return errors.Is(err, remote.ErrForbidden) })
	if i < 0 || slices.Contains(errs, nil) {
		return nil
	}
	return cli.WithCode(cli.ExitNoDaemon, errs[i])
}

// forEach calls do for every daemon, at most limit at a time, and returns the errors by index.
func forEach(daemons []remote.Daemon, limit int, do func(i int, d remote.Daemon) error) []error {
	errs := make([]error, len(daemons))
	var running errgroup.Group
	running.SetLimit(limit)
	for i, d := range daemons {
		running.Go(func() error {
			errs[i] = do(i, d)
			return nil
		})
	}
	_ = running.Wait() // always nil
	return errs
}

// reportErrors prints the errors of [session.queryAll], one line for equal ones. It returns the
// number of nodes that succeeded, and the command's error.
func (s *session) reportErrors(errs []error) (succeeded int, err error) {
	nodes := map[string][]string{}
	for i, err := range errs {
		if err == nil {
			succeeded++
		} else {
			nodes[err.Error()] = append(nodes[err.Error()], s.daemons[i].Node)
		}
	}
	if succeeded == len(errs) {
		return succeeded, nil
	}

	var rest []string
	for i, text := range slices.Sorted(maps.Keys(nodes)) {
		if i < maxErrorLines {
			s.warn("%s: %s", fleet.Named("node", nodes[text]), text)
		} else {
			rest = append(rest, nodes[text]...)
		}
	}
	if len(rest) > 0 {
		s.warn("%s also failed: see kubectl dnsguard status --all", fleet.Named("node", rest))
	}
	return succeeded, cli.ExitError(cli.ExitNoDaemon)
}
