package upstream

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// request is one call of [Forwarder.Exchange].
type request struct {
	Query
	f          *Forwarder
	client     *client
	hasSlot    bool // one of client.slots
	mismatched bool // a UDP response may have been spoofed

	acceptedOverTCP atomic.Bool // a live endpoint is resolving the name
}

// resolve runs an exchange with the route's servers, and another where its result calls for one.
func (r *request) resolve(ctx context.Context, to *route) (Response, error) {
	failOpen := r.f.service != nil && r.f.config.Service.FailOpen && !r.f.ViaService(r.Name)
	resp, err := r.resolveWith(ctx, plan{route: *to, failFast: failOpen})
	if e, ok := errors.AsType[*Error](err); ok && e.Reason == Network && failOpen && !r.mismatched {
		resp, err = r.resolveWith(ctx, plan{route: route{r.f.service.protocol(), []*server{r.f.service}}})
		resp.FailedOpen = true
	}
	return resp, err
}

func (r *request) resolveWith(ctx context.Context, p plan) (Response, error) {
	p.udpSize = dnswire.UDPSize
	resp, err := r.runExchange(ctx, p)
	if errors.Is(err, errSpoofed) {
		if r.mismatched = true; p.protocol == Auto {
			r.f.fallbacks.Add(1)
			p.protocol, p.failFast = TCPOnly, true
		}
		resp, err = r.runExchange(ctx, p)
	}
	if err == nil && resp.Truncated {
		r.f.fallbacks.Add(1)
		return r.complete(ctx, p.protocol, resp)
	}
	return resp, err
}

const (
	// tcpHeadStart is how long a truncated response waits for TCP before UDP is tried too. It
	// allows for a few dead endpoints.
	tcpHeadStart = 200 * time.Millisecond
	// completionTime is how long a UDP client waits for more than the truncated response, which it
	// would have had at once without dnsguard. It waits longer if TCP works and the name is slow.
	completionTime = 2 * tcpHeadStart
)

// complete gets the whole of a truncated response from the server that sent it: over TCP, or else
// over UDP with the largest EDNS size, as a client could. If both fail, a UDP client gets the
// truncated response.
func (r *request) complete(ctx context.Context, protocol Protocol, truncated Response) (Response, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer time.AfterFunc(completionTime, func() {
		if !r.TCP && !r.acceptedOverTCP.Load() {
			cancel()
		}
	}).Stop()

	var remaining []Protocol
	if protocol.allows(TCP) && truncated.from.reachable(TCPOnly) {
		remaining = append(remaining, TCPOnly)
	}
	remaining = append(remaining, UDPOnly)
	results, running := make(chan Response, len(remaining)), 0
	for r.waitForSlot(ctx) && len(remaining)+running > 0 {
		var headStart <-chan time.Time
		if len(remaining) > 0 {
			p := plan{route: route{remaining[0], []*server{truncated.from}}, udpSize: dnswire.MaxUDPSize}
			remaining, running, headStart = remaining[1:], running+1, time.After(tcpHeadStart)
			go func() {
				resp, _ := r.runExchange(ctx, p) // the truncated response takes the place of any error
				results <- resp
			}()
		}
		select {
		case resp := <-results:
			if running--; resp.Wire != nil && !resp.Truncated {
				return resp, nil
			}
		case <-headStart:
		}
	}
	if r.TCP {
		return Response{}, &Error{Reason: Truncated, Server: truncated.Server}
	}
	return truncated, nil
}
