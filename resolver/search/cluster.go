package search

import (
	"bytes"
	"net/netip"
	"slices"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// Place is where a name lies in a zone of the Kubernetes DNS specification.
type Place uint8

// The places.
const (
	Outside      Place = iota // not in a cluster zone
	Structure                 // the zone, svc.<zone> or <namespace>.svc.<zone>
	PodName                   // at or below pod.<zone>
	LastStep                  // at or below any other label, as in the search step example.com.<zone>
	ServiceName               // <service>.<namespace>.svc.<zone>
	BelowService              // an endpoint, a port, or the search step api.example.com.<namespace>.svc.<zone>
)

// ClusterName is a name and its place in a cluster zone. The zero value is Outside.
type ClusterName struct {
	Place              Place
	Namespace, Service string // for ServiceName and BelowService

	name []byte
	zone []byte
	// top is the only suffix that can be a cut: the Service's name, or for a LastStep the child of
	// the zone.
	top []byte
}

// ParseClusterName locates name, which must be at or below zone. The result refers to both.
func ParseClusterName(name, zone []byte) ClusterName {
	// Find the suffixes that start at the last three labels before the zone.
	var service, namespace, subdomain []byte
	for rest := name; len(rest) > len(zone); rest = parent(rest) {
		service = namespace
		namespace = subdomain
		subdomain = rest
	}
	n := ClusterName{name: name, zone: zone}
	switch {
	case subdomain == nil:
		n.Place = Structure
	case string(firstLabel(subdomain)) == "pod":
		n.Place = PodName
	case string(firstLabel(subdomain)) != "svc":
		n.Place = LastStep
		n.top = subdomain
	case service == nil:
		n.Place = Structure
	default:
		n.Place = ServiceName
		if len(name) > len(service) {
			n.Place = BelowService
		}
		n.top = service
		n.Namespace = string(firstLabel(namespace))
		n.Service = string(firstLabel(service))
	}
	return n
}

func firstLabel(name []byte) []byte { return name[1 : 1+int(name[0])] }

// parent returns name without its first label.
func parent(name []byte) []byte { return name[1+int(name[0]):] }

// TrimDomain returns the Service name in zone that a search step starts with, or nil. With ndots 5,
// even a Service's full name is first tried in each search domain, as in
// db.pay.svc.cluster.local.ec2.internal.
func TrimDomain(step, zone []byte) []byte {
	const serviceLabels = 3 // <service>.<namespace>.svc
	rest := step
	for range serviceLabels {
		if rest[0] == 0 {
			return nil
		}
		rest = parent(rest)
	}
	labels := zone[:len(zone)-1] // without the root
	if len(rest) <= len(zone) || !bytes.HasPrefix(rest, labels) {
		return nil
	}
	return serviceName(step[:len(step)-len(rest)], zone)
}

// AppendZone returns the Service name in zone that step abbreviates, or nil. With ndots 2 or less,
// db.pay.svc is first tried without any domain.
func AppendZone(step, zone []byte) []byte { return serviceName(step[:len(step)-1], zone) }

// serviceName returns labels followed by zone, or nil unless that has the form of a Service's name.
func serviceName(labels, zone []byte) []byte {
	name := slices.Concat(labels, zone)
	if ParseClusterName(name, zone).Place != ServiceName {
		return nil
	}
	return name
}

// Service is what is known about the Service that a name belongs to. The zero value, as for a
// headless or ExternalName Service, determines no response.
type Service struct {
	Absent     bool
	ClusterIPs []netip.Addr
}

// absent reports whether the kubernetes plugin has no address at or below n.top.
func (n ClusterName) absent(s Service) bool {
	return n.Place == LastStep || (n.top != nil && s.Absent)
}

// Cut returns the ancestor whose NXDOMAIN for type A implies that the name has no address
// (RFC 8020), or nil. It is a suffix of the name:
//
//	api.example.com.shop.svc.cluster.local   com.shop.svc.cluster.local, if that Service is absent
//	api.example.com.cluster.local            com.cluster.local
//
// No other ancestor qualifies. CoreDNS returns NXDOMAIN for _tcp.web.shop.svc.cluster.local, for
// example, although there are names below it.
func (n ClusterName) Cut(s Service) []byte {
	if !n.absent(s) || len(n.top) == len(n.name) || n.special() {
		return nil
	}
	return n.top
}

// responseTTL is the kubernetes plugin's default, in seconds.
const responseTTL = 5

// Response returns the kubernetes plugin's response to a query of type A or AAAA, or nil if it
// depends on more than s.
func (n ClusterName) Response(qtype uint16, s Service) *dns.Msg {
	absent := n.absent(s)
	hasClusterIP := n.Place == ServiceName && s.ClusterIPs != nil
	determined := absent || hasClusterIP
	if !determined || n.special() {
		return nil
	}

	name := dnswire.NameString(n.name)
	m := &dns.Msg{
		MsgHdr:   dns.MsgHdr{Response: true, Authoritative: true},
		Question: []dns.Question{{Name: name, Qtype: qtype, Qclass: dns.ClassINET}},
	}
	if absent {
		m.Rcode = dns.RcodeNameError
	}
	header := dns.RR_Header{Name: name, Rrtype: qtype, Class: dns.ClassINET, Ttl: responseTTL}
	for _, addr := range s.ClusterIPs {
		switch {
		case addr.Is4() && qtype == dns.TypeA:
			m.Answer = append(m.Answer, &dns.A{Hdr: header, A: addr.AsSlice()})
		case addr.Is6() && qtype == dns.TypeAAAA:
			m.Answer = append(m.Answer, &dns.AAAA{Hdr: header, AAAA: addr.AsSlice()})
		}
	}
	if m.Answer == nil {
		m.Ns = []dns.RR{clusterSOA(dnswire.NameString(n.zone))}
	}
	return m
}

// clusterSOA returns the kubernetes plugin's SOA record for zone, apart from the serial.
func clusterSOA(zone string) *dns.SOA {
	return &dns.SOA{
		Hdr:     dns.RR_Header{Name: zone, Rrtype: dns.TypeSOA, Class: dns.ClassINET, Ttl: responseTTL},
		Ns:      "ns.dns." + zone,
		Mbox:    "hostmaster." + zone,
		Serial:  1,
		Refresh: 7200,
		Retry:   1800,
		Expire:  86400,
		Minttl:  responseTTL,
	}
}

// special reports whether the kubernetes plugin has rules of its own for the name: its name server
// ns.dns, the label "any", which is a wildcard before CoreDNS 1.9, and labels that are not host
// names, such as "*" and those of SRV records.
func (n ClusterName) special() bool {
	for rest := n.name; len(rest) > len(n.zone); rest = parent(rest) {
		if label := firstLabel(rest); string(label) == "any" || bytes.ContainsFunc(label, notInHostName) {
			return true
		}
	}
	return bytes.HasPrefix(n.name, []byte("\x02ns\x03dns"))
}

func notInHostName(c rune) bool { return (c < 'a' || c > 'z') && (c < '0' || c > '9') && c != '-' }
