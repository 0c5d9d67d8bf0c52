package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"github.com/dnsguard/dnsguard/cmd/kubectl-dnsguard/internal/remote"
	"github.com/dnsguard/dnsguard/internal/admin/status"
	"github.com/dnsguard/dnsguard/internal/cli"
)

func logCommand(cluster *remote.Flags) *cobra.Command {
	cmd, _ := cli.LogCommand()
	cmd.Example = "  kubectl dnsguard log --pod shop/cart-0\n  kubectl dnsguard log --all --client shop/cart --failed"
	target := targetFlags(cmd, cluster).withAll("every node, merged in the order of arrival")
	limit := cmd.Flags().Uint("max-log-requests", 50,
		"the most nodes that --all may follow; each takes a connection to the API server")
	output := cli.OutputFlag(cmd)

	return target.withBody(func(ctx context.Context, s *session, _ []string) error {
		if n := uint(len(s.daemons)); s.all && n > *limit {
			return fmt.Errorf("%d nodes run dnsguard, more than --max-log-requests: "+
				"use --node or --pod, or pass --max-log-requests=%[1]d", n)
		}

		ctx, stop := context.WithCancel(ctx)
		defer stop()
		l := &mergedLog{session: s, format: *output, stop: stop}
		return l.run(ctx)
	})
}

// mergedLog prints the logs of a session's daemons.
type mergedLog struct {
	*session
	format cli.Format
	width  int // of the longest node name
	stop   context.CancelFunc

	mu       sync.Mutex // serializes output
	writeErr error
}

// logLine is a line of the JSON output.
type logLine struct {
	Node string `json:"node"`
	status.Lookup
}

// run returns when ctx ends or all streams have failed.
func (l *mergedLog) run(ctx context.Context) error {
	for _, d := range l.daemons {
		l.width = max(l.width, len(d.Node))
	}

	errs := forEach(l.daemons, len(l.daemons), func(_ int, d remote.Daemon) error {
		err := l.follow(ctx, d)
		if l.all && ctx.Err() == nil && !errors.Is(err, remote.ErrForbidden) {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.warn("node %s: %v", d.Node, err)
		}
		return err
	})

	switch {
	case ctx.Err() != nil:
		return l.writeErr
	case !l.all:
		return nodeError(l.daemons[0], errs[0])
	}
	if err := forbidden(errs); err != nil {
		return err
	}
	return cli.ExitError(cli.ExitNoDaemon)
}

// follow prints the log of one daemon, and returns why it ended.
func (l *mergedLog) follow(ctx context.Context, d remote.Daemon) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := l.client.Stream(ctx, d, nodeTimeout, l.args("--output=json", "--watch-stdin")...)
	if err != nil {
		return err
	}

	lines := bufio.NewScanner(stream) // limits a line to 64 KiB
	for lines.Scan() {
		var lookup status.Lookup
		if err := decode(lines.Bytes(), &lookup); err != nil {
			return cmp.Or(lines.Err(), err) // a failed stream can end within a line
		}
		l.print(logLine{Node: d.Node, Lookup: lookup})
	}
	return cmp.Or(lines.Err(), errors.New("the connection closed: run this again to continue"))
}

func (l *mergedLog) print(line logLine) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if line.Missed > 0 {
		l.warn("node %s: %s", line.Node, cli.Skipped(line.Missed))
	}

	out := l.cmd.OutOrStdout()
	text := strings.ReplaceAll(line.String(), "\n", " ")
	var err error
	switch {
	case l.format == cli.JSON:
		err = json.NewEncoder(out).Encode(line)
	case l.all:
		_, err = fmt.Fprintf(out, "%-*s  %s\n", l.width, line.Node, text)
	default:
		_, err = fmt.Fprintln(out, text)
	}
	if err != nil {
		// Windows has no SIGPIPE that would end the process when the reader of its output exits.
		l.writeErr = err
		l.stop()
	}
}
