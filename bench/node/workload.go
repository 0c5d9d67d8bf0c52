package main

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

const (
	lookupRate    = 20 // per second, on the whole node
	numPods       = 30
	numHosts      = 2 // host-network clients
	numNames      = 150
	numNamespaces = 5
	externalDelay = 30 * time.Millisecond
)

// client is a glibc process. Clients are numbered by decreasing activity.
type client int

// The host and TCP clients have middle ranks: each kind makes about 5% of the lookups.
func (c client) onHost() bool  { return c == 6 || c == 16 }
func (c client) usesTCP() bool { return c == 7 || c == 15 }

func (c client) namespace() string { return namespace(int(c)) }

func namespace(i int) string { return fmt.Sprint("team", i%numNamespaces) }

// target is a name that clients look up. Targets are numbered by decreasing popularity.
// A third are external. The rest are Services, of which a tenth are headless.
type target int

func (t target) external() bool { return t%3 == 2 }
func (t target) headless() bool { return !t.external() && t%10 == 9 }

func (t target) label() string { return fmt.Sprint("app", int(t)) }

func (t target) address() string {
	if t.external() {
		return fmt.Sprint("192.0.2.", 1+int(t))
	}
	return fmt.Sprint("10.96.8.", 1+int(t))
}

// nameFor returns the name as the client's configuration would spell it.
func (t target) nameFor(c client) string {
	switch ns := namespace(int(t)); {
	case t.external():
		return t.label() + ".example.com"
	case t%4 == 3:
		return t.label() + "." + ns + ".svc.cluster.local"
	case ns != c.namespace():
		return t.label() + "." + ns
	}
	return t.label()
}

// lookup is one scheduled call of getaddrinfo.
type lookup struct {
	at     time.Duration
	target target
}

// schedule returns each client's lookups: Poisson arrivals, with clients and
// targets drawn independently from Zipf distributions.
func schedule(r *rand.Rand, length time.Duration) map[client][]lookup {
	const exponent = 1.1
	clients, targets := rand.NewZipf(r, exponent, 1, numPods+numHosts-1), rand.NewZipf(r, exponent, 1, numNames-1)
	lookups := map[client][]lookup{}
	for at := time.Duration(0); at < length; at += time.Duration(r.ExpFloat64() * float64(time.Second) / lookupRate) {
		c := client(clients.Uint64())
		lookups[c] = append(lookups[c], lookup{at, target(targets.Uint64())})
	}
	return lookups
}

// records returns the API objects and the external zone that define the targets.
func records() (objects []byte, external *testbed.Zone, err error) {
	for i := range numNamespaces {
		objects = append(objects, testbed.NamespaceManifest(namespace(i))...)
	}
	zone := []string{"$TTL 60", "@ SOA ns hostmaster 1 7200 1800 86400 60"}
	for t := range target(numNames) {
		if t.external() {
			zone = append(zone, t.label()+" A "+t.address())
			continue
		}
		spec := testbed.ServiceSpec{ClusterIPs: []string{t.address()}}
		if t.headless() {
			spec = testbed.ServiceSpec{Hosts: map[string]string{"pod-0": t.address()}}
		}
		objects = append(objects, spec.Manifest(namespace(int(t)), t.label())...)
	}
	external, err = testbed.ParseZone("example.com.", strings.Join(zone, "\n"))
	return objects, external, err
}
