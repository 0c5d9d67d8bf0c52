package upstream

import (
	"errors"
	"net/netip"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

var (
	errSilent    = errors.New("no answer")
	errTruncated = errors.New("truncated, and not to be had whole")
)

// Reason says why there is no answer.
type Reason uint8

// The reasons. Rcode is never in an Error: Exchange returns such an answer as it is; it
// counts the server's failures in PathStats.
const (
	Timeout   Reason = iota // nobody answered in time
	Network                 // not delivered: ICMP unreachable, a failed dial, a closed connection
	NoServers               // no route for the name
	Truncated               // the answer does not fit UDP, and TCP is not allowed or does not work
	Canceled                // the caller's context ended first
	Local                   // not sent: no descriptor, memory or port
	Rcode                   // the server answered with an error (SERVFAIL, REFUSED, ...) or a referral
	Unusable                // the DNS Service fails its health check

	numReasons
)

// String returns the reason in the form of a metric's label.
func (r Reason) String() string {
	return [numReasons]string{"timeout", "network", "no_servers", "truncated", "canceled", "local", "rcode", "unusable"}[r]
}

// reasonOf returns why an attempt came to nothing. That there is no way to the server
// (ENETUNREACH, EADDRNOTAVAIL, EACCES by a prohibiting route) is not local: another server
// may do. Nor is EPERM, by a rule of the firewall: kube-proxy rejects so what goes to a
// Service without endpoints.
func reasonOf(err error) Reason {
	if errors.Is(err, errSilent) {
		return Timeout
	}
	for _, local := range []error{
		unix.EMFILE, unix.ENFILE, unix.ENOMEM, unix.ENOBUFS,
		unix.EAGAIN, // no free port, connect(2)
	} {
		if errors.Is(err, local) {
			return Local
		}
	}
	return Network
}

// Error tells why a question was not answered. Exchange returns no other error.
type Error struct {
	Reason Reason
	Server netip.AddrPort // the last that was asked; invalid if none was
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

// EDE returns the extended DNS error that tells a client of this (RFC 8914
// section 4).
func (e *Error) EDE() (code uint16, text string) {
	code, text = dnswire.EDENetworkError, strings.ReplaceAll(e.Reason.String(), "_", " ")
	switch e.Reason {
	case Timeout, NoServers:
		code = dnswire.EDENoReachable
	case Truncated:
		code = dnswire.EDEInvalidData
	case Local:
		code, text = dnswire.EDENotReady, "not sent, trouble on this node"
	case Canceled:
		code = dnswire.EDEOther
	}
	if e.Server.IsValid() {
		return code, "upstream " + e.Server.String() + ": " + text
	}
	return code, "upstream: " + text
}
