package remote

import (
	"cmp"
	"context"
	"crypto/fips140"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	protocol "k8s.io/apimachinery/pkg/util/remotecommand"
	"k8s.io/client-go/tools/remotecommand"
	"k8s.io/client-go/util/exec"
	"k8s.io/klog/v2"
	"k8s.io/streaming/pkg/httpstream"

	"github.com/dnsguard/dnsguard/internal/cli"
)

const (
	// maxOutput is the limit that dnsguard applies to the daemon's responses.
	maxOutput = 16 << 20
	// maxMessage is how much of standard error is kept.
	maxMessage = 1024
)

// stdinMode says whether a remote command gets a standard input.
type stdinMode int

const (
	noStdin stdinMode = iota
	// openStdin carries no data. It closes with the connection, which tells the command to exit.
	openStdin
)

// ErrForbidden means that the user may not run commands in dnsguard's pods.
var ErrForbidden = errors.New("no permission to exec into dnsguard's pods")

// CommandError means that dnsguard ran, and exited with [cli.ExitFailure] or [cli.ExitUsage].
type CommandError struct {
	Code int
	// Message is empty if the command only reports a problem that it found, as status does.
	Message string
}

func (e *CommandError) Error() string { return cmp.Or(e.Message, "exit code "+strconv.Itoa(e.Code)) }

// WithStderr returns a Client that copies to w the start of what a successful command has printed
// to standard error.
func (c *Client) WithStderr(w io.Writer) *Client {
	copied := *c
	copied.stderr = w
	return &copied
}

// Output runs dnsguard with args in the daemon's pod and returns its standard output, also with a
// [*CommandError]. --request-timeout overrides timeout. If the connection breaks after some output,
// client-go reports success, and the exit code is lost.
func (c *Client) Output(ctx context.Context, d Daemon, timeout time.Duration, args ...string) ([]byte, error) {
	timeout = cmp.Or(c.config.Timeout, timeout)
	tooSlow := fmt.Errorf("no response within %v: check the node and its kubelet, or raise --request-timeout", timeout)
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, tooSlow)
	defer cancel()

	out, err := io.ReadAll(io.LimitReader(c.start(ctx, d, noStdin, args), maxOutput+1))
	switch {
	case len(out) > maxOutput:
		return nil, fmt.Errorf("the output of pod %s exceeds %d MiB: select less, for example with --pod",
			d.Pod, maxOutput>>20)
	case len(out) == 0 && err == nil: // client-go reports a broken connection as success
		return nil, errors.New("the connection closed before a response: try again")
	}
	return out, err
}

// Stream is [Client.Output] for a command that runs until ctx ends, which the caller must ensure.
// Its standard input is open until then. Read returns the command's error.
//
// A command without output looks like an unresponsive node, so Stream first runs
// "dnsguard version", and fails if that takes longer than timeout.
func (c *Client) Stream(ctx context.Context, d Daemon, timeout time.Duration, args ...string) (io.Reader, error) {
	if _, err := c.Output(ctx, d, timeout, "version"); err != nil {
		return nil, err
	}
	return c.start(ctx, d, openStdin, args), nil
}

// start decouples the caller from client-go, which ignores ctx during parts of the handshake and
// may write output after it has returned.
func (c *Client) start(ctx context.Context, d Daemon, stdin stdinMode, args []string) io.Reader {
	r, w := io.Pipe()
	context.AfterFunc(ctx, func() { w.CloseWithError(context.Cause(ctx)) })
	go func() {
		err := c.run(ctx, d, stdin, args, w)
		// If ctx has ended, its cause is the better error. The handshake's socket has the same
		// deadline, and may time out just before ctx does.
		deadline, hasDeadline := ctx.Deadline()
		expired := hasDeadline && !time.Now().Before(deadline)
		if ctx.Err() == nil && !expired {
			w.CloseWithError(err)
		}
	}()
	return r
}

// run executes dnsguard with args in the daemon's pod, and waits for it to exit.
func (c *Client) run(ctx context.Context, d Daemon, stdin stdinMode, args []string, stdout io.Writer) error {
	if d.Phase == NotRunning {
		return c.podError(d)
	}

	stderr := new(head)
	streams := remotecommand.StreamOptions{Stdout: stdout, Stderr: stderr}
	request := c.pods(c.namespace).Name(d.Pod).SubResource("exec").Timeout(0).
		Param("container", container).
		Param("stdout", "true").
		Param("stderr", "true").
		Param("command", "dnsguard")
	for _, arg := range args {
		request.Param("command", arg)
	}
	if stdin == openStdin {
		r, w := io.Pipe()
		defer func() { _ = w.Close() }()
		streams.Stdin = r
		request.Param("stdin", "true")
	}

	executor, err := c.executor(request.URL())
	if err == nil {
		quiet := klog.NewContext(ctx, klog.Logger{}) // client-go would also log the errors that it returns
		// GODEBUG=fips140=only would panic on the SHA-1 in the WebSocket handshake, which is not used
		// for security (RFC 6455, section 10.8). TLS remains limited to approved algorithms.
		fips140.WithoutEnforcement(func() { err = executor.StreamWithContext(quiet, streams) })
	}
	if err == nil && c.stderr != nil {
		_, _ = c.stderr.Write(*stderr) // a lost warning must not fail the command
	}
	return c.execError(ctx, err, d, args[0], string(*stderr))
}

// execError converts the result of running a subcommand of dnsguard to an error that says what to
// do.
func (c *Client) execError(ctx context.Context, err error, d Daemon, subcommand, stderr string) error {
	exit, exited := errors.AsType[exec.CodeExitError](err)
	switch {
	case err == nil:
		return nil
	case exited && (exit.Code == cli.ExitFailure || exit.Code == cli.ExitUsage):
		line, _, _ := strings.Cut(stderr, "\n")
		return &CommandError{Code: exit.Code, Message: strings.TrimPrefix(line, "dnsguard "+subcommand+": ")}
	case apierrors.IsForbidden(err),
		strings.Contains(err.Error(), `cannot create resource "pods/exec"`): // SPDY's errors can lack a type
		return fmt.Errorf("%w: ask a cluster administrator for get and create on pods/exec in namespace %s",
			ErrForbidden, c.namespace)
	}

	// The pod may have stopped since it was listed. The error then depends on how far its shutdown
	// has got.
	if err := c.podError(c.refresh(ctx, d)); err != nil {
		return err
	}
	switch {
	case exited && exit.Code == cli.ExitNoDaemon:
		return fmt.Errorf("the daemon does not respond on its control socket: "+
			"see %s logs %s, and pass --control if the path is not the default", c.kubectl(), d.Pod)
	case exited:
		return fmt.Errorf("%w: see %s describe pod %s", err, c.kubectl(), d.Pod)
	}
	return fmt.Errorf("exec in pod %s: %w; check the node and its kubelet", d.Pod, err)
}

// podError returns an error if the state of the daemon's pod explains why a command cannot run in
// it.
func (c *Client) podError(d Daemon) error {
	describe := c.kubectl() + " describe pod " + d.Pod
	switch {
	case d.deleted: // on an unreachable node, a pod stays terminating
		return errors.New("dnsguard's pod is being replaced or removed: try again; if this lasts, check the node")
	case d.Phase != NotRunning:
		return nil
	case d.reason == "Pending", d.reason == "ContainerCreating", d.reason == "PodInitializing":
		return fmt.Errorf("dnsguard's pod is starting: try again; if this lasts, see %s", describe)
	}
	return fmt.Errorf("dnsguard is not running (%s): see %s", d.reason, describe)
}

// kubectl returns the start of the commands that errors suggest.
func (c *Client) kubectl() string { return "kubectl -n " + c.namespace }

// executor tries WebSocket and then SPDY, as kubectl does: some proxies pass only one of them.
// Unlike kubectl it also offers version 4, so that WebSocket works before Kubernetes 1.30.
// Version 5 only adds closing standard input separately.
func (c *Client) executor(u *url.URL) (remotecommand.Executor, error) {
	websocket, err := remotecommand.NewWebSocketExecutorForProtocols(c.config, http.MethodGet, u.String(),
		protocol.StreamProtocolV5Name, protocol.StreamProtocolV4Name)
	if err != nil {
		return nil, err
	}
	spdy, err := remotecommand.NewSPDYExecutor(c.config, http.MethodPost, u)
	if err != nil {
		return nil, err
	}
	return remotecommand.NewFallbackExecutor(websocket, spdy, func(err error) bool {
		return httpstream.IsUpgradeFailure(err) || httpstream.IsHTTPSProxyError(err)
	})
}

// head keeps the first maxMessage bytes that are written to it.
type head []byte

func (h *head) Write(p []byte) (int, error) {
	*h = append(*h, p[:min(len(p), maxMessage-len(*h))]...)
	return len(p), nil
}
