package upstream

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"strings"
	"syscall"

	"github.com/miekg/dns"
)

var (
	errMismatched         = errors.New("malformed or mismatched response")
	errTransportUnhealthy = errors.New("the required transport fails its health check")
)

// Reason classifies a failure.
type Reason uint8

// The reasons.
const (
	Timeout   Reason = iota // no response in time
	Network                 // ICMP error, failed or closed connection, or invalid response
	NoServers               // no route matches the name
	Truncated               // the response is truncated and TCP is disabled or truncated too
	Canceled                // the caller's context was canceled
	Local                   // not sent for lack of a file descriptor, memory or a port
	Rcode                   // an error response; only in PathStats, since Exchange returns the response
	Referral                // the server does not recurse
	Unusable                // the DNS Service fails its health check

	numReasons
)

// String returns the reason as a metric label.
func (r Reason) String() string {
	return [numReasons]string{"timeout", "network", "no_servers", "truncated", "canceled", "local", "rcode", "referral", "unusable"}[r]
}

// reasonOf classifies a socket or context error. EPERM is not Local: it is how a full conntrack
// table and kube-proxy's rule for a Service without endpoints appear to the sender.
func reasonOf(err error) Reason {
	switch errno, _ := errors.AsType[syscall.Errno](err); errno {
	case syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.ENOBUFS, syscall.EAGAIN: // EAGAIN: no free port
		return Local
	}
	switch {
	case errors.Is(err, context.Canceled):
		return Canceled
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, os.ErrDeadlineExceeded):
		return Timeout
	}
	return Network
}

// Error is the type of every error that [Forwarder.Exchange] returns.
type Error struct {
	Reason Reason
	Server netip.AddrPort // invalid if no server was selected
	Err    error          // may be nil
}

// Error returns the server, the reason and the cause.
func (e *Error) Error() string {
	_, s := e.EDE()
	if e.Err != nil {
		s += ": " + e.Err.Error()
	}
	return s
}

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Err }

// EDE returns the extended DNS error for the client (RFC 8914 section 4). The text omits the cause,
// which may contain our source port.
func (e *Error) EDE() (code uint16, text string) {
	code, text = dns.ExtendedErrorCodeNetworkError, strings.ReplaceAll(e.Reason.String(), "_", " ")
	switch e.Reason {
	case Timeout, NoServers, Unusable:
		code = dns.ExtendedErrorCodeNoReachableAuthority
	case Referral:
		code, text = dns.ExtendedErrorCodeNoReachableAuthority, "does not recurse"
	case Truncated:
		code = dns.ExtendedErrorCodeInvalidData
	case Local:
		code, text = dns.ExtendedErrorCodeNotReady, "out of local resources"
	case Canceled:
		code = dns.ExtendedErrorCodeOther
	}
	if e.Server.IsValid() {
		return code, "upstream " + e.Server.String() + ": " + text
	}
	return code, "upstream: " + text
}
