package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"strings"
)

// ErrNoDaemon tells that nothing answers on the control socket.
var ErrNoDaemon = errors.New("no running dnsguard answers on the control socket")

// PodHint tells how to reach the daemon of a node.
const PodHint = "in a cluster, run this in the node's pod: kubectl -n kube-system exec POD -- dnsguard"

// StatusError is an answer with a status other than 200; its text is the body's.
type StatusError struct {
	Status int
	text   string
}

func (e *StatusError) Error() string { return e.text }

// Get gets a page from the running daemon over its control socket. The error wraps
// [ErrNoDaemon], or is a *StatusError.
func Get(ctx context.Context, control, page string) (string, error) {
	return Call(ctx, http.MethodGet, control, page)
}

// GetJSON gets a page as JSON into v.
func GetJSON(ctx context.Context, control, page string, v any) error {
	body, err := Get(ctx, control, page)
	if err != nil {
		return err
	}
	return json.Unmarshal([]byte(body), v)
}

// Call returns a page without the white space around it.
func Call(ctx context.Context, method, control, page string) (string, error) {
	body, err := Open(ctx, method, control, page)
	if err != nil {
		return "", err
	}
	defer func() { _ = body.Close() }()
	text, err := io.ReadAll(io.LimitReader(body, 16<<20))
	if err != nil {
		return "", fmt.Errorf("read from %s: %w", control, err)
	}
	return strings.TrimSpace(string(text)), nil
}

// Open returns a page that may not end.
func Open(ctx context.Context, method, control, page string) (io.ReadCloser, error) {
	client := &http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", control)
		},
	}}
	req, err := http.NewRequestWithContext(ctx, method, "http://dnsguard"+page, nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Accept", "application/json") // where there is a choice
	resp, err := client.Do(req)
	if errors.Is(err, fs.ErrPermission) {
		return nil, fmt.Errorf("%s: %w: run this as root, or as the user of the running dnsguard", control, fs.ErrPermission)
	}
	if err != nil {
		return nil, fmt.Errorf("%w %s: %w; if it was started with --control, give the same; %s", ErrNoDaemon, control, errors.Unwrap(err), PodHint)
	}
	if resp.StatusCode != http.StatusOK {
		defer func() { _ = resp.Body.Close() }()
		text, _ := io.ReadAll(io.LimitReader(resp.Body, 64<<10)) // the status tells enough
		return nil, &StatusError{resp.StatusCode, strings.TrimSpace(string(text))}
	}
	return resp.Body, nil
}
