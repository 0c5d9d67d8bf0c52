package resolver

import (
	"fmt"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// question copies the question out of a query.
func question(s *scratch, msg []byte) upstream.Query {
	return upstream.Query{
		Name: dnswire.AppendLower(nil, s.q.Name(msg)), Type: s.q.Type, Class: s.q.Class, DO: s.q.DO, CD: s.q.CD(),
	}
}

// named returns the question for another name.
func named(q upstream.Query, name []byte) upstream.Query {
	q.Name = name
	return q
}

// keyOf returns the cache's key of a question.
func keyOf(q upstream.Query) []byte {
	return cache.AppendKey(make([]byte, 0, len(q.Name)+8), q.Name, q.Type, q.Class, q.DO, q.CD)
}

// nameText unpacks a wire-form name.
func nameText(wire []byte) string {
	name, _, err := dns.UnpackDomainName(wire, 0)
	if err != nil {
		return fmt.Sprintf("%x", wire)
	}
	return name
}
