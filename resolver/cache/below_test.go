package cache

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

const (
	cutName   = "\x03com\x07cluster\x05local\x00"
	belowName = "\x03api\x07example" + cutName
)

// putCut stores NXDOMAIN for cutName at time 0. Its names are compressed against the question and
// each other.
func putCut(t *testing.T, c *Cache) (Entry, *dns.Msg) {
	t.Helper()
	query := new(dns.Msg).SetQuestion(dnswire.NameString([]byte(cutName)), dns.TypeA)
	m := new(dns.Msg).SetRcode(query, dns.RcodeNameError)
	m.Authoritative = true
	for _, text := range []string{
		"cluster.local. 30 IN SOA ns.dns.cluster.local. hostmaster.com.cluster.local. 1 7200 1800 86400 30",
		"cluster.local. 30 IN NS ns.dns.cluster.local.",
	} {
		rr, err := dns.NewRR(text)
		if err != nil {
			t.Fatal(err)
		}
		m.Ns = append(m.Ns, rr)
	}
	e, _ := c.Put(testClient, keyA([]byte(cutName)), m, 0, Fixed(testLimits))
	return e, m
}

func TestBelow(t *testing.T) {
	cut, want := putCut(t, newCache(t, MinSize))
	key := AppendKey(nil, []byte(belowName), dns.TypeAAAA, dns.ClassINET, false, false)
	e := cut.Below(key, dns.RcodeNameError, testLimits)

	query := dnswire.AppendQuery(nil, 1, 0, []byte(belowName), dns.TypeAAAA, dns.ClassINET, nil)
	var q dnswire.Query
	dnswire.ParseQuery(query, &q)
	got := unpack(t, e.AppendReply(nil, query, &q, ReplyOptions{Now: 10 * time.Second}))
	for i, rr := range want.Ns {
		rr.Header().Ttl, rr.Header().Rdlength = 20, got.Ns[i].Header().Rdlength
	}
	if diff := cmp.Diff(want.Ns, got.Ns); diff != "" || got.Rcode != dns.RcodeNameError || !got.Authoritative {
		t.Errorf("got %v\nauthority (-want +got):\n%s", got, diff)
	}
	if got := e.TTL(0); got != 30*time.Second {
		t.Errorf("TTL = %v, want that of the cut", got)
	}
	short := TTLPolicy{Negative: time.Second}
	if got := cut.Below(key, dns.RcodeNameError, short); got.TTL(0) != time.Second || got.staleUntil() != time.Second {
		t.Errorf("TTL = %v, stale until %v; want the name's own limits", got.TTL(0), got.staleUntil())
	}
}

func TestPutBelow(t *testing.T) {
	isCut := func(name string) bool { return name == cutName }
	key := keyA([]byte(belowName))
	for name, tt := range map[string]struct {
		before, after func(*Cache)
		now           time.Duration
		want          Kind
	}{
		"fresh":              {want: Negative},
		"expired":            {now: time.Minute, want: Stale},
		"expired early":      {before: func(c *Cache) { c.Expire(isCut, 0) }, want: Miss},
		"invalidated before": {before: func(c *Cache) { c.Invalidate(isCut) }, want: Miss},
		"invalidated after":  {after: func(c *Cache) { c.Invalidate(isCut) }, want: Miss},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCache(t, MinSize)
			cut, _ := putCut(t, c)
			if tt.before != nil {
				tt.before(c)
			}
			if e, _ := c.PutBelow(testClient, key, cut, dns.RcodeNameError, testLimits, tt.now); e.Rcode() != dnswire.RcodeNXDomain {
				t.Errorf("rcode %d", e.Rcode())
			}
			if tt.after != nil {
				tt.after(c)
			}
			_, kind := c.Peek(key, tt.now)
			if _, stale := c.Stale(key, tt.now); stale {
				kind = Stale
			}
			if kind != tt.want {
				t.Errorf("got %v, want %v", kind, tt.want)
			}
		})
	}
}
