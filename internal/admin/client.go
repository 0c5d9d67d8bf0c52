//go:build linux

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
	"net/url"
	"strconv"
	"strings"

	"github.com/dnsguard/dnsguard/internal/admin/inspect"
)

// ErrNoDaemon means that the daemon is not running, not responding, or not accessible.
var ErrNoDaemon = errors.New("cannot reach dnsguard")

const (
	// maxResponse and maxErrorResponse limit how many bytes of a response are read.
	maxResponse      = 16 << 20
	maxErrorResponse = 64 << 10

	podHint = "from a workstation, use kubectl dnsguard"
)

// StatusError is an HTTP response other than 200. Its message is the response body.
type StatusError struct {
	Status int
	text   string
}

func (e *StatusError) Error() string { return e.text }

// Get requests a path over the daemon's control socket. The error wraps [ErrNoDaemon],
// or is a [*StatusError].
func Get(ctx context.Context, socket, path string) (string, error) {
	return Call(ctx, http.MethodGet, socket, path)
}

// GetJSON is [Get], with the response decoded into v.
func GetJSON(ctx context.Context, socket, path string, v any) error {
	body, err := Get(ctx, socket, path)
	if err != nil {
		return err
	}
	return json.Unmarshal([]byte(body), v)
}

// GetFlows is [Get] for the result of [inspect.Inspector.Flows].
func GetFlows(ctx context.Context, socket, clients string, stale bool) (flows []inspect.Flow, omitted int, err error) {
	path := fmt.Sprintf("/flows?client=%s&stale=%t", url.QueryEscape(clients), stale)
	resp, err := Open(ctx, http.MethodGet, socket, path)
	if err != nil {
		return nil, 0, err
	}
	defer func() { _ = resp.Body.Close() }()
	if err := json.NewDecoder(resp.Body).Decode(&flows); err != nil {
		return nil, 0, fmt.Errorf("read from %s: %w", socket, err)
	}
	omitted, err = strconv.Atoi(resp.Header.Get(omittedHeader))
	return flows, omitted, err
}

// Call is [Get] for any HTTP method. It trims white space from the response.
func Call(ctx context.Context, method, socket, path string) (string, error) {
	resp, err := Open(ctx, method, socket, path)
	if err != nil {
		return "", err
	}
	defer func() { _ = resp.Body.Close() }()
	text, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse))
	if err != nil {
		return "", fmt.Errorf("read from %s: %w", socket, err)
	}
	return strings.TrimSpace(string(text)), nil
}

// Open is [Call] for a streaming response, whose body the caller must close.
func Open(ctx context.Context, method, socket, path string) (*http.Response, error) {
	client := &http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", socket)
		},
	}}
	req, err := http.NewRequestWithContext(ctx, method, "http://dnsguard"+path, nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Accept", "application/json") // for /statusz

	resp, err := client.Do(req)
	if errors.Is(err, fs.ErrPermission) {
		return nil, fmt.Errorf("%w at %s: %w: run this as root, or as the daemon's user",
			ErrNoDaemon, socket, fs.ErrPermission)
	}
	if err != nil {
		return nil, fmt.Errorf("%w at %s: %w; if it was started with --control, pass the same path; %s",
			ErrNoDaemon, socket, errors.Unwrap(err), podHint)
	}
	if resp.StatusCode != http.StatusOK {
		defer func() { _ = resp.Body.Close() }()
		text, _ := io.ReadAll(io.LimitReader(resp.Body, maxErrorResponse)) // the status code suffices
		return nil, &StatusError{Status: resp.StatusCode, text: strings.TrimSpace(string(text))}
	}
	return resp, nil
}
