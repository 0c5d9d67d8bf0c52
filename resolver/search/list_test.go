package search

import (
	"fmt"
	"strings"
	"testing"
)

// lettered returns a domain of n characters.
func lettered(n int, first string) string {
	var b strings.Builder
	b.WriteString(first)
	for b.Len() < n {
		if b.Len()%50 == 49 && b.Len() < n-1 {
			b.WriteByte('.')
			continue
		}
		b.WriteByte('x')
	}
	return b.String()
}

// Edge cases of what kubelet 1.37 writes and glibc 2.36 and musl 1.2.3 read.
func TestListAsWritten(t *testing.T) {
	p, err := New(Config{ClusterDomain: "cluster.local", Domains: []string{"node.example."}, NDots: 5})
	if err != nil {
		t.Fatal(err)
	}
	const usual = "shop.svc.cluster.local svc.cluster.local cluster.local node.example"
	var forty []string
	for i := range 40 {
		forty = append(forty, fmt.Sprintf("d%02d.example", i))
	}
	var full []string
	for i := range 8 {
		full = append(full, lettered(253, string(rune('a'+i))))
	}
	most := func(last int) []string { // 7*253 + 7 spaces + the rest in two
		return append(append([]string(nil), full[:7]...), lettered(100, "y"), lettered(last, "z"))
	}
	over := 2048 - 7*253 - 8 - 100
	number := func(n int) *int { return &n }
	tests := map[string]struct {
		pod     Pod
		domains string // empty: no list
		ndots   int
	}{
		"40 custom domains after the defaults": {Pod{Searches: forty}, usual + " " + strings.Join(forty[:28], " "), 5},
		"40 custom domains only":               {Pod{DNSPolicy: None, Searches: forty}, strings.Join(forty[:32], " "), 1},
		"2,048 characters":                     {Pod{DNSPolicy: None, Searches: most(over)}, strings.Join(most(over), " "), 1},
		"one more": {
			Pod{DNSPolicy: None, Searches: most(over + 1)}, strings.Join(most(over + 1)[:8], " "), 1,
		},
		"one more by a final dot": {
			Pod{DNSPolicy: None, Searches: append(most(over)[:8], lettered(over, "z")+".")}, strings.Join(most(over)[:8], " "), 1,
		},
		"much more":                                   {Pod{DNSPolicy: None, Searches: append(append([]string(nil), full...), forty...)}, strings.Join(full, " ") + " d00.example", 1},
		"253 characters":                              {Pod{DNSPolicy: None, Searches: []string{lettered(253, "a"), "b.example"}}, lettered(253, "a") + " b.example", 1},
		"254, one of them a final dot: omitted":       {Pod{DNSPolicy: None, Searches: []string{lettered(253, "a") + ".", "b.example"}}, "b.example", 1},
		"300: omitted, too":                           {Pod{DNSPolicy: None, Searches: []string{"b.example", lettered(300, "a")}}, "b.example", 1},
		"only an overlong domain":                     {Pod{DNSPolicy: None, Searches: []string{lettered(300, "a")}}, "", 0},
		"duplicates":                                  {Pod{Searches: []string{"a.example", "svc.cluster.local", "a.example", "node.example"}}, usual + " a.example", 5},
		"duplicates that differ in case or final dot": {Pod{Searches: []string{"A.Example", "a.example.", "a.example", "Cluster.LOCAL."}}, usual + " a.example", 5},
		"case variants count against the limit":       {Pod{DNSPolicy: None, Searches: append(forty[:31:31], "D00.example", "last.example")}, strings.Join(forty[:31], " "), 1},
		"an empty one":                                {Pod{DNSPolicy: None, Searches: []string{"a.example", "", "b.example"}}, "a.example b.example", 1},
		"only an empty domain":                        {Pod{DNSPolicy: None, Searches: []string{""}}, "", 0},
		"the root last":                               {Pod{DNSPolicy: None, Searches: []string{"a.example", "."}}, "a.example", 1},
		"the root after the defaults":                 {Pod{Searches: []string{"."}}, usual, 5},
		"the root alone":                              {Pod{DNSPolicy: None, Searches: []string{"."}}, "", 0},
		"the root before others":                      {Pod{DNSPolicy: None, Searches: []string{".", "a.example"}}, "", 0},
		"invalid domain":                              {Pod{Searches: []string{"a..example"}}, "", 0},
		"a label of 64":                               {Pod{Searches: []string{strings.Repeat("x", 64) + ".example"}}, "", 0},
		"ndots 0":                                     {Pod{NDots: number(0)}, usual, 0},
		"ndots 15":                                    {Pod{NDots: number(15)}, usual, 15},
		"ndots 16":                                    {Pod{NDots: number(16)}, usual, 15},
		"ndots 2,000,000,000":                         {Pod{NDots: number(2_000_000_000)}, usual, 15},
		"ndots -1: 15 to glibc, 1 to musl":            {Pod{NDots: number(-1)}, "", 0},
		"invalid policy":                              {Pod{DNSPolicy: "Sometimes"}, "", 0},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			tt.pod.Namespace = "shop"
			before := strings.Join(tt.pod.Searches, " ")
			l := p.ListOf(tt.pod)
			if after := strings.Join(tt.pod.Searches, " "); after != before {
				t.Fatalf("the pod's searches are now %q", after)
			}
			if tt.domains == "" {
				if l != nil {
					t.Fatalf("got %v, ndots %d, want none", shown(l), l.NDots)
				}
				return
			}
			if l == nil {
				t.Fatal("no list")
			}
			if got := shown(l); got != tt.domains || l.NDots != tt.ndots {
				t.Errorf("got  %s, ndots %d\nwant %s, %d", got, l.NDots, tt.domains, tt.ndots)
			}
			if len(tt.domains) > maxListChars || len(l.Domains) > maxDomains {
				t.Error("beyond the limits")
			}
		})
	}
}

func shown(l *List) string {
	var domains []string
	for _, d := range l.Domains {
		domains = append(domains, presentation(d))
	}
	return strings.Join(domains, " ")
}

func TestNewErrors(t *testing.T) {
	for name, c := range map[string]Config{
		"ndots 16":         {ClusterDomain: "cluster.local", NDots: 16},
		"ndots -1":         {ClusterDomain: "cluster.local", NDots: -1},
		"an empty domain":  {ClusterDomain: "cluster.local", Domains: []string{""}},
		"the root":         {ClusterDomain: "cluster.local", Domains: []string{"."}},
		"invalid domain":   {ClusterDomain: "cluster.local", Domains: []string{"a..b"}},
		"a cluster domain": {ClusterDomain: "a..b"},
	} {
		if _, err := New(c); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

// presentation unpacks a wire-form name, without the final dot.
func presentation(wire []byte) string {
	var l []string
	for off := 0; wire[off] != 0; off += 1 + int(wire[off]) {
		l = append(l, string(wire[off+1:off+1+int(wire[off])]))
	}
	return strings.Join(l, ".")
}

func TestListOf(t *testing.T) {
	p, err := New(Config{ClusterDomain: "Cluster.Local.", Domains: []string{"node.example"}, NDots: 5})
	if err != nil {
		t.Fatal(err)
	}
	two, many := 2, 99
	var long []string
	for i := range 40 {
		long = append(long, fmt.Sprintf("d%d.example", i))
	}
	tests := map[string]struct {
		pod     Pod
		domains string
		ndots   int
	}{
		"ClusterFirst":            {Pod{Namespace: "shop", DNSPolicy: ClusterFirst}, "shop.svc.cluster.local svc.cluster.local cluster.local node.example", 5},
		"no policy":               {Pod{Namespace: "shop"}, "shop.svc.cluster.local svc.cluster.local cluster.local node.example", 5},
		"ClusterFirstWithHostNet": {Pod{Namespace: "shop", DNSPolicy: ClusterFirstWithHostNet}, "shop.svc.cluster.local svc.cluster.local cluster.local node.example", 5},
		"on the host's network":   {Pod{Namespace: "shop", DNSPolicy: ClusterFirstWithHostNet, HostNetwork: true}, "", 0},
		"Default":                 {Pod{Namespace: "shop", DNSPolicy: Default}, "node.example", 1},
		"None":                    {Pod{Namespace: "shop", DNSPolicy: None, Searches: []string{"My.Example."}, NDots: &two}, "my.example", 2},
		"None without searches":   {Pod{Namespace: "shop", DNSPolicy: None}, "", 0},
		"own searches come last":  {Pod{Namespace: "shop", DNSPolicy: ClusterFirst, Searches: []string{"x.example", "cluster.local"}, NDots: &two}, "shop.svc.cluster.local svc.cluster.local cluster.local node.example x.example", 2},
		"ndots has a limit":       {Pod{Namespace: "shop", DNSPolicy: None, Searches: []string{"x.example"}, NDots: &many}, "x.example", 15},
		"invalid search domain":   {Pod{Namespace: "shop", DNSPolicy: None, Searches: []string{"a..b"}}, "", 0},
		"invalid namespace":       {Pod{Namespace: "a.b"}, "", 0},
		"kubelet's limit":         {Pod{Namespace: "shop", DNSPolicy: None, Searches: long}, strings.Join(long[:32], " "), 1},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			l := p.ListOf(tt.pod)
			if tt.domains == "" {
				if l != nil {
					t.Fatalf("got %v, want none", l)
				}
				return
			}
			var got []string
			for _, d := range l.Domains {
				got = append(got, presentation(d))
			}
			if strings.Join(got, " ") != tt.domains || l.NDots != tt.ndots {
				t.Errorf("got %v, ndots %d, want %s, %d", got, l.NDots, tt.domains, tt.ndots)
			}
		})
	}
}
