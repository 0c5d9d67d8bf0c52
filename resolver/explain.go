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
	case dns.TypeNone, dns.TypeOPT, dns.TypeANY, dns.TypeAXFR, dns.TypeIXFR, dns.TypeMAILA, dns.TypeMAILB, dns.TypeTKEY, dns.TypeTSIG, dns.TypeReserved:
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
func (r *Resolver) Explain(ctx context.Context, name, qtype string, client netip.Addr, namespace string) (*Explanation, error) {
	wire, t, err := parseQuestion(name, qtype)
	if err != nil {
		return nil, err
	}
	s := r.settings.Load().Search
	if s == nil {
		return nil, errors.New("search lists are not configured")
	}
	x := &Explanation{Name: name, Type: dns.TypeToString[t]}
	list := explainList(s, x, client, namespace)
	if list == nil && x.Source == "namespace" {
		return nil, &ArgumentError{fmt.Sprintf("%q is not a valid namespace name", namespace)}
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
		step, answer, err := r.explainStep(ctx, client, n, t)
		if err != nil {
			return nil, err
		}
		x.Steps = append(x.Steps, step)
		x.FinalName, x.Rcode, x.Error, x.Answer = step.Name, dns.RcodeToString[answer.Rcode], extendedError(answer), nil
		for _, rr := range answer.Answer {
			x.Answer = append(x.Answer, strings.ReplaceAll(rr.String(), "\t", " "))
		}
		if step.Step == stepFound {
			break
		}
	}
	return x, nil
}

func explainList(s *Search, x *Explanation, client netip.Addr, namespace string) (l *search.List) {
	x.Source = "none"
	switch {
	case client.IsValid():
		x.Client = client.String()
		if l = s.Clients[client]; l != nil {
			x.Source = "pod"
		}
	case namespace != "":
		x.Source = "namespace"
		l = s.Policy.ListOf(search.Pod{Namespace: namespace})
	}
	return l
}

// Values of ExplainedStep.Step.
const (
	stepNotFound  = "not found"
	stepFound     = "the lookup ends here"
	stepAmbiguous = "glibc continues, musl stops"
)

// explainStep queries name for type t, and returns that response too. Like getaddrinfo, it
// queries both address types if t is one.
func (r *Resolver) explainStep(ctx context.Context, client netip.Addr, name []byte, t uint16) (x ExplainedStep, answer *dns.Msg, err error) {
	x = ExplainedStep{Name: dnswire.NameString(name), Step: stepNotFound}
	types := []uint16{t}
	switch t {
	case dnswire.TypeA:
		types = append(types, dnswire.TypeAAAA)
	case dnswire.TypeAAAA:
		types = append(types, dnswire.TypeA)
	}
	for _, t := range types {
		q := upstream.Query{Name: name, Type: t, Class: dnswire.ClassIN, Client: client}
		_, kind := r.cache.Peek(newTarget(q).key, r.cache.Now())
		cut, _ := r.settings.Load().cut(q)
		if cut != nil && kind == cache.Miss {
			if e, cutKind := r.cache.Peek(cutTarget(cut, q).key, r.cache.Now()); deniesName(e) {
				kind = cutKind
			}
		}
		m, source, err := r.explainQuery(ctx, q)
		if err != nil {
			return x, nil, err
		}
		answer = cmp.Or(answer, m)
		now := r.cache.Now()
		entry, _ := r.cache.Peek(newTarget(q).key, now)
		state := ExplainedState{Type: dns.TypeToString[t], State: "NODATA", Cached: kind != cache.Miss, TTL: int(max(0, entry.TTL(now)).Seconds())}
		state.Stale = source == SourceStale
		switch {
		case slices.ContainsFunc(m.Answer, func(rr dns.RR) bool { return rr.Header().Rrtype == t }):
			state.State, x.Step = "data", stepFound
		case m.Rcode == dns.RcodeNameError:
			state.State = "NXDOMAIN"
			if e, _ := r.anyCached(newTarget(q).key, now); cut != nil && !e.failed() && e.entry.Matches(func(name string) bool { return name == string(cut) }) {
				x.Cut = dnswire.NameString(cut)
			}
		default:
			if m.Rcode != dns.RcodeSuccess {
				state.State = "failure: " + extendedError(m)
			}
			if x.Step == stepNotFound && !r.settings.Load().suppressesAAAA(q) {
				x.Step = stepAmbiguous
			}
		}
		x.States = append(x.States, state)
	}
	return x, answer, nil
}

// explainQuery resolves q as the client would, without counting it.
func (r *Resolver) explainQuery(ctx context.Context, q upstream.Query) (*dns.Msg, Source, error) {
	results := make(chan Result, 1)
	respond := ResponderFunc(func(res Result) bool {
		res.Msg = bytes.Clone(res.Msg)
		results <- res
		return true
	})
	res := r.start(&query{uncounted: true, Request: Request{
		Msg:    dnswire.AppendQuery(nil, 0, dnswire.FlagRD, q.Name, q.Type, q.Class, &dnswire.OPT{Size: dnswire.UDPSize}),
		Client: q.Client, Transport: TCP, Defer: func() Responder { return respond },
	}}, nil)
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
	if o := m.IsEdns0(); o != nil {
		for _, option := range o.Option {
			if e, ok := option.(*dns.EDNS0_EDE); ok {
				text := cmp.Or(e.ExtraText, dns.ExtendedErrorCodeToString[e.InfoCode])
				return strings.TrimSuffix(fmt.Sprintf("%d %s", e.InfoCode, text), " ")
			}
		}
	}
	return ""
}
