package resolver

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/search"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// Explanation describes a client's lookup of a name, step by step. dnsguard explain
// prints it.
type Explanation struct {
	Name   string `json:"name"`
	Type   string `json:"type"`
	Client string `json:"client,omitempty"`
	// Source is the origin of the search list: "pod", "namespace" or "none".
	Source string   `json:"listSource"`
	List   []string `json:"searchList"`
	NDots  int      `json:"ndots"`
	// Steps are the names in the order in which the client's libc tries
	// them, up to the one that ends its search.
	Steps []ExplainedStep `json:"steps"`
	// FinalName is the name of the last step. The following fields describe its response.
	FinalName string   `json:"asked"`
	Rcode     string   `json:"rcode"`
	Answer    []string `json:"answer"`
	Error     string   `json:"extendedError,omitempty"`
}

// ExplainedStep is one name of a search.
type ExplainedStep struct {
	Name   string           `json:"name"`
	Cut    string           `json:"cut,omitempty"` // the ancestor whose NXDOMAIN stands for that of Name (RFC 8020)
	States []ExplainedState `json:"states"`
	Step   string           `json:"step"` // how the search continues
}

// ExplainedState is the response for one type at one step.
type ExplainedState struct {
	Type   string `json:"type"`
	State  string `json:"state"`
	Cached bool   `json:"cached"`
	Stale  bool   `json:"stale,omitempty"` // from an expired entry or the Services
	TTL    int    `json:"ttlSeconds"`
}

// ArgumentError reports an invalid argument to Explain.
type ArgumentError struct{ Problem string }

func (e *ArgumentError) Error() string { return e.Problem }

// parseQuestion parses a name and a type. The error is a *ArgumentError.
func parseQuestion(name, qtype string) (wire []byte, t uint16, err error) {
	t, ok := dns.StringToType[strings.ToUpper(qtype)]
	if !ok {
		return nil, 0, &ArgumentError{fmt.Sprintf("%q is not a record type: try A, AAAA, SRV or TXT", qtype)}
	}
	switch t {
	case dns.TypeNone, dns.TypeOPT, dns.TypeANY, dns.TypeAXFR, dns.TypeIXFR,
		dns.TypeMAILA, dns.TypeMAILB, dns.TypeTKEY, dns.TypeTSIG, dns.TypeReserved:
		return nil, 0, &ArgumentError{fmt.Sprintf("%s is a meta type and cannot be looked up", dns.TypeToString[t])}
	}
	wire, err = dnswire.ParseName(name)
	if err != nil {
		return nil, 0, &ArgumentError{err.Error()}
	}
	return wire, t, nil
}

// Explain resolves name as a client would and reports each step. It fills the cache but
// is not counted as a client query. The search list is that of client if that is valid,
// otherwise that of namespace, otherwise none. A name with a final dot is not searched.
// Invalid arguments yield a *ArgumentError.
func (r *Resolver) Explain(
	ctx context.Context, name, qtype string, client netip.Addr, namespace string,
) (*Explanation, error) {
	wire, t, err := parseQuestion(name, qtype)
	if err != nil {
		return nil, err
	}
	s := r.settings.Load().Search
	if s == nil {
		return nil, errors.New("search lists are not configured")
	}
	list, source, err := s.listFor(client, namespace)
	if err != nil {
		return nil, err
	}

	x := &Explanation{Name: name, Type: dns.TypeToString[t], Source: source}
	if client.IsValid() {
		x.Client = client.String()
	}
	names := [][]byte{wire}
	if list != nil {
		x.NDots = list.NDots
		for _, d := range list.Domains {
			x.List = append(x.List, dnswire.NameString(d))
		}
		if !strings.HasSuffix(name, ".") {
			names = list.Names(wire)
		}
	}

	for _, n := range names {
		q := upstream.Query{Name: n, Type: t, Class: dnswire.ClassIN, Client: client}
		step, response, err := r.explainStep(ctx, q)
		if err != nil {
			return nil, err
		}
		x.addStep(step, response)
		if step.Step == stepFound {
			break
		}
	}
	return x, nil
}

// listFor returns the search list for Explain, which may be nil, and its [Explanation.Source].
func (s *Search) listFor(client netip.Addr, namespace string) (*search.List, string, error) {
	switch {
	case client.IsValid():
		if list := s.Clients[client]; list != nil {
			return list, "pod", nil
		}
	case namespace != "":
		list := s.Policy.ListOf(search.Pod{Namespace: namespace})
		if list == nil {
			return nil, "", &ArgumentError{fmt.Sprintf("%q is not a valid namespace name", namespace)}
		}
		return list, "namespace", nil
	}
	return nil, "none", nil
}

// addStep appends a step, and makes its response the final one.
func (x *Explanation) addStep(step ExplainedStep, response *dns.Msg) {
	x.Steps = append(x.Steps, step)
	x.FinalName = step.Name
	x.Rcode = dns.RcodeToString[response.Rcode]
	x.Error = extendedError(response)
	x.Answer = nil
	for _, rr := range response.Answer {
		x.Answer = append(x.Answer, strings.ReplaceAll(rr.String(), "\t", " "))
	}
}

// Values of ExplainedStep.Step.
const (
	stepNotFound  = "not found"
	stepFound     = "the lookup ends here"
	stepAmbiguous = "glibc continues, musl stops"
)

// explainStep resolves one name of a search, and also returns the response for q's type.
func (r *Resolver) explainStep(ctx context.Context, q upstream.Query) (ExplainedStep, *dns.Msg, error) {
	step := ExplainedStep{Name: dnswire.NameString(q.Name), Step: stepNotFound}
	var responses []*dns.Msg
	for _, qtype := range queriedTypes(q.Type) {
		q.Type = qtype
		t := newTarget(q)
		s := r.settings.Load()
		cut, _ := s.cut(q)
		wasCached := r.isCached(&t, cut)
		m, source, err := r.explainQuery(ctx, q)
		if err != nil {
			return ExplainedStep{}, nil, err
		}

		responses = append(responses, m)
		step.States = append(step.States, ExplainedState{
			Type:   dns.TypeToString[qtype],
			State:  describeResponse(m, qtype),
			Cached: wasCached,
			Stale:  source == SourceStale,
			TTL:    int(r.remainingTTL(&t).Seconds()),
		})
		switch {
		case hasData(m, qtype):
			step.Step = stepFound
		case m.Rcode == dns.RcodeNameError:
			if cut != nil && r.derivedFrom(&t, cut) {
				step.Cut = dnswire.NameString(cut)
			}
		case step.Step == stepNotFound && !s.suppressesAAAA(q):
			step.Step = stepAmbiguous
		}
	}
	return step, responses[0], nil
}

// queriedTypes returns qtype, and the other address type if it is one: getaddrinfo queries both.
func queriedTypes(qtype uint16) []uint16 {
	switch qtype {
	case dnswire.TypeA:
		return []uint16{dnswire.TypeA, dnswire.TypeAAAA}
	case dnswire.TypeAAAA:
		return []uint16{dnswire.TypeAAAA, dnswire.TypeA}
	default:
		return []uint16{qtype}
	}
}

// describeResponse returns [ExplainedState.State].
func describeResponse(m *dns.Msg, qtype uint16) string {
	switch {
	case hasData(m, qtype):
		return "data"
	case m.Rcode == dns.RcodeNameError:
		return "NXDOMAIN"
	case m.Rcode == dns.RcodeSuccess:
		return "NODATA"
	default:
		return "failure: " + extendedError(m)
	}
}

func hasData(m *dns.Msg, qtype uint16) bool {
	return slices.ContainsFunc(m.Answer, func(rr dns.RR) bool { return rr.Header().Rrtype == qtype })
}

// isCached reports whether the cache has a response for t, or NXDOMAIN for its cut, which may be
// nil.
func (r *Resolver) isCached(t *target, cut []byte) bool {
	now := r.cache.Now()
	if _, kind := r.cache.Peek(t.key, now); kind != cache.Miss {
		return true
	}
	if cut == nil {
		return false
	}
	e, _ := r.cache.Peek(cutTarget(cut, t.Query).key, now)
	return deniesName(e)
}

// derivedFrom reports whether the cached answer for t follows from that for cut.
func (r *Resolver) derivedFrom(t *target, cut []byte) bool {
	o, ok := r.anyCached(t.key, r.cache.Now())
	return ok && o.entry.Matches(func(name string) bool { return name == string(cut) })
}

// remainingTTL returns for how long the cached answer for t stays fresh, or 0.
func (r *Resolver) remainingTTL(t *target) time.Duration {
	now := r.cache.Now()
	e, _ := r.cache.Peek(t.key, now)
	return max(0, e.TTL(now))
}

// explainQuery resolves q for the client, without counting it. It uses TCP, to get the whole
// answer.
func (r *Resolver) explainQuery(ctx context.Context, q upstream.Query) (*dns.Msg, Source, error) {
	results := make(chan Result, 1)
	respond := ResponderFunc(func(res Result) bool {
		res.Msg = bytes.Clone(res.Msg)
		results <- res
		return true
	})
	opt := &dnswire.OPT{Size: dnswire.UDPSize} // for extended errors
	req := Request{
		Msg:       dnswire.AppendQuery(nil, 0, dnswire.FlagRD, q.Name, q.Type, q.Class, opt),
		Client:    q.Client,
		Transport: TCP,
		Defer:     func() Responder { return respond },
	}

	res := r.start(&query{Request: req, uncounted: true}, nil)
	if res.Action == Pending {
		select {
		case res = <-results:
		case <-ctx.Done():
			return nil, 0, ctx.Err()
		}
	}
	m := new(dns.Msg)
	if err := m.Unpack(res.Msg); err != nil {
		return nil, 0, fmt.Errorf("unpack response: %w", err)
	}
	return m, res.Source, nil
}

// extendedError formats the extended error of m, if any. Missing text is replaced by
// the name of the code (RFC 8914 section 4).
func extendedError(m *dns.Msg) string {
	opt := m.IsEdns0()
	if opt == nil {
		return ""
	}
	for _, option := range opt.Option {
		if e, ok := option.(*dns.EDNS0_EDE); ok {
			text := cmp.Or(e.ExtraText, dns.ExtendedErrorCodeToString[e.InfoCode])
			return strings.TrimSuffix(fmt.Sprintf("%d %s", e.InfoCode, text), " ")
		}
	}
	return ""
}
