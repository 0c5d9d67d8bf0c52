//go:build linux

package testbed

import (
	"errors"
	"fmt"
	"time"

	"github.com/miekg/dns"
)

// Errors in Outcome.Err. See also RcodeError.
var (
	// ErrTimeout means that no response arrived in time.
	ErrTimeout = errors.New("query timed out")
	// ErrRefused means an ICMP port unreachable error or a refused TCP connection.
	ErrRefused = errors.New("port unreachable")
	// ErrBroken means that a PinnedSocket was reset or closed.
	ErrBroken = errors.New("connection broken")
	// ErrMismatch means that the response has another question or no records.
	ErrMismatch = errors.New("answer does not match the question")
)

// RcodeError is a response code other than NOERROR.
type RcodeError int

// Error names the code.
func (e RcodeError) Error() string {
	if name, ok := dns.RcodeToString[int(e)]; ok {
		return "answered " + name
	}
	return fmt.Sprintf("answered RCODE %d", int(e))
}

// Outcome is the result of one query.
type Outcome struct {
	Seq  int // 0, 1, 2 ... in the order of sending
	Name string
	Sent time.Time
	Took time.Duration // until the response or the timeout
	Err  error         // nil, ErrTimeout, ErrRefused, ErrMismatch, an RcodeError or a socket error
}

// Timeline is a client's outcomes in the order of sending.
type Timeline []Outcome

// Failed returns the number of failed queries.
func (t Timeline) Failed() int {
	n := 0
	for _, o := range t {
		if o.Err != nil {
			n++
		}
	}
	return n
}

// Answered returns the number of successful queries.
func (t Timeline) Answered() int { return len(t) - t.Failed() }

// LongestOutage returns the longest time from sending a failed query to the next
// successful response. over is false if that outage lasted to the end.
func (t Timeline) LongestOutage() (outage time.Duration, over bool) {
	over = true
	for i := 0; i < len(t); i++ {
		if t[i].Err == nil {
			continue
		}
		first := t[i]
		for i < len(t) && t[i].Err != nil {
			i++
		}
		last := t[min(i, len(t)-1)]
		ended := i < len(t)
		if length := last.Sent.Add(last.Took).Sub(first.Sent); length > outage {
			outage = length
			over = ended
		}
	}
	return outage, over
}
